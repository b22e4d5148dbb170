//! Tests of the local queue's decisions, with plain numbers as instants.

use super::*;
use crate::error::Error;

fn at(millis: u64) -> Instant {
    Instant::default().plus(Duration::from_millis(1_000_000 + millis))
}

/// A queue whose calls are numbered from 0, and a clock.
struct Crowd {
    queue: LocalQueue<CallNumber>,
    next_number: CallNumber,
    now: u64,
}

impl Crowd {
    fn new() -> Self {
        Crowd { queue: LocalQueue::new(at(0)), next_number: 0, now: 0 }
    }

    /// Returns a crowd whose first two waiters are queued on the backend.
    fn with_full_window() -> Self {
        let mut crowd = Crowd::new();
        for number in 0..2 {
            assert_eq!(crowd.wait(1, 1), [number]);
            crowd.reach(number, Stage::Queued);
        }
        crowd
    }

    /// Adds calls. Returns those that were sent at once.
    fn join(&mut self, count: u64, limit: u32, is_try: bool, deadline: Instant) -> Vec<u64> {
        let (first, started) = (self.next_number, at(self.now));
        self.next_number += count;
        let is_sent = |&number: &u64| {
            let mut is_sent = true;
            let data = || {
                is_sent = false;
                number
            };
            let call = Call { number, limit, burst: 64, is_try, turn_key: None, started, deadline };
            self.queue.join(call, data, started);
            is_sent
        };
        (first..first + count).filter(is_sent).collect()
    }

    fn wait(&mut self, count: u64, limit: u32) -> Vec<u64> {
        self.join(count, limit, false, Instant::NEVER)
    }

    fn try_once(&mut self, count: u64, limit: u32) -> Vec<u64> {
        self.join(count, limit, true, Instant::NEVER)
    }

    fn reach(&mut self, number: CallNumber, stage: Stage) -> ReadyCalls<u64> {
        self.queue.update(number, stage, at(self.now + 2_000));
        self.queue.advance(at(self.now))
    }

    fn end(&mut self, number: CallNumber, ending: Ending) -> ReadyCalls<u64> {
        let mut ready = self.queue.leave(number, ending, at(self.now));
        ready.append(&mut self.queue.advance(at(self.now)));
        ready
    }

    fn heartbeat(&mut self, number: CallNumber, now: u64) -> ReadyCalls<u64> {
        self.now = now;
        self.queue.heartbeat(number, at(now));
        self.queue.advance(at(now))
    }
}

fn sent(numbers: impl IntoIterator<Item = u64>) -> ReadyCalls<u64> {
    numbers.into_iter().map(|number| (number, NextStep::Send)).collect()
}

fn busy(numbers: impl IntoIterator<Item = u64>) -> ReadyCalls<u64> {
    numbers.into_iter().map(|number| (number, NextStep::Busy)).collect()
}

#[test]
fn g5_the_backend_gets_two_waiters_and_one_request_at_a_time() {
    let mut crowd = Crowd::new();
    assert_eq!(crowd.wait(10_000, 1), [0]);
    assert_eq!(crowd.reach(0, Stage::Queued), sent([1]));
    assert_eq!(crowd.reach(1, Stage::Queued), []);
    assert_eq!(crowd.end(0, Ending::Granted), sent([2]));
    assert_eq!(crowd.end(1, Ending::Granted), [], "3 could overtake 2 on the way");
    assert_eq!(crowd.reach(2, Stage::Queued), sent([3]));
}

#[test]
fn g7_a_withdrawal_keeps_its_room_and_a_local_waiter_just_leaves() {
    let mut crowd = Crowd::with_full_window();
    crowd.wait(2, 1);
    assert_eq!(crowd.reach(0, Stage::Leaving), []);
    assert_eq!(crowd.end(2, Ending::GaveUp), []);
    assert_eq!(crowd.end(0, Ending::GaveUp), sent([3]));
    crowd.end(1, Ending::GaveUp);
    crowd.end(3, Ending::Granted);
    assert!(crowd.queue.is_empty());
}

#[test]
fn readers_and_permits_go_together_while_the_lock_has_room() {
    for (limit, burst) in [(3, 3), (50, 50), (1_000, 64), (NO_LIMIT, 64)] {
        let mut crowd = Crowd::new();
        assert_eq!(crowd.wait(200, limit), Vec::from_iter(0..burst));
        assert_eq!(crowd.end(0, Ending::Granted), sent([burst]));
        assert_eq!(crowd.reach(1, Stage::Queued).is_empty(), limit != NO_LIMIT);
    }
}

#[test]
fn the_backend_queues_one_permit_more_than_the_limit_up_to_nine() {
    for (limit, window) in [(2, 3), (8, 9), (1_000, 9)] {
        let mut crowd = Crowd::new();
        crowd.wait(1, limit);
        crowd.reach(0, Stage::Queued);
        assert_eq!(crowd.wait(100, limit), [1]);
        for number in 2..window {
            assert_eq!(crowd.reach(number - 1, Stage::Queued), sent([number]));
        }
        assert_eq!(crowd.reach(window - 1, Stage::Queued), []);
    }
}

#[test]
fn g5_readers_and_writers_keep_their_order() {
    let mut crowd = Crowd::new();
    assert_eq!(crowd.wait(2, NO_LIMIT), [0, 1]);
    assert!(crowd.wait(1, 1).is_empty() && crowd.wait(2, NO_LIMIT).is_empty());
    assert_eq!(crowd.end(0, Ending::Granted), []);
    assert_eq!(crowd.end(1, Ending::Granted), sent([2]));
    assert_eq!(crowd.end(2, Ending::Granted), sent([3, 4]));
}

#[test]
fn a_waiter_whose_time_is_almost_up_lets_later_ones_pass_but_is_not_forgotten() {
    let mut crowd = Crowd::with_full_window();
    crowd.join(2, 1, false, at(1_000));
    crowd.join(1, 1, false, at(2_000));
    crowd.now = 900;
    assert_eq!(crowd.end(0, Ending::Granted), sent([4]));
    crowd.reach(4, Stage::Queued);
    assert_eq!(crowd.end(1, Ending::Granted), sent([2]));
}

#[test]
fn g5_a_waiter_keeps_its_place_with_a_second_or_half_its_timeout_left() {
    for (timeout, now) in [(1_000, 500), (3_000, 2_000)] {
        let mut crowd = Crowd::with_full_window();
        crowd.queue.stay = MAX_STAY;
        crowd.join(1, 1, false, at(timeout));
        crowd.wait(1, 1);
        crowd.now = now;
        assert_eq!(crowd.end(0, Ending::Granted), sent([2]));
    }
}

#[test]
fn g5_a_waiter_keeps_its_place_to_the_end_in_a_fast_queue() {
    let mut crowd = Crowd::with_full_window();
    crowd.join(1, 1, false, at(10));
    crowd.wait(1, 1);
    crowd.now = 6;
    assert_eq!(crowd.end(0, Ending::Granted), sent([2]));
}

#[test]
fn one_reply_answers_the_tries_that_began_before_its_request() {
    let mut crowd = Crowd::new();
    assert_eq!(crowd.try_once(3, 1), [0]);
    assert_eq!(crowd.end(0, Ending::Busy), sent([1]), "the lock may have become free since");
    crowd.try_once(1, 1);
    assert_eq!(crowd.end(1, Ending::Busy), [(2, NextStep::Busy), (3, NextStep::Send)]);
    crowd.try_once(2, NO_LIMIT);
    assert_eq!(crowd.end(3, Ending::Granted), busy([4, 5]));
}

#[test]
fn a_try_with_a_higher_limit_gets_its_own_reply() {
    let mut crowd = Crowd::new();
    crowd.try_once(2, 1);
    crowd.try_once(1, 2);
    assert_eq!(crowd.end(0, Ending::GaveUp), sent([1]));
    assert_eq!(crowd.end(1, Ending::Busy), sent([2]));
    crowd.try_once(1, 1);
    assert_eq!(crowd.end(2, Ending::Granted), sent([3]), "the permit may be released at once");
}

#[test]
fn g5_a_try_never_overtakes_a_local_waiter() {
    for (waiters, stage, try_limit, expected) in [
        (1, Stage::Unanswered, NO_LIMIT, NextStep::Busy),
        (NO_LIMIT, Stage::Unanswered, 1, NextStep::Busy),
        (NO_LIMIT, Stage::Queued, NO_LIMIT, NextStep::Busy),
        (NO_LIMIT, Stage::Unanswered, NO_LIMIT, NextStep::Send),
    ] {
        let mut crowd = Crowd::new();
        crowd.wait(100, waiters);
        crowd.reach(0, stage);
        assert!(crowd.try_once(1, try_limit).is_empty());
        assert_eq!(crowd.heartbeat(100, 0), [(100, expected)]);
    }
}

#[test]
fn a_try_asks_the_backend_if_that_has_all_waiters() {
    assert_eq!(Crowd::with_full_window().try_once(1, 1), [2]);
}

#[test]
fn in_an_outage_one_try_at_a_time_finds_out_if_it_is_over() {
    let mut crowd = Crowd::new();
    crowd.wait(2, 1);
    crowd.queue.contact = Contact::failed(&Error::unavailable("connection reset"));
    crowd.try_once(3, 1);
    assert_eq!(crowd.heartbeat(2, 0), sent([2]));
    assert_eq!(crowd.reach(2, Stage::Leaving), sent([3]));
}

#[test]
fn g4_any_number_of_silent_waiters_cost_13_s_together() {
    let mut crowd = Crowd::with_full_window();
    crowd.wait(5_001, 1);
    let last = crowd.next_number - 1;
    let is_sent = |now: &u64| crowd.heartbeat(last, *now).contains(&(last, NextStep::Send));
    assert_eq!((0..20_000).step_by(3_000).find(is_sent), Some(9_000));
}

#[test]
fn g4_a_call_whose_reply_is_never_read_delays_the_next_one_briefly() {
    for (is_try, delay) in [(true, 250), (false, 3_000)] {
        let mut crowd = Crowd::new();
        crowd.join(2, 1, is_try, Instant::NEVER);
        crowd.reach(0, Stage::Unanswered);
        assert_eq!(crowd.queue.next_heartbeat(1, at(100)), at(delay));
        assert_eq!(crowd.heartbeat(1, delay), sent([1]));
    }
}

#[test]
fn g5_a_pause_of_the_process_keeps_the_order_and_sends_no_crowd() {
    let mut crowd = Crowd::with_full_window();
    crowd.wait(1_000, 1);
    let ready = (2..1_002).rev().flat_map(|number| crowd.heartbeat(number, 60_000));
    assert_eq!(Vec::from_iter(ready), sent([2]));
}

#[test]
fn g5_the_backend_queues_32_bursts_of_readers() {
    let mut crowd = Crowd::new();
    crowd.wait(10_000, NO_LIMIT);
    for number in 0..2_047 {
        assert_eq!(crowd.reach(number, Stage::Queued), sent([number + 64]));
    }
    assert_eq!(crowd.reach(2_047, Stage::Queued), []);
}

#[test]
fn a_local_call_only_counts_the_lock_as_busy_if_others_may_fill_it() {
    for (limit, is_busy) in [(1, true), (10, true), (1_000, false), (NO_LIMIT, false)] {
        let mut crowd = Crowd::new();
        crowd.wait(100, limit);
        assert_eq!(crowd.queue.contact_of(99).is_busy, is_busy, "{limit}");
        crowd.queue.contact = Contact::replied(at(0), true);
        assert!(crowd.queue.contact_of(99).is_busy);
    }
}

#[test]
fn a_queue_remembers_when_the_backend_last_had_one_of_its_calls_queued() {
    let mut crowd = Crowd::new();
    crowd.wait(100, 1_000);
    crowd.heartbeat(99, 1);
    assert_eq!(crowd.queue.last_queued, None);
    crowd.reach(0, Stage::Queued);
    crowd.heartbeat(99, 2);
    crowd.reach(0, Stage::Leaving);
    crowd.heartbeat(99, 3);
    assert_eq!(crowd.queue.last_queued, Some(at(2)));
}

#[test]
fn a_queue_counts_its_calls() {
    let mut crowd = Crowd::with_full_window();
    assert!(!crowd.queue.is_empty());
    crowd.wait(5, 1);
    assert_eq!((crowd.queue.waiters().len(), crowd.queue.waiters_before(5)), (5, 3));
}

#[test]
fn g5_a_waiter_keeps_its_place_with_two_average_stays_left() {
    // The last stay counts a quarter, so the average becomes 125 ms.
    for (left, next) in [(250, 2), (249, 3)] {
        let mut crowd = Crowd::with_full_window();
        crowd.queue.stay = Duration::from_millis(50);
        crowd.join(1, 1, false, at(350 + left));
        crowd.wait(1, 1);
        crowd.now = 350;
        assert_eq!(crowd.end(0, Ending::Granted), sent([next]));
    }
}

#[test]
fn the_withdrawal_of_a_reader_keeps_its_room_in_the_burst() {
    let mut crowd = Crowd::new();
    crowd.wait(100, NO_LIMIT);
    assert_eq!(crowd.reach(0, Stage::Leaving), []);
    assert_eq!(crowd.end(0, Ending::GaveUp), sent([64]));
}

#[test]
fn g4_a_waiter_is_silent_once_its_heartbeat_is_a_second_late() {
    for (now, next) in [(3_999, 2), (4_000, 3)] {
        let mut crowd = Crowd::with_full_window();
        crowd.wait(2, 1);
        for number in 0..2 {
            crowd.queue.update(number, Stage::Queued, Instant::NEVER);
        }
        crowd.heartbeat(3, now);
        crowd.now += 1_000;
        assert_eq!(crowd.end(0, Ending::Granted), sent([next]));
    }
}

/// Returns the CPU time in which `count` waiters give up, in an order that jumps around.
#[cfg(target_os = "linux")]
fn cost_of_leaving(count: u64, are_silent: bool) -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let mut crowd = Crowd::with_full_window();
    crowd.join(count, 1, false, at(2_000));
    crowd.heartbeat(0, if are_silent { 9_000 } else { 1_000 });
    crowd.heartbeat(0, crowd.now + 1_000);
    let start = cpu_time();
    let mut woken = crowd.end(0, Ending::GaveUp);
    woken.extend(crowd.end(1, Ending::GaveUp));
    for number in (0..count).map(|n| 2 + n * 7_919 % count) {
        woken.extend(crowd.heartbeat(number, crowd.now));
        assert!(crowd.queue.waiters_before(number) < count as usize);
        woken.extend(crowd.end(number, Ending::GaveUp));
        if let Some((next, _)) = woken.pop() {
            woken.extend(crowd.end(next, Ending::GaveUp));
        }
    }
    assert!(crowd.queue.is_empty());
    cpu_time() - start
}

#[test]
#[cfg(target_os = "linux")]
fn g4_waiters_that_time_out_together_leave_in_linear_time() {
    for are_silent in [false, true] {
        let [few, many] = [500, 10_000].map(|count| cost_of_leaving(count, are_silent));
        // A quadratic cost would grow by a factor of 400.
        assert!(many < few * 100, "{few:?} and {many:?}, silent: {are_silent}");
    }
}

#[test]
fn g5_a_silent_waiter_that_returns_has_its_old_place() {
    let mut crowd = Crowd::with_full_window();
    crowd.wait(3, 1);
    for number in 0..2 {
        crowd.queue.update(number, Stage::Queued, Instant::NEVER);
    }
    crowd.heartbeat(4, 5_000);
    crowd.heartbeat(4, 6_000);
    assert_eq!(crowd.queue.waiters_before(4), 2);
    crowd.heartbeat(3, 6_000);
    assert_eq!(crowd.end(0, Ending::Granted), sent([3]));
}

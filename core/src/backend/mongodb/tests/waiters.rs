//! Tests for the schedule of reads and wake-ups, without a server.

use std::collections::BTreeSet;

use super::*;
use crate::backend::mongodb::holders::{Holders, MAX_LEASES_PER_READ};
use crate::backend::mongodb::waiters::{LockSnapshot, Poll, Position, WaiterTable};
use crate::runtime::clock;

const FIRST: Position = Position { ahead: 0, expires_in_ms: 30_000 };

fn at(millis: u64) -> clock::Instant {
    clock::Instant::from_nanos(0).plus(ms(millis))
}

/// Returns the milliseconds at which a client claims, and at which it reads, while no queue moves.
fn requests(waiters: &[Arc<LockRequest>], position: Position, until: u64) -> [Vec<u128>; 2] {
    let (mut table, [mut claims, mut reads]) = (WaiterTable::default(), [vec![], vec![]]);
    waiters.iter().for_each(|it| table.insert(it, position.ahead == 0, position, at(0)));
    while let Some(now) = table.next_due_at().filter(|due| *due < at(until)) {
        let (due, millis) = (table.take_due(now, true), at(0).until(now).as_millis());
        for waiter in waiters.iter().filter(|it| due.claims.contains(&it.owner)) {
            assert_eq!(table.begin_poll(waiter, now), Poll::EarlyClaim);
            table.miss_claim(waiter, now);
            claims.push(millis);
        }
        reads.extend(due.reads.first().map(|_| millis));
        for read in &due.reads {
            let snapshot = LockSnapshot { queued: read.owners.clone(), position };
            assert_eq!(table.finish_read(read, &snapshot, now), []);
        }
    }
    [claims, reads]
}

#[test]
fn g4_the_position_and_the_next_expiry_decide_when_a_lock_is_read() {
    for (ahead, limit, expires_in_ms, due_at) in [
        (0, 1, 30_000, 5),
        (0, 1, 3, 3),
        (19, 1, 30_000, 95),
        (900, 1, 30_000, 1_000),
        (900, 100, 30_000, 45),
    ] {
        let mut table = WaiterTable::default();
        let waiter = waiter_with_limit("n", TTL, "", limit);
        table.insert(&waiter, ahead == 0, Position { ahead, expires_in_ms }, at(0));
        assert_eq!(table.next_due_at(), Some(at(due_at)));
        table.remove(&waiter.name, waiter.owner);
        assert_eq!(table.next_due_at(), None);
    }
}

#[test]
fn g4_the_first_waiter_asks_after_a_sixteenth_of_its_wait_and_only_claims_in_its_first_second() {
    let [claims, reads] = requests(&[waiter("n", TTL)], FIRST, 9_000);
    assert!(claims[0] == 5 && (900..1_000).contains(claims.last().unwrap()), "{claims:?}");
    // Only a read finds a cooldown.
    assert!(reads[0] == 20 && reads.windows(2).all(|it| it[1] - it[0] <= 250), "{reads:?}");
    let all = Vec::from_iter(BTreeSet::from_iter(claims.into_iter().chain(reads)));
    assert!(all.windows(2).all(|it| it[1] - it[0] <= (it[0] / 16 + 1).clamp(5, 250)), "{all:?}");
    assert!(all.len() < 110, "{all:?}");
}

#[test]
fn g4_a_waiter_only_reads_while_writes_lag_and_repeats_a_late_read_in_time() {
    let mut table = WaiterTable::default();
    table.insert(&waiter("n", TTL), true, FIRST, at(0));
    let due = table.take_due(at(5), false);
    assert_eq!((due.claims.len(), due.reads.len()), (0, 1));
    assert_eq!(table.next_due_at(), Some(at(505)));
}

#[test]
fn readers_behind_the_first_one_read_less_often() {
    let reader = [waiter_with_limit("n", TTL, "", u32::MAX)];
    let count = |ahead| requests(&reader, Position { ahead, ..FIRST }, 1_000)[1].len();
    assert!(count(3) * 3 < count(0), "{} and {}", count(3), count(0));
}

#[test]
fn a_client_that_waits_for_many_locks_only_sends_shared_reads() {
    let waiters = Vec::from_iter((0..100).map(|number| waiter(&format!("n{number}"), TTL)));
    let [claims, reads] = requests(&waiters, FIRST, 9_000);
    assert!(claims.is_empty() && reads.len() < 110, "{claims:?} {reads:?}");
}

#[test]
fn a_lock_that_is_read_rarely_does_not_join_each_read_of_another() {
    let mut table = WaiterTable::default();
    table.insert(&waiter("far", TTL), false, Position { ahead: 100, ..FIRST }, at(0));
    let near = waiter_with_limit("near", TTL, "", 2);
    table.insert(&near, true, FIRST, at(0));
    assert_eq!(table.take_due(at(5), true).reads.len(), 1);
    table.insert(&near, true, FIRST, at(250));
    assert_eq!(table.take_due(at(300), true).reads.len(), 2);
}

#[test]
fn g4_a_waiter_near_the_head_reads_in_time_for_its_claim() {
    for (ahead, longest) in [(1, 250), (2, 500), (12, 500), (400, 1_000)] {
        let [claims, reads] = requests(&[waiter("n", TTL)], Position { ahead, ..FIRST }, 9_000);
        let gaps = reads.windows(2).map(|it| it[1] - it[0]);
        assert_eq!((claims.len(), gaps.max()), (0, Some(longest)), "{ahead}: {reads:?}");
    }
}

#[test]
fn g5_early_claims_do_not_delay_the_heartbeat_of_a_short_ttl() {
    let (mut table, waiter) = (WaiterTable::default(), waiter("n", ms(300)));
    table.insert(&waiter, true, FIRST, at(0));
    assert_eq!(table.begin_poll(&waiter, at(1)), Poll::Heartbeat);
    assert_eq!(table.take_due(at(10), true).claims, [waiter.owner]);
    assert_eq!(table.begin_poll(&waiter, at(10)), Poll::EarlyClaim);
    assert_eq!(table.miss_claim(&waiter, at(70)), ms(30));
    let read = table.take_due(at(90), true).reads.remove(0);
    table.finish_read(&read, &LockSnapshot { queued: vec![waiter.owner], position: FIRST }, at(90));
    assert_eq!(table.take_due(at(100), true).claims, [waiter.owner]);
    assert_eq!(table.begin_poll(&waiter, at(100)), Poll::Heartbeat);
}

#[test]
fn g4_a_read_wakes_waiters_that_left_the_queue_and_one_waiter_after_an_expiry() {
    let [first, second, later] = [0; 3].map(|_| waiter("n", TTL));
    let both = [first.owner, second.owner];
    for (queued, ahead, expires_in_ms, woken) in [
        (&both[..], 0, 1, &[][..]),
        (&both, 0, 0, &both[..1]),
        (&both, 1, -99, &[]),
        (&both, 1, -200, &both[..1]),
        (&both[1..], 0, 900, &both[..1]),
    ] {
        let mut table = WaiterTable::default();
        table.insert(&first, true, Position::default(), at(0));
        table.insert(&second, false, Position::default(), at(0));
        let reads = table.take_due(at(100), true).reads;
        table.insert(&later, false, Position::default(), at(101));
        let position = Position { ahead, expires_in_ms };
        let snapshot = LockSnapshot { queued: queued.to_vec(), position };
        assert_eq!(table.finish_read(&reads[0], &snapshot, at(102)), woken);
    }
}

#[test]
fn a_queue_that_rarely_moves_is_read_less_often() {
    for (ahead, due_at) in [(20, 400), (28, 700)] {
        let mut table = WaiterTable::default();
        let position = |ahead| Position { ahead, ..FIRST };
        table.insert(&waiter("n", TTL), false, position(30), at(0));
        let reads = table.take_due(at(200), true).reads;
        let snapshot = LockSnapshot { queued: Vec::new(), position: position(ahead) };
        table.finish_read(&reads[0], &snapshot, at(200));
        assert_eq!(table.next_due_at(), Some(at(due_at)));
    }
}

#[test]
fn each_of_many_leases_is_read_in_its_turn_until_its_watch_ends() {
    let holders = Holders::default();
    let add = |number| holders.add(&waiter(&format!("n{number}"), TTL));
    let mut watches: Vec<_> = (0..MAX_LEASES_PER_READ * 3 / 2).map(add).collect();
    let first = holders.next_read(None);
    let second = holders.next_read(first.last().cloned());
    assert_eq!([first.len(), second.len()], [MAX_LEASES_PER_READ; 2]);
    assert_eq!(BTreeSet::from_iter(first.iter().chain(&second)).len(), watches.len());
    watches.truncate(3);
    assert_eq!(BTreeSet::from_iter(holders.next_read(second.last().cloned())).len(), 3);
}

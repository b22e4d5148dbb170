use super::State::{Down, Healthy, Replacing, Suspect};
use super::*;

/// A step of a history. Each number is a time in ms.
#[derive(Clone, Copy, Debug)]
enum Step {
    Send(u64),
    /// Drops the request of the first time, at the second one.
    Drop(u64, u64),
    Data,
    Break,
}
use Step::{Break, Data, Drop, Send};

fn at(millis: u64, reads: u64) -> Moment {
    Moment { time: Instant::default().plus(ms(millis)), reads }
}

fn state_after(retry_interval: u64, steps: &[Step], end: u64) -> State {
    let mut health = Health::new(ms(retry_interval), Instant::default());
    let (mut reads, mut sent) = (0, Vec::new());
    for step in steps {
        match *step {
            Send(time) => {
                sent.push(at(time, reads));
                health.handle(Event::Sent, at(time, reads));
            }
            Drop(request, time) => {
                let request = sent.iter().find(|it| it.time == at(request, 0).time).unwrap();
                health.handle(Event::Dropped(*request), at(time, reads));
            }
            Data => reads += 1,
            Break => health.handle(Event::Broke, at(end, reads)),
        }
    }
    health.state(at(end, reads))
}

#[test]
fn g4_each_event_leads_from_each_state_to_the_expected_one() {
    let table: &[(&[Step], u64, State)] = &[
        // Healthy
        (&[], 100_000, Healthy),
        (&[Send(0)], 1_799, Healthy),
        (&[Send(0)], 1_800, Replacing),
        (&[Send(0), Send(1_000)], 1_800, Replacing),
        (&[Send(0), Data], 100_000, Healthy),
        (&[Send(0), Data, Send(1_000)], 2_799, Healthy),
        (&[Send(0), Data, Send(1_000)], 2_800, Replacing),
        (&[Send(0), Drop(0, 9)], 1_000, Healthy),
        (&[Send(0), Drop(0, 10)], 10, Suspect),
        (&[Send(0), Data, Drop(0, 100)], 1_000, Healthy),
        (&[Break], 0, Down),
        // Suspect
        (&[Send(0), Drop(0, 100)], 249, Suspect),
        (&[Send(0), Drop(0, 100)], 250, Replacing),
        (&[Send(0), Drop(0, 100), Send(200)], 200, Suspect),
        (&[Send(0), Drop(0, 100), Data], 1_000, Healthy),
        (&[Send(0), Drop(0, 100), Break], 100, Down),
        (&[Send(0), Send(50), Drop(50, 100)], 250, Suspect),
        (&[Send(0), Send(50), Drop(50, 100), Drop(0, 200)], 250, Replacing),
        (&[Send(0), Send(50), Drop(0, 100), Drop(50, 200)], 250, Replacing),
        (&[Send(0), Drop(0, 100), Data, Send(200), Drop(200, 300)], 449, Suspect),
        (&[Send(0), Data, Send(50), Drop(50, 100), Drop(0, 200)], 250, Suspect),
        // Replacing
        (&[Send(0), Drop(0, 300)], 300, Replacing),
        (&[Send(0), Drop(0, 300), Send(400), Drop(400, 500)], 500, Replacing),
        (&[Send(0), Drop(0, 300), Data], 300, Healthy),
        (&[Send(0), Drop(0, 300), Break], 300, Down),
        // Down
        (&[Break, Data], 0, Down),
        (&[Break, Send(0), Drop(0, 100)], 100, Down),
    ];
    for (steps, end, expected) in table {
        assert_eq!(state_after(2_000, steps, *end), *expected, "{steps:?} at {end}");
    }
}

#[test]
fn g4_a_short_retry_interval_makes_no_request_overdue_before_the_silence_timeout() {
    assert_eq!([249, 250].map(|end| state_after(20, &[Send(0)], end)), [Healthy, Replacing]);
}

#[test]
fn g4_only_an_idle_or_doubtful_socket_is_read_before_its_use() {
    let mut health = Health::new(ms(2_000), Instant::default());
    assert_eq!(
        [50, 100, 151, 152].map(|it| health.begin_use(at(it, 0))),
        [false, false, true, false]
    );
    health.handle(Event::Dropped(at(140, 0)), at(152, 0));
    assert!(health.begin_use(at(153, 0)));
    assert!(!health.begin_use(at(154, 1)));
}

#[test]
fn g4_a_probe_waits_twice_as_long_as_the_last_reply_took() {
    assert_eq!([None, Some(ms(100)), Some(ms(400))].map(patience), [500, 500, 800].map(ms));
}

#[test]
fn g4_each_backoff_grows_up_to_its_limit() {
    let delays = |first: Backoff| {
        let all = Vec::from_iter(
            std::iter::successors(Some(first), |it| Some(it.after_failure())).take(30),
        );
        [0, 1, 29].map(|failures| all[failures].delay.as_micros())
    };
    assert_eq!(delays(Backoff::REQUESTS), [20_000, 22_500, 250_000]);
    assert_eq!(delays(Backoff::SUBSCRIPTION), [50_000, 100_000, 1_000_000]);
    assert_eq!(delays(Backoff::TRACKING), [50_000, 100_000, 2_000_000]);
    assert_eq!(delays(Backoff::LAYOUT), [100_000, 200_000, 1_000_000]);
}

//! Tests of how long a job waits for its answer.

use super::*;
use crate::protocol::timeouts::connect_wait;

/// Returns the milliseconds after which a single attempt fails, if no request gets a reply.
fn gives_up_after(job_wait: u64, is_refused: bool) -> u128 {
    let config = WaitConfig { min_wait: ms(job_wait), ..config(Some(ms(0))) };
    let (mut wait, mut now) = (WaitMachine::new(config, AcquireMode::Try, at(0)), at(0));
    let mut event = Event::Started { jitter: 0.0 };
    for _ in 0..MAX_STEPS {
        (event, now) = match wait.handle(event, now) {
            Action::Wait(Some(_), _) if is_refused => (transient_error(), now),
            Action::Wait(_, until) => (Event::Timer, until),
            Action::Fail(error) if error.kind() == ErrorKind::Unavailable => {
                return at(0).until(now).as_millis();
            }
            action => panic!("no answer isn't {action:?}"),
        };
    }
    panic!("it never gives up");
}

#[test]
fn a_job_outwaits_a_stall_or_an_outage() {
    for is_refused in [false, true] {
        assert_eq!(gives_up_after(0, is_refused), 2_000);
        assert_eq!(gives_up_after(30_000, is_refused), 30_000);
    }
}

#[test]
fn a_long_connect_timeout_ends_with_the_cooldown() {
    for (min_hold, wait) in [(0, 60_000), (1_000, 5_000), (40_000, 40_000), (600_000, 60_000)] {
        assert_eq!(connect_wait(ms(60_000), ms(min_hold)), ms(wait));
    }
}

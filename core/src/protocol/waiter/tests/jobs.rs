//! Tests of how long a job waits for its answer.

use super::*;

/// Returns the milliseconds after which a single attempt fails, if no request gets a reply.
fn gives_up_after(job_wait: u64, has_connected: bool, is_refused: bool) -> u128 {
    let config = WaitConfig { job_wait: ms(job_wait), has_connected, ..config(Some(ms(0))) };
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
        assert_eq!(gives_up_after(0, true, is_refused), 2_000);
        assert_eq!(gives_up_after(30_000, true, is_refused), 30_000);
    }
}

#[test]
fn the_first_job_of_a_lazy_client_outwaits_a_stall_but_not_a_wrong_address() {
    assert_eq!(gives_up_after(30_000, false, false), 30_000);
    assert_eq!(gives_up_after(30_000, false, true), 5_000);
}

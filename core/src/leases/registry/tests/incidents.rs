//! Tests of the causes of losses, and of the counts and warnings for failed renewals.

use super::*;
use crate::diagnostics::stats::Stats;
use crate::leases::counters::GroupCounters;
use crate::protocol::messages::ReleaseReply;

const DEADLINE: u64 = 29_698;

/// One lease, its watchdog and its statistics.
struct Fixture {
    held: Arc<HeldLease>,
    entries: Entries,
    groups: GroupCounters,
}

impl Fixture {
    fn new(options: LockOptions) -> Self {
        let groups = GroupCounters::default();
        let machine = machine(owner(1), options.limits(), false, 0, 0);
        let held = Arc::new(HeldLease::new(machine, groups.counters_for(None, "a")));
        Fixture { entries: entries(&held), held, groups }
    }

    /// Sends a renewal that gets its result at once. Returns true if the watchdog must warn.
    fn renew(&mut self, now: u64, result: Result<RenewReply>) -> bool {
        let id = one_renewal(&mut self.entries, at(now));
        !deliver_reply(&mut self.entries, id, result, now).is_empty()
    }

    /// Returns the label and the words of the cause, as they are at `now`.
    fn cause(&self, now: u64) -> String {
        assert!(self.held.state_at(at(now)).is_lost());
        let cause = self.held.loss_cause().unwrap();
        format!("{}: {cause}", cause.label())
    }

    fn stats(&self) -> Stats {
        self.groups.snapshot(&[], at(0)).remove(0)
    }
}

fn failure(text: &str) -> Result<RenewReply> {
    Err(Error::unavailable(text))
}

const MAX_HOLD: &str = "max_hold: it reached its max_hold of 5 s";
const TTL: &str = "ttl: it reached its ttl and wasn't renewed automatically";
const NO_ERROR: &str = "no_renewal: no renewal succeeded before its deadline (the server was slow, or this process stood still)";
const REVOKED: &str =
    "revoked: the server no longer has it (the server lost its data, or a program broke the lock)";

/// Returns the options of a lease, its deadline, and the cause of a loss at that deadline.
fn deadlines() -> [(LockOptions, u64, &'static str); 5] {
    let new = LockOptions::new;
    [
        (new(), DEADLINE, NO_ERROR),
        (new().max_hold(ms(60_000)), DEADLINE, NO_ERROR),
        (new().max_hold(ms(5_000)), 5_000, MAX_HOLD),
        (new().max_hold(ms(5_000)).renew(false), 5_000, MAX_HOLD),
        (new().max_hold(ms(60_000)).renew(false), DEADLINE, TTL),
    ]
}

#[test]
fn a_loss_at_the_deadline_names_the_limit_that_was_reached() {
    for (options, deadline, cause) in deadlines() {
        let fixture = Fixture::new(options);
        assert_eq!(fixture.cause(deadline), cause);
        fixture.held.handle(Event::Revoked, at(deadline));
        assert_eq!((fixture.cause(deadline).as_str(), fixture.stats().expired), (cause, 1));
    }
}

#[test]
fn the_server_only_decides_the_cause_before_the_deadline_but_always_the_metric() {
    let notices: [fn(&HeldLease, Instant); 3] = [
        |held, now| _ = held.handle(Event::Revoked, now),
        |held, now| finish_release(held, ReleaseReply::Lost, now),
        |held, now| finish_release(held, ReleaseReply::Unknown, now),
    ];
    for notice in notices {
        for (options, deadline, cause) in deadlines() {
            for (now, cause) in [(deadline - 1, REVOKED), (deadline, cause)] {
                let fixture = Fixture::new(options.clone());
                notice(&fixture.held, at(now));
                assert_eq!((fixture.cause(99_000).as_str(), fixture.stats().revoked), (cause, 1));
            }
        }
    }
}

fn finish_release(held: &HeldLease, reply: ReleaseReply, now: Instant) {
    assert_eq!(held.handle(Event::Release, at(0)).found, State::Held);
    held.handle(Event::ReleaseReply(reply), now);
}

#[test]
fn a_released_lease_has_no_cause() {
    let Fixture { held, .. } = Fixture::new(LockOptions::new());
    finish_release(&held, ReleaseReply::Released, at(99_000));
    held.handle(Event::Revoked, at(99_000));
    assert!(held.loss_cause().is_none());
}

#[test]
fn a_forced_close_stays_the_cause() {
    let fixture = Fixture::new(LockOptions::new());
    fixture.held.handle(Event::Closed { is_exit: false }, at(1));
    fixture.held.handle(Event::Revoked, at(2));
    assert_eq!(fixture.cause(99_000), "closed: its client was closed by force");
}

#[test]
fn a_restart_without_data_counts_as_revoked_although_renewals_have_failed() {
    let mut fixture = Fixture::new(LockOptions::new());
    fixture.renew(10_000, failure("refused"));
    fixture.renew(11_000, Ok(RenewReply::Lost));
    assert_eq!(fixture.cause(11_000), REVOKED);
}

#[test]
fn a_loss_names_the_last_error_between_the_last_success_and_the_deadline() {
    let mut fixture = Fixture::new(LockOptions::new());
    fixture.renew(10_000, failure("reset"));
    fixture.renew(11_000, failure("refused"));
    fixture.held.handle(Event::Failed(&Error::unavailable("too late")), at(DEADLINE));
    assert!(fixture.cause(DEADLINE).ends_with("before its deadline (last error: refused)"));

    let mut fixture = Fixture::new(LockOptions::new());
    fixture.renew(10_000, failure("reset"));
    fixture.renew(11_000, success());
    assert_eq!(fixture.cause(11_000 + DEADLINE), NO_ERROR);
}

#[test]
fn a_fixed_lease_names_the_error_of_a_manual_renewal() {
    let fixture = Fixture::new(LockOptions::new().renew(false));
    fixture.held.handle(Event::Failed(&Error::unavailable("refused")), at(10_000));
    assert_eq!(fixture.cause(DEADLINE), format!("{TTL} (last error: refused)"));
}

#[test]
fn a_successor_in_a_turn_knows_the_error_of_its_grant() {
    let mut fixture = Fixture::new(LockOptions::new());
    fixture.held.handle(Event::Failed(&Error::unavailable("refused")), at(1));
    fixture.held = successor(&fixture.held, 2);
    assert!(fixture.cause(DEADLINE).ends_with("(last error: refused)"));
}

#[test]
fn a_fixed_lease_whose_session_ends_early_has_not_reached_its_ttl() {
    for (session_end, cause) in [(39_697, NO_ERROR), (39_698, TTL)] {
        let options = LockOptions::new().renew(false);
        let held = session_lease(options.clone());
        let fixture = Fixture { held, ..Fixture::new(options) };
        fixture.held.handle(
            Event::Renewed(ms(30_000), at(10_000), Validity::Until(at(session_end))),
            at(10_000),
        );
        assert_eq!(fixture.cause(session_end), cause);
    }
}

#[test]
fn each_failed_renewal_counts_and_only_the_first_of_an_outage_warns() {
    let mut fixture = Fixture::new(LockOptions::new());
    let warnings = [
        fixture.renew(10_000, failure("refused")),
        fixture.renew(11_000, failure("refused")),
        fixture.renew(12_000, success()),
        fixture.renew(22_000, failure("refused")),
        fixture.renew(23_000, failure("refused")),
    ];
    assert_eq!(warnings, [true, false, false, true, false]);
    assert_eq!(fixture.stats().renewal_failures, 4);
}

#[test]
fn a_late_failure_counts_unless_the_lease_was_renewed_meanwhile() {
    for (is_renewed, count) in [(false, 1), (true, 0)] {
        let mut fixture = Fixture::new(LockOptions::new());
        let first = one_renewal(&mut fixture.entries, at(10_000));
        let second = one_renewal(&mut fixture.entries, at(12_000));
        if is_renewed {
            deliver_reply(&mut fixture.entries, second, success(), 12_001);
        }
        let warnings = deliver_reply(&mut fixture.entries, first, failure("x"), 14_000);
        assert_eq!((warnings.len() as u64, fixture.stats().renewal_failures), (count, count));
    }
}

#[test]
fn a_failure_after_the_deadline_promises_no_retry() {
    let mut fixture = Fixture::new(LockOptions::new());
    let id = one_renewal(&mut fixture.entries, at(10_000));
    assert!(deliver_reply(&mut fixture.entries, id, failure("x"), DEADLINE).is_empty());
    assert_eq!(fixture.cause(DEADLINE), NO_ERROR);
}

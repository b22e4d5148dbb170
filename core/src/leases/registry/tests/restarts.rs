//! Tests of the watchdog's decisions after a connection has ended.

use super::*;

/// Collects the work at `now`, which must be exactly one restore. Returns its ttl too.
fn one_restore(entries: &mut Entries, now: u64) -> (Sent, Duration) {
    let work = entries.take_due_leases(at(now));
    let [(request, renewal)] = &work.requests[..] else { panic!("{:?}", work.requests) };
    assert_eq!(request.purpose, Purpose::Restore);
    assert!(work.lost.iter().all(|held| held.state_at(at(now)) == State::Kept));
    (requests(&work)[0], renewal.ttl)
}

fn renewal_after_loss(entries: &mut Entries, now: u64) -> Sent {
    let work = entries.take_due_leases(at(now));
    let purposes = Vec::from_iter(work.requests.iter().map(|(request, _)| request.purpose));
    assert_eq!(purposes, [Purpose::Renew(ms(30_000))]);
    requests(&work)[0]
}

/// Returns a lease that a new run has lacked at 1,000 ms.
fn forgotten_lease() -> (Arc<HeldLease>, Entries) {
    let held = auto_renewed_lease();
    let mut entries = entries(&held);
    entries.report_incident(at(1_000));
    let round = one_renewal(&mut entries, at(1_000));
    deliver_reply(&mut entries, round, Ok(RenewReply::Forgotten), 1_000);
    (held, entries)
}

#[test]
fn g1_a_holder_asks_at_once_and_until_a_reply_but_only_warns_when_its_renewal_is_due() {
    let held = auto_renewed_lease();
    let mut entries = entries(&held);
    entries.report_incident(at(1_000));
    for now in (1_000..=10_000).step_by(250) {
        assert_eq!(next(&entries), at(now));
        let round = one_renewal(&mut entries, at(now));
        let failures = deliver_reply(&mut entries, round, Err(Error::unavailable("down")), now);
        assert_eq!(failures.len(), usize::from(now == 10_000), "{now}");
    }
}

#[test]
fn g2_a_check_moves_no_deadline_and_is_not_repeated() {
    let held = lease(1, LockOptions::new().renew(false));
    let mut entries = entries(&held);
    entries.report_incident(at(9_698));
    let work = entries.take_due_leases(at(9_698));
    let (check, round) = (&work.requests[0].1, requests(&work)[0]);
    assert_eq!((check.ttl, check.is_confirmation), (ms(20_202), true));
    deliver_reply(&mut entries, round, success(), 9_700);
    assert_eq!((held.deadline(), next(&entries)), (at(29_698), at(29_698)));
}

#[test]
fn g1_a_reply_from_before_the_incident_does_not_replace_the_check() {
    let mut entries = entries(&auto_renewed_lease());
    let round = one_renewal(&mut entries, at(10_000));
    entries.report_incident(at(10_001));
    deliver_reply(&mut entries, round, success(), 10_001);
    assert_eq!(next(&entries), at(10_001));
}

#[test]
fn g1_a_lease_is_checked_if_the_incident_came_between_its_grant_and_its_registration() {
    let mut entries = Entries::default();
    entries.report_incident(at(5));
    let later = lease_since(6, owner(2), &LockOptions::new());
    entries.add_lease(&later, at(10));
    assert_eq!(next(&entries), at(10_000));
    entries.add_lease(&auto_renewed_lease(), at(10));
    assert_eq!(next(&entries), at(10));
}

#[test]
fn connections_that_keep_ending_cause_four_checks_a_second() {
    let mut entries = entries(&auto_renewed_lease());
    let mut checks = 0;
    for now in 1_000..2_000 {
        entries.report_incident(at(now));
        for round in requests(&entries.take_due_leases(at(now))) {
            deliver_reply(&mut entries, round, success(), now);
            checks += 1;
        }
    }
    assert_eq!(checks, 4);
}

#[test]
fn g1_a_forgotten_lease_is_lost_and_restored_and_then_renewed() {
    let (held, mut entries) = forgotten_lease();
    let (round, _) = one_restore(&mut entries, 1_000);
    deliver_reply(&mut entries, round, Err(Error::unavailable("down")), 1_448);
    let (round, ttl) = one_restore(&mut entries, 1_698);
    assert_eq!(ttl, ms(30_000));
    deliver_reply(&mut entries, round, Ok(RenewReply::Kept), 1_700);
    for now in (11_000..100_000).step_by(10_000) {
        assert_eq!(next(&entries), at(now));
        let round = renewal_after_loss(&mut entries, now);
        deliver_reply(&mut entries, round, Ok(RenewReply::Kept), now);
        assert_eq!((held.state_at(at(now)), held.deadline()), (State::Kept, at(now + 29_698)));
    }
}

#[test]
fn g1_a_restore_that_finds_a_rival_is_repeated_until_the_old_deadline() {
    let (held, mut entries) = forgotten_lease();
    for now in [1_000, 11_000, 21_000] {
        assert_eq!(next(&entries), at(now));
        let (round, _) = one_restore(&mut entries, now);
        deliver_reply(&mut entries, round, Ok(RenewReply::Forgotten), now);
    }
    assert_eq!(entries.take_due_leases(at(29_698)).lost.len(), 1);
    assert_eq!((held.state_at(at(29_698)), next(&entries)), (State::Clearing, Instant::NEVER));
}

#[test]
fn g1_a_restored_lease_is_only_restored_again_if_it_is_forgotten_again() {
    for (reply, state) in
        [(RenewReply::Forgotten, State::Kept), (RenewReply::Lost, State::Clearing)]
    {
        let (held, mut entries) = forgotten_lease();
        let (round, _) = one_restore(&mut entries, 1_000);
        deliver_reply(&mut entries, round, Ok(RenewReply::Kept), 1_001);
        entries.report_incident(at(2_000));
        let round = renewal_after_loss(&mut entries, 2_000);
        deliver_reply(&mut entries, round, Ok(reply), 2_001);
        let requests = entries.take_due_leases(at(2_001)).requests;
        let restores = requests.iter().filter(|it| it.0.purpose == Purpose::Restore).count();
        assert_eq!(
            (held.state_at(at(2_001)), restores),
            (state, usize::from(state == State::Kept))
        );
    }
}

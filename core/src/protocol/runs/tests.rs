//! Tests of the rules for restarts, with plain numbers as instants.

use super::*;
use crate::protocol::timing::Validity;

const RENEWED: RenewReply = RenewReply::Renewed(Validity::FullTtl);

fn at(millis: u64) -> Instant {
    Instant::from_nanos(0).plus(Duration::from_millis(1_000_000 + millis))
}

fn run(number: u32) -> Run {
    Run::new(number, DEFAULT_GRACE_PERIOD, Duration::ZERO, at(0))
}

fn granted_by(run: Run) -> GrantHistory {
    let history = GrantHistory::default();
    history.confirm(run);
    history
}

fn judge_renewal(history: &GrantHistory, reply: RenewReply, run: Run) -> RenewReply {
    history.judge_renewal(reply, run, history.confirmed_by())
}

#[test]
fn g1_a_renewal_from_before_a_restore_does_not_end_the_restored_lease() {
    let history = granted_by(run(1));
    let last = history.confirmed_by();
    history.judge_restore(RENEWED, run(2));
    assert_eq!(history.judge_renewal(RenewReply::Lost, run(2), last), RenewReply::Forgotten);
}

#[test]
fn g1_the_grace_period_counts_from_the_start_of_its_run() {
    let left = |age, now| {
        Run::new(1, DEFAULT_GRACE_PERIOD, Duration::from_millis(age), at(0))
            .grace_left(at(now))
            .as_millis()
    };
    assert_eq!(
        [left(0, 500), left(0, 1_500), left(400, 100), left(60_000, 0)],
        [1_000, 0, 1_000, 0]
    );
}

#[test]
fn g1_a_restored_lease_belongs_to_the_run_that_has_stored_it() {
    use RenewReply::*;
    for (reply, meaning, next) in
        [(RENEWED, Kept, Lost), (Forgotten, Forgotten, Forgotten), (Lost, Lost, Forgotten)]
    {
        let history = granted_by(run(1));
        history.forget();
        assert_eq!(history.judge_restore(reply, run(2)), meaning);
        assert_eq!(judge_renewal(&history, Lost, run(2)), next);
    }
}

#[test]
fn g1_a_lease_is_only_forgotten_if_both_runs_are_known_and_differ() {
    let (unknown, one, two) = (Run::default(), run(1), run(2));
    for (granted, asked, expected) in [
        (one, two, RenewReply::Forgotten),
        (two, one, RenewReply::Forgotten),
        (one, one, RenewReply::Lost),
        (one, unknown, RenewReply::Lost),
        (unknown, two, RenewReply::Lost),
    ] {
        assert_eq!(judge_renewal(&granted_by(granted), RenewReply::Lost, asked), expected);
    }
}

#[test]
fn g1_a_lease_that_has_survived_a_restart_belongs_to_the_new_run() {
    let (history, later) = (granted_by(run(1)), run(2));
    assert_eq!(judge_renewal(&history, RENEWED, later), RENEWED);
    assert_eq!(judge_renewal(&history, RenewReply::Lost, later), RenewReply::Lost);
}

#[test]
fn g6_a_restored_key_makes_no_renewal_and_no_release_succeed() {
    let history = granted_by(run(1));
    assert_eq!(
        history.judge_release(ReleaseReply::Released, run(1), at(0)),
        ReleaseReply::Released
    );
    history.forget();
    assert_eq!(judge_renewal(&history, RENEWED, run(1)), RenewReply::Kept);
    assert_eq!(history.judge_release(ReleaseReply::Released, run(1), at(0)), ReleaseReply::Lost);
}

#[test]
fn g6_only_the_run_of_a_grant_knows_that_a_later_lease_has_followed_it() {
    let judge = |reply, number| granted_by(run(1)).judge_release(reply, run(number), at(0));
    assert_eq!(judge(ReleaseReply::Superseded, 1), ReleaseReply::Superseded);
    assert_eq!(judge(ReleaseReply::Superseded, 2), ReleaseReply::Unknown);
    assert_eq!(judge(ReleaseReply::Released, 2), ReleaseReply::Released);
}

#[test]
fn g1_a_retry_waits_for_the_first_write_of_the_same_grant_on_the_same_run() {
    let (history, token) = (GrantHistory::default(), |number| Token::new(number).unwrap());
    assert_eq!(history.first_offset(run(1), token(7), 100), 100);
    assert_eq!(history.first_offset(run(1), token(7), 200), 100);
    assert_eq!(history.first_offset(run(1), token(8), 300), 300);
    assert_eq!(history.first_offset(run(2), token(8), 400), 400);
}

#[test]
fn g6_a_repeated_release_hides_no_overlap_if_the_first_came_before_the_new_run_s_first_grant() {
    use ReleaseReply::*;
    // The run is 500 ms old when the client finds it at 2 s.
    let new = Run::new(2, DEFAULT_GRACE_PERIOD, Duration::from_millis(500), at(2_000))
        .with_full_grace(DEFAULT_GRACE_PERIOD, at(2_000));
    assert_eq!(new.grace_left(at(2_000)), DEFAULT_GRACE_PERIOD);
    for (first, sent, expected) in
        [(Released, 2_999, Superseded), (Released, 3_000, Unknown), (Lost, 0, Unknown)]
    {
        let history = granted_by(run(1));
        history.judge_release(first, run(1), at(sent));
        assert_eq!(history.judge_release(Superseded, new, at(4_000)), expected);
    }
}

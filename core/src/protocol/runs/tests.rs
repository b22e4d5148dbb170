//! Tests of the rules for restarts, with plain numbers as instants.

use super::*;
use crate::protocol::timing::Validity;

const RENEWED: RenewReply = RenewReply::Renewed(Validity::FullTtl);

fn at(millis: u64) -> Instant {
    Instant::from_nanos(0).plus(Duration::from_millis(1_000_000 + millis))
}

fn granted_by(run: Run) -> GrantHistory {
    let history = GrantHistory::default();
    history.confirm(run);
    history
}

#[test]
fn g1_only_a_later_run_has_a_grace_period() {
    assert_eq!(Run::first(1).grace_left(at(0)), Duration::ZERO);
    let later = Run::later(2, at(0));
    assert_eq!(later.grace_left(at(500)), Duration::from_secs(1));
    assert_eq!(later.grace_left(at(1_500)), Duration::ZERO);
}

#[test]
fn g1_a_lease_is_only_forgotten_if_both_runs_are_known_and_differ() {
    let (unknown, one, two) = (Run::default(), Run::first(1), Run::later(2, at(0)));
    for (granted, asked, expected) in [
        (one, two, RenewReply::Forgotten),
        (two, one, RenewReply::Forgotten),
        (one, one, RenewReply::Lost),
        (one, unknown, RenewReply::Lost),
        (unknown, two, RenewReply::Lost),
    ] {
        assert_eq!(granted_by(granted).judge_renewal(RenewReply::Lost, asked), expected);
    }
}

#[test]
fn g1_a_lease_that_has_survived_a_restart_belongs_to_the_new_run() {
    let (history, later) = (granted_by(Run::first(1)), Run::later(2, at(0)));
    assert_eq!(history.judge_renewal(RENEWED, later), RENEWED);
    assert_eq!(history.judge_renewal(RenewReply::Lost, later), RenewReply::Lost);
}

#[test]
fn g6_a_restored_key_makes_no_renewal_and_no_release_succeed() {
    let history = granted_by(Run::first(1));
    assert_eq!(
        history.judge_release(ReleaseReply::Released, Run::first(1)),
        ReleaseReply::Released
    );
    history.forget();
    assert_eq!(history.judge_renewal(RENEWED, Run::first(1)), RenewReply::Forgotten);
    assert_eq!(history.judge_release(ReleaseReply::Released, Run::first(1)), ReleaseReply::Lost);
}

#[test]
fn g6_only_the_run_of_a_grant_knows_that_a_later_lease_has_followed_it() {
    let judge = |reply, run| granted_by(Run::first(1)).judge_release(reply, Run::first(run));
    assert_eq!(judge(ReleaseReply::Superseded, 1), ReleaseReply::Superseded);
    assert_eq!(judge(ReleaseReply::Superseded, 2), ReleaseReply::Unknown);
    assert_eq!(judge(ReleaseReply::Released, 2), ReleaseReply::Released);
}

#[test]
fn g1_a_retry_waits_for_the_first_write_of_the_same_grant_on_the_same_run() {
    let (history, token) = (GrantHistory::default(), |number| Token::new(number).unwrap());
    assert_eq!(history.first_offset(Run::first(1), token(7), 100), 100);
    assert_eq!(history.first_offset(Run::first(1), token(7), 200), 100);
    assert_eq!(history.first_offset(Run::first(1), token(8), 300), 300);
    assert_eq!(history.first_offset(Run::first(2), token(8), 400), 400);
}

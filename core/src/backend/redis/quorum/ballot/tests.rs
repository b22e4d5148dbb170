//! Tests of the rules of a place, with plain numbers. Times are in milliseconds.

use super::*;

const TTL: Duration = Duration::from_secs(3);

const fn at(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}

fn place(nodes: usize) -> Place {
    Place::new(nodes, TTL, Duration::ZERO, false, at(0))
}

fn queued(floor: u64) -> Answer {
    let remaining = Some(TTL);
    Answer::Queued(Queued { remaining, floor, is_first: false, is_foreign: false, is_late: true })
}

fn asks(place: &mut Place, now: u64) -> Vec<(usize, Ask)> {
    place.due(at(now), |_| true)
}

const fn vote(floor: u64) -> Ask {
    Ask::Vote { is_known: false, floor }
}

/// Returns the token if the place has won.
fn won(place: &Place, now: u64) -> Option<u64> {
    match place.standing(at(now)) {
        Standing::Won(token, _) => Some(token),
        _ => None,
    }
}

#[test]
fn g1_a_majority_with_one_token_holds_and_less_does_not() {
    for (nodes, majority) in [(3, 2), (5, 3)] {
        let mut place = place(nodes);
        assert_eq!(asks(&mut place, 0).len(), nodes);
        for node in 0..majority {
            assert_eq!(won(&place, 1), None, "{node} of {nodes}");
            place.answered(node, Answer::Vote(7), at(1));
        }
        assert_eq!(won(&place, 1), Some(7));
    }
}

#[test]
fn g3_votes_with_different_tokens_are_raised_to_the_highest() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(7), at(1));
    place.answered(1, Answer::Vote(9), at(1));
    assert_eq!(won(&place, 1), None, "an earlier lease may have had 8 at the third node");
    assert_eq!(asks(&mut place, 1), [(0, Ask::Raise(9))]);
    place.answered(0, Answer::Raised, at(2));
    assert_eq!(won(&place, 2), Some(9));
}

#[test]
fn g3_with_all_votes_the_token_is_one_that_a_majority_reaches() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(5), at(1));
    place.answered(1, Answer::Vote(9), at(1));
    place.answered(2, Answer::Vote(7), at(1));
    assert_eq!(won(&place, 1), Some(7));
}

#[test]
fn g3_no_lease_has_a_lower_token_than_its_nodes_show() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(5), at(1));
    place.answered(1, Answer::Vote(9), at(1));
    assert_eq!(asks(&mut place, 1), [(0, Ask::Raise(9))]);
    place.answered(2, Answer::Vote(7), at(2));
    assert_eq!(won(&place, 2), None, "node 0 may have 9 by now");
    place.answered(0, Answer::Nothing, at(3));
    assert_eq!(won(&place, 3), None, "node 0 may have 9 without an answer");
    assert_eq!(asks(&mut place, 3), [(2, Ask::Raise(9))]);
    place.answered(2, Answer::Raised, at(4));
    assert_eq!(won(&place, 4), Some(9));
}

#[test]
fn g1_a_lease_keeps_a_vote_whose_raise_got_no_answer() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(5), at(1));
    place.answered(1, Answer::Vote(9), at(1));
    assert_eq!(asks(&mut place, 1), [(0, Ask::Raise(9))]);
    place.answered(2, Answer::Vote(9), at(2));
    assert_eq!(won(&place, 2), Some(9));
    place.answered(0, Answer::Nothing, at(3));
    assert_eq!(asks(&mut place, 1_000), []);
}

#[test]
fn g1_a_vote_that_may_be_given_away_counts_no_more() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(7), at(1));
    place.answered(1, queued(8), at(1));
    place.answered(2, queued(8), at(1));
    // An earlier waiter waits at node 0.
    place.changed(0, at(2));
    assert_eq!(asks(&mut place, 2), [(0, vote(8))]);
    place.pushed(1, 8, at(3));
    assert_eq!(won(&place, 3), None);
    place.answered(0, Answer::Vote(8), at(3));
    assert_eq!(won(&place, 3), Some(8));
}

#[test]
fn g1_a_push_counts_from_the_floor_on_and_only_behind_an_answer() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.pushed(0, 9, at(1));
    place.pushed(1, 9, at(1));
    assert_eq!(won(&place, 1), None, "no answer says that these votes came later");
    place.answered(0, queued(10), at(1));
    place.answered(1, queued(10), at(1));
    assert_eq!(won(&place, 1), None, "below the floor");
    place.pushed(0, 10, at(2));
    place.pushed(1, 10, at(2));
    assert_eq!(won(&place, 2), Some(10));
}

#[test]
fn g1_a_lease_never_puts_its_votes_at_risk() {
    let mut place = place(3);
    asks(&mut place, 0);
    for node in 0..3 {
        place.answered(node, Answer::Vote(7), at(1));
    }
    place.changed(0, at(2));
    assert_eq!(asks(&mut place, 2), []);
    assert!(place.is_complete(at(2)));
}

#[test]
fn g2_a_lease_lasts_as_long_as_a_majority_votes_for_it() {
    let mut place = place(3);
    asks(&mut place, 0);
    for node in 0..3 {
        place.answered(node, Answer::Vote(7), at(1));
    }
    let first = deadline(at(0), TTL);
    assert_eq!(place.standing(at(1)), Standing::Won(7, first));
    assert_eq!(place.renewed(0, true, at(1_000), TTL, at(1_001)), Some(first), "one of three");
    let second = deadline(at(1_000), TTL);
    assert_eq!(place.renewed(1, true, at(1_000), TTL, at(1_001)), Some(second));
    place.renewed(2, false, at(1_000), TTL, at(1_001));
    assert!(!place.is_lost(at(1_001)));
    place.renewed(1, false, at(1_000), TTL, at(1_001));
    assert!(place.is_lost(at(1_001)));
}

#[test]
fn g2_a_lease_asks_again_where_it_has_no_vote_but_not_for_one_taken_by_force() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(7), at(1));
    place.answered(1, Answer::Vote(7), at(1));
    place.answered(2, Answer::Nothing, at(1));
    assert_eq!(asks(&mut place, 1), [], "it rests after an error");
    assert_eq!(asks(&mut place, 30), [(2, vote(7))], "with its token as the floor");
    place.answered(2, Answer::Vote(9), at(31));
    place.revoked(0, at(40));
    assert_eq!(asks(&mut place, 40), []);
    assert!(!place.is_lost(at(40)));
    place.revoked(1, at(41));
    assert!(place.is_lost(at(41)));
}

#[test]
fn g4_who_reaches_no_majority_gives_back_what_it_has() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(7), at(1));
    assert_eq!(place.standing(at(1)), Standing::Open);
    place.answered(1, Answer::Nothing, at(500));
    place.answered(2, Answer::Nothing, at(500));
    let late = 2_500;
    assert_eq!(place.standing(at(late)), Standing::Alone);
    assert!(asks(&mut place, late).contains(&(0, Ask::Forget { floor: 8 })));
    place.answered(0, Answer::Lost, at(late + 1));
    assert!(!asks(&mut place, late + 2).iter().any(|(node, _)| *node == 0), "for a while");
}

#[test]
fn g1_a_vote_counts_no_more_from_the_moment_it_is_given_back() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(7), at(1));
    let late = 2_500;
    assert!(asks(&mut place, late).contains(&(0, Ask::Forget { floor: 8 })));
    place.answered(1, Answer::Vote(7), at(late));
    assert_eq!(won(&place, late), None, "node 0 may vote for another waiter by now");
    place.answered(0, Answer::Lost, at(late + 1));
    place.answered(2, Answer::Vote(7), at(late + 1));
    assert_eq!(won(&place, late + 1), Some(7));
}

/// The request to forget a waiter may arrive after the node has voted for it again.
#[test]
fn g1_no_vote_counts_that_a_late_request_to_forget_can_take() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, queued(8), at(1));
    let late = 2_500;
    assert!(asks(&mut place, late).contains(&(0, Ask::Forget { floor: 8 })));
    place.answered(0, Answer::Nothing, at(late));
    place.answered(1, queued(8), at(late));
    place.answered(2, queued(8), at(late));
    assert_eq!(asks(&mut place, late + 100), [(0, vote(8))]);
}

#[test]
fn g4_no_lease_begins_with_a_node_that_is_asked_to_forget_it() {
    let mut place = Place::new(3, TTL * 10, Duration::ZERO, false, at(0));
    asks(&mut place, 0);
    place.answered(0, queued(8), at(1));
    asks(&mut place, 2_100);
    place.answered(0, queued(8), at(2_101));
    let late = 4_200;
    assert_eq!(asks(&mut place, late), [(0, Ask::Forget { floor: 8 })]);
    place.pushed(0, 8, at(late));
    place.answered(1, Answer::Vote(8), at(late));
    place.answered(0, Answer::Lost, at(late + 1));
    assert!(!place.is_lost(at(late + 1)));
}

#[test]
fn g2_a_renewal_counts_no_vote_that_an_older_request_can_take() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(9), at(1));
    place.changed(0, at(2));
    assert_eq!(asks(&mut place, 2), [(0, vote(10))]);
    place.answered(1, Answer::Vote(7), at(3));
    place.answered(2, Answer::Vote(7), at(3));
    assert_eq!(won(&place, 3), Some(7));
    assert_eq!(place.renewed(0, true, at(1_000), TTL, at(1_001)), None);
    place.renewed(1, false, at(1_000), TTL, at(1_001));
    assert!(place.is_lost(at(1_001)), "node 0 may vote for another waiter by now");
}

/// Node 0 gave the vote to another waiter, and then loaded a snapshot from before that.
#[test]
fn g1_a_renewal_counts_no_vote_that_a_snapshot_brought_back() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(5), at(1));
    place.changed(0, at(2));
    asks(&mut place, 2);
    place.answered(0, queued(7), at(3));
    place.answered(1, Answer::Vote(7), at(3));
    place.answered(2, Answer::Vote(7), at(3));
    assert_eq!(place.renewed(0, true, at(1_000), TTL, at(1_001)), None);
}

#[test]
fn g5_a_try_ends_when_an_earlier_waiter_is_in_its_way() {
    let mut place = Place::new(3, TTL, Duration::ZERO, true, at(0));
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(7), at(1));
    place.answered(1, queued(8), at(1));
    assert_eq!(place.standing(at(1)), Standing::Open, "node 1 may not know that the lock is free");
    place.answered(2, queued(8), at(1));
    assert_eq!(place.standing(at(1)), Standing::Busy);
}

#[test]
fn g5_a_try_with_enough_votes_waits_until_they_have_one_token() {
    let mut place = Place::new(3, TTL, Duration::ZERO, true, at(0));
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(7), at(1));
    place.answered(1, Answer::Vote(9), at(1));
    assert_eq!(asks(&mut place, 1), [(0, Ask::Raise(9))]);
    assert_eq!(place.standing(at(900)), Standing::Open);
    place.answered(0, Answer::Raised, at(900));
    assert_eq!(won(&place, 900), Some(9));
}

#[test]
fn g7_every_node_that_may_know_of_a_place_hears_of_its_end() {
    let mut place = place(3);
    place.due(at(0), |node| node != 2);
    place.answered(0, Answer::Vote(7), at(1));
    assert_eq!(place.traces(), [(0, false), (1, true)], "node 1 may still get the request");
}

/// Returns a lease that nodes 0 and 2 renewed for 30 s. Node 2 has pushed its vote, and still owes
/// a reply.
fn renewed_before_a_reply() -> Place {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(7), at(1));
    place.answered(1, Answer::Vote(7), at(1));
    place.answered(2, queued(7), at(1));
    place.changed(2, at(1));
    assert_eq!(asks(&mut place, 1), [(2, Ask::Vote { is_known: true, floor: 7 })]);
    place.pushed(2, 7, at(1));
    place.renewed(0, true, at(2), TTL * 10, at(3));
    assert_eq!(place.renewed(2, true, at(2), TTL * 10, at(3)), Some(deadline(at(2), TTL * 10)));
    place
}

#[test]
fn g2_no_late_reply_or_push_shortens_a_renewed_vote() {
    for reply in [Answer::Vote(7), queued(7)] {
        let mut place = renewed_before_a_reply();
        place.answered(2, reply, at(4));
        place.pushed(2, 7, at(5));
        assert_eq!(place.standing(at(5)), Standing::Won(7, deadline(at(2), TTL * 10)));
    }
}

#[test]
fn g1_a_lease_never_gives_back_a_vote_that_its_deadline_may_rely_on() {
    let mut place = renewed_before_a_reply();
    place.answered(2, queued(8), at(4));
    place.pushed(2, 8, at(5));
    assert_eq!(asks(&mut place, 4_000), [(1, vote(7)), (2, vote(7))]);
}

#[test]
fn g2_the_renewal_of_a_vote_that_was_given_back_does_not_count_for_the_next_vote() {
    let mut place = place(3);
    asks(&mut place, 0);
    place.answered(0, Answer::Vote(9), at(1));
    place.changed(0, at(2));
    assert_eq!(asks(&mut place, 2), [(0, vote(10))]);
    place.answered(1, Answer::Vote(7), at(3));
    place.answered(2, Answer::Vote(7), at(3));
    place.answered(0, Answer::Vote(10), at(5));
    assert_eq!(place.renewed(0, true, at(4), TTL * 10, at(6)), None);
    assert!(place.renewed(0, true, at(7), TTL * 10, at(8)).is_some());
}

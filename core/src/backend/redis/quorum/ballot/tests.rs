//! Tests of the ballot's state machine, without servers. Times are in milliseconds.

use super::*;
use crate::protocol::messages::AcquireMode::{Enqueue, Poll, Try};

const TTL: Duration = Duration::from_secs(3);

const fn at(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}

const fn timing(ttl: Duration) -> Timing {
    Timing { ttl, jitter: Duration::ZERO }
}

fn new_ballot(nodes: usize) -> Ballot {
    Ballot::new(nodes, timing(TTL), false, at(0))
}

/// Returns the ballot of a try that has sent its first requests.
fn new_try() -> Ballot {
    let mut ballot = Ballot::new(3, timing(TTL), true, at(0));
    due(&mut ballot, 0);
    ballot
}

fn queued(min_token: u64) -> NodeReply {
    NodeReply::Queued(Queued { remaining: Some(TTL), min_token, first: false, foreign: false })
}

const TAKEN_BY_EARLIER: NodeReply = NodeReply::Taken { later_holder: None };

const fn taken_by_later(owner: u128) -> NodeReply {
    NodeReply::Taken { later_holder: Some(OwnerId::from_bits(owner)) }
}

fn due(ballot: &mut Ballot, now: u64) -> Vec<(usize, NodeRequest)> {
    ballot.due_requests(at(now), |_| true)
}

const fn request(mode: AcquireMode, rank: Rank, min_token: u64) -> NodeRequest {
    NodeRequest::Vote(VoteRequest { mode, min_token, rank, use_uptime: false })
}

const fn vote(min_token: u64) -> NodeRequest {
    request(Enqueue, Rank::Ticket, min_token)
}

const fn lease_vote(min_token: u64) -> NodeRequest {
    request(Enqueue, Rank::First, min_token)
}

/// Returns the token if the ballot is won.
fn won(ballot: &Ballot, now: u64) -> Option<u64> {
    match ballot.state(at(now)) {
        BallotState::Won(token, _) => Some(token),
        _ => None,
    }
}

#[test]
fn g1_only_a_majority_with_one_token_wins() {
    for (nodes, majority) in [(3, 2), (5, 3)] {
        let mut ballot = new_ballot(nodes);
        assert_eq!(due(&mut ballot, 0).len(), nodes);
        for node in 0..majority {
            assert_eq!(won(&ballot, 1), None, "{node} of {nodes}");
            ballot.on_reply(node, NodeReply::Vote(7), at(1));
        }
        assert_eq!(won(&ballot, 1), Some(7));
    }
}

#[test]
fn g3_votes_with_different_tokens_are_raised_to_the_highest() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    ballot.on_reply(1, NodeReply::Vote(9), at(1));
    assert_eq!(won(&ballot, 1), None, "an earlier lease may have had 8 at the third node");
    assert_eq!(due(&mut ballot, 1), [(0, NodeRequest::Raise(9))]);
    ballot.on_reply(0, NodeReply::Raised, at(2));
    assert_eq!(won(&ballot, 2), Some(9));
}

#[test]
fn g3_with_all_votes_the_token_is_one_that_a_majority_reaches() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(5), at(1));
    ballot.on_reply(1, NodeReply::Vote(9), at(1));
    ballot.on_reply(2, NodeReply::Vote(7), at(1));
    assert_eq!(won(&ballot, 1), Some(7));
}

#[test]
fn g3_no_lease_has_a_lower_token_than_its_nodes_show() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(5), at(1));
    ballot.on_reply(1, NodeReply::Vote(9), at(1));
    assert_eq!(due(&mut ballot, 1), [(0, NodeRequest::Raise(9))]);
    ballot.on_reply(2, NodeReply::Vote(7), at(2));
    assert_eq!(won(&ballot, 2), None, "node 0 may have 9 by now");
    ballot.on_reply(0, NodeReply::Failed, at(3));
    assert_eq!(won(&ballot, 3), None, "node 0 may have 9 without a reply");
    assert_eq!(due(&mut ballot, 3), [(2, NodeRequest::Raise(9))]);
    ballot.on_reply(2, NodeReply::Raised, at(4));
    assert_eq!(won(&ballot, 4), Some(9));
}

#[test]
fn g1_a_lease_keeps_a_vote_whose_raise_got_no_reply() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(5), at(1));
    ballot.on_reply(1, NodeReply::Vote(9), at(1));
    assert_eq!(due(&mut ballot, 1), [(0, NodeRequest::Raise(9))]);
    ballot.on_reply(2, NodeReply::Vote(9), at(2));
    assert_eq!(won(&ballot, 2), Some(9));
    ballot.on_reply(0, NodeReply::Failed, at(3));
    assert_eq!(due(&mut ballot, 1_000), []);
}

#[test]
fn g1_a_vote_that_may_be_given_away_no_longer_counts() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    ballot.on_reply(1, queued(8), at(1));
    ballot.on_reply(2, queued(8), at(1));
    // An earlier waiter waits at node 0.
    ballot.poll_node_now(0, at(2));
    assert_eq!(due(&mut ballot, 2), [(0, vote(8))]);
    ballot.on_vote_pushed(1, 8, at(3));
    assert_eq!(won(&ballot, 3), None);
    ballot.on_reply(0, NodeReply::Vote(8), at(3));
    assert_eq!(won(&ballot, 3), Some(8));
}

#[test]
fn g1_a_push_counts_only_after_a_reply_and_from_min_token_on() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_vote_pushed(0, 9, at(1));
    ballot.on_vote_pushed(1, 9, at(1));
    assert_eq!(won(&ballot, 1), None, "no reply says that these votes came later");
    ballot.on_reply(0, queued(10), at(1));
    ballot.on_reply(1, queued(10), at(1));
    assert_eq!(won(&ballot, 1), None, "below min_token");
    ballot.on_vote_pushed(0, 10, at(2));
    ballot.on_vote_pushed(1, 10, at(2));
    assert_eq!(won(&ballot, 2), Some(10));
}

#[test]
fn g1_a_lease_never_puts_its_votes_at_risk() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    for node in 0..3 {
        ballot.on_reply(node, NodeReply::Vote(7), at(1));
    }
    ballot.poll_node_now(0, at(2));
    assert_eq!(due(&mut ballot, 2), []);
    assert!(ballot.is_idle(at(2)));
}

#[test]
fn g2_a_lease_lasts_as_long_as_a_majority_votes_for_it() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    for node in 0..3 {
        ballot.on_reply(node, NodeReply::Vote(7), at(1));
    }
    let first = deadline(at(0), TTL);
    assert_eq!(ballot.state(at(1)), BallotState::Won(7, first));
    assert_eq!(ballot.on_renewal(0, true, at(1_000), TTL, at(1_001)), Some(first), "one of three");
    let second = deadline(at(1_000), TTL);
    assert_eq!(ballot.on_renewal(1, true, at(1_000), TTL, at(1_001)), Some(second));
    ballot.on_renewal(2, false, at(1_000), TTL, at(1_001));
    assert!(!ballot.is_lost(at(1_001)));
    ballot.on_renewal(1, false, at(1_000), TTL, at(1_001));
    assert!(ballot.is_lost(at(1_001)));
}

#[test]
fn g2_a_lease_requests_missing_votes_but_not_revoked_ones() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    ballot.on_reply(1, NodeReply::Vote(7), at(1));
    ballot.on_reply(2, NodeReply::Failed, at(1));
    assert_eq!(due(&mut ballot, 1), [], "it backs off after an error");
    assert_eq!(due(&mut ballot, 30), [(2, lease_vote(7))], "with its token as min_token");
    ballot.on_reply(2, NodeReply::Vote(9), at(31));
    ballot.on_revoked(0, at(40));
    ballot.on_renewal(0, false, at(40), TTL, at(40));
    assert_eq!(due(&mut ballot, 1_500), []);
    assert!(!ballot.is_lost(at(40)));
    ballot.on_revoked(1, at(41));
    assert!(ballot.is_lost(at(41)));
}

#[test]
fn g4_a_waiter_ranks_last_while_it_reaches_no_majority() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    assert_eq!(ballot.state(at(1)), BallotState::Undecided);
    let late = 2_500;
    assert_eq!(ballot.state(at(late)), BallotState::NoMajority);
    assert_eq!(due(&mut ballot, late), [(0, request(Enqueue, Rank::Last, 8))]);
    ballot.on_reply(1, NodeReply::Vote(7), at(late));
    assert_eq!(won(&ballot, late), None, "node 0 may vote for another waiter by now");
    ballot.on_reply(0, queued(9), at(late + 1));
    assert!(due(&mut ballot, late + 30).contains(&(0, request(Poll, Rank::Ticket, 8))));
}

#[test]
fn g4_a_request_to_poll_is_not_lost_behind_a_request_in_flight() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.poll_node_now(0, at(1));
    ballot.on_reply(0, queued(8), at(2));
    assert_eq!(due(&mut ballot, 2), [(0, request(Poll, Rank::Ticket, 0))]);
}

#[test]
fn g2_the_winner_of_a_close_race_soon_has_all_votes_for_a_full_ttl() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    ballot.on_reply(1, NodeReply::Vote(7), at(1));
    ballot.on_reply(2, queued(7), at(2));
    assert_eq!(due(&mut ballot, 30), [(2, request(Poll, Rank::First, 7))]);
    ballot.on_reply(2, queued(7), at(31));
    assert_eq!(due(&mut ballot, 60), []);
    ballot.on_vote_pushed(2, 7, at(60));
    assert_eq!(due(&mut ballot, 90), [(2, request(Poll, Rank::First, 7))]);
    ballot.on_reply(2, NodeReply::Vote(7), at(91));
    assert!(ballot.is_idle(at(91)));
}

#[test]
fn g1_uptime_counts_only_if_all_nodes_reply_and_most_are_out_of_service() {
    const OUT: NodeReply = NodeReply::OutOfService;
    for (replies, expected) in [
        (&[OUT, OUT, OUT][..], 3),
        (&[OUT, OUT, NodeReply::Vote(7)], 2),
        (&[OUT, OUT, NodeReply::Failed], 0),
        (&[OUT, OUT], 0),
        (&[OUT, NodeReply::Vote(7), queued(8)], 0),
    ] {
        let mut ballot = new_ballot(3);
        due(&mut ballot, 0);
        for (node, reply) in replies.iter().enumerate() {
            ballot.on_reply(node, *reply, at(1));
        }
        let uses_uptime = |(_, request): &&(usize, NodeRequest)| {
            matches!(request, NodeRequest::Vote(VoteRequest { use_uptime: true, .. }))
        };
        assert_eq!(due(&mut ballot, 1).iter().filter(uses_uptime).count(), expected, "{replies:?}");
        assert!(expected > 0 || !due(&mut ballot, 1_500).iter().any(|due| uses_uptime(&due)));
    }
}

#[test]
fn g4_a_try_fails_only_after_the_nodes_have_checked_their_uptime() {
    let mut ballot = new_try();
    for (now, expected) in [(1, BallotState::Undecided), (2, BallotState::NoMajority)] {
        (0..3).for_each(|node| ballot.on_reply(node, NodeReply::OutOfService, at(now)));
        assert_eq!(ballot.state(at(now)), expected);
        due(&mut ballot, now);
    }
    assert!(ballot.is_recovering());
}

#[test]
fn g4_a_try_survives_one_broken_connection_to_each_node() {
    let mut ballot = new_try();
    for (now, expected) in [(1, BallotState::Undecided), (31, BallotState::NoMajority)] {
        (0..3).for_each(|node| ballot.on_reply(node, NodeReply::Failed, at(now)));
        assert_eq!(ballot.state(at(now)), expected);
        due(&mut ballot, now + 29);
    }
    assert!(!ballot.is_recovering());
}

#[test]
fn g2_a_renewal_counts_no_vote_that_an_older_request_can_take() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(9), at(1));
    ballot.poll_node_now(0, at(2));
    assert_eq!(due(&mut ballot, 2), [(0, vote(10))]);
    ballot.on_reply(1, NodeReply::Vote(7), at(3));
    ballot.on_reply(2, NodeReply::Vote(7), at(3));
    assert_eq!(won(&ballot, 3), Some(7));
    assert_eq!(ballot.on_renewal(0, true, at(1_000), TTL, at(1_001)), None);
    ballot.on_renewal(1, false, at(1_000), TTL, at(1_001));
    assert!(ballot.is_lost(at(1_001)), "node 0 may vote for another waiter by now");
}

/// Node 0 gave the vote to another waiter, and then loaded a snapshot from before that.
#[test]
fn g1_a_renewal_counts_no_vote_that_a_snapshot_brought_back() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(5), at(1));
    ballot.poll_node_now(0, at(2));
    due(&mut ballot, 2);
    ballot.on_reply(0, queued(7), at(3));
    ballot.on_reply(1, NodeReply::Vote(7), at(3));
    ballot.on_reply(2, NodeReply::Vote(7), at(3));
    assert_eq!(ballot.on_renewal(0, true, at(1_000), TTL, at(1_001)), None);
}

#[test]
fn g5_a_try_ends_when_earlier_waiters_or_one_later_waiter_have_a_majority() {
    for taken in [TAKEN_BY_EARLIER, taken_by_later(1)] {
        let mut ballot = new_try();
        ballot.on_reply(0, NodeReply::Vote(7), at(1));
        ballot.on_reply(1, taken, at(1));
        assert_eq!(ballot.state(at(1)), BallotState::Contended, "node 1 may lag behind a release");
        ballot.on_reply(2, taken, at(1));
        assert_eq!(ballot.state(at(1)), BallotState::Busy);
        assert_eq!(ballot.nodes_to_release(), [(0, false)]);
    }
}

#[test]
fn g4_a_try_keeps_its_votes_and_asks_again_for_those_of_later_tries() {
    let mut ballot = new_try();
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    ballot.on_reply(1, TAKEN_BY_EARLIER, at(200));
    ballot.on_reply(2, taken_by_later(1), at(200));
    ballot.poll_node_now(0, at(200));
    assert_eq!(due(&mut ballot, 220), [(2, request(Try, Rank::Ticket, 0))]);
    assert_eq!(ballot.state(at(410)), BallotState::Contended);
    ballot.on_reply(2, NodeReply::Vote(7), at(410));
    assert_eq!(won(&ballot, 410), Some(7));
}

#[test]
fn g4_a_try_that_waits_for_a_silent_node_wins_if_the_earlier_try_has_given_up() {
    let mut ballot = new_try();
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    ballot.on_reply(1, TAKEN_BY_EARLIER, at(400));
    assert_eq!(due(&mut ballot, 525), [(1, request(Try, Rank::Ticket, 0))]);
    assert_eq!(ballot.state(at(525)), BallotState::Contended, "the reply may bring the vote");
    ballot.on_reply(1, NodeReply::Vote(7), at(526));
    assert_eq!(won(&ballot, 526), Some(7));
}

#[test]
fn g1_a_push_from_before_a_loss_of_data_is_no_vote() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_vote_pushed(0, 90, at(1));
    ballot.on_reply(0, NodeReply::OutOfService, at(1));
    assert_eq!(due(&mut ballot, 1_000), [(0, vote(0))]);
    ballot.on_reply(0, queued(5), at(1_001));
    ballot.on_reply(1, NodeReply::Vote(90), at(1_001));
    assert_eq!(won(&ballot, 1_001), None);
}

#[test]
fn g4_if_a_silent_node_splits_the_vote_only_the_later_try_ends() {
    for (taken, expected) in
        [(TAKEN_BY_EARLIER, BallotState::Busy), (taken_by_later(1), BallotState::Contended)]
    {
        let mut ballot = new_try();
        ballot.on_reply(0, NodeReply::Vote(7), at(1));
        ballot.on_reply(1, taken, at(1));
        assert_eq!(ballot.state(at(499)), BallotState::Contended);
        assert_eq!(ballot.state(at(500)), expected);
    }
}

#[test]
fn g5_a_try_with_enough_votes_waits_until_they_have_one_token() {
    let mut ballot = new_try();
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    ballot.on_reply(1, NodeReply::Vote(9), at(1));
    assert_eq!(due(&mut ballot, 1), [(0, NodeRequest::Raise(9))]);
    assert_eq!(ballot.state(at(900)), BallotState::Undecided);
    ballot.on_reply(0, NodeReply::Raised, at(900));
    assert_eq!(won(&ballot, 900), Some(9));
}

#[test]
fn g7_a_release_goes_to_every_node_that_may_know_the_waiter() {
    let mut ballot = new_ballot(3);
    ballot.due_requests(at(0), |node| node != 2);
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    assert_eq!(
        ballot.nodes_to_release(),
        [(0, false), (1, true)],
        "node 1 may still get the request"
    );
    ballot.on_reply(1, NodeReply::Failed, at(1));
    ballot.due_requests(at(30), |node| node != 2);
    ballot.on_reply(1, queued(8), at(31));
    assert_eq!(ballot.nodes_to_release(), [(0, false), (1, true)], "also after a later reply");
}

#[test]
fn g7_the_release_of_a_try_can_reach_a_majority_without_one_of_its_voters() {
    let mut ballot = new_try();
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    ballot.on_reply(2, NodeReply::Vote(7), at(1));
    ballot.on_reply(1, TAKEN_BY_EARLIER, at(2));
    assert_eq!(won(&ballot, 2), Some(7));
    assert_eq!(ballot.nodes_to_release(), [(0, false), (1, false), (2, false)]);
}

/// Returns a lease that nodes 0 and 2 renewed for 30 s. Node 2 has pushed its vote, and still owes
/// a reply.
fn renewed_before_a_reply() -> Ballot {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(7), at(1));
    ballot.on_reply(1, NodeReply::Failed, at(1));
    ballot.on_reply(2, queued(7), at(1));
    ballot.poll_node_now(2, at(1));
    assert_eq!(due(&mut ballot, 1), [(2, request(Poll, Rank::Ticket, 0))]);
    ballot.on_vote_pushed(2, 7, at(1));
    ballot.on_renewal(0, true, at(2), TTL * 10, at(3));
    assert_eq!(ballot.on_renewal(2, true, at(2), TTL * 10, at(3)), Some(deadline(at(2), TTL * 10)));
    ballot
}

#[test]
fn g2_no_late_reply_or_push_shortens_a_renewed_vote() {
    for reply in [NodeReply::Vote(7), queued(7)] {
        let mut ballot = renewed_before_a_reply();
        ballot.on_reply(2, reply, at(4));
        ballot.on_vote_pushed(2, 7, at(5));
        assert_eq!(ballot.state(at(5)), BallotState::Won(7, deadline(at(2), TTL * 10)));
    }
}

#[test]
fn g1_a_lease_never_gives_back_a_vote_that_its_deadline_may_rely_on() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    (0..3).for_each(|node| ballot.on_reply(node, NodeReply::Vote(7), at(1)));
    (0..2).for_each(|node| _ = ballot.on_renewal(node, true, at(2), TTL * 10, at(3)));
    // Node 2 may have renewed its vote too, and the reply may still arrive.
    assert_eq!(due(&mut ballot, 4_000), [(2, lease_vote(7))]);
}

#[test]
fn g2_the_renewal_of_a_vote_that_was_given_back_does_not_count_for_the_next_vote() {
    let mut ballot = new_ballot(3);
    due(&mut ballot, 0);
    ballot.on_reply(0, NodeReply::Vote(9), at(1));
    ballot.poll_node_now(0, at(2));
    assert_eq!(due(&mut ballot, 2), [(0, vote(10))]);
    ballot.on_reply(1, NodeReply::Vote(7), at(3));
    ballot.on_reply(2, NodeReply::Vote(7), at(3));
    ballot.on_reply(0, NodeReply::Vote(10), at(5));
    assert_eq!(ballot.on_renewal(0, true, at(4), TTL * 10, at(6)), None);
    assert!(ballot.on_renewal(0, true, at(7), TTL * 10, at(8)).is_some());
}

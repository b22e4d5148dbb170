//! One attempt to get the votes of a majority.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::QuorumInner;
use super::backlog::Cleanup;
use super::callers::Unanswered;
use super::replies::{Replies, Wait};
use super::voter::{Vote, VoteState, Voter};
use crate::backend::redis::script::quorum::UNDO;
use crate::error::Result;
use crate::protocol::messages::{AcquireMode, AcquireReply, LockRequest, Queued, Renewal};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::Validity;
use crate::runtime::clock::{Instant, sleep};
use crate::token::Token;

/// The time that an undecided round waits for a slow minority. It grows with each round of a
/// `try_acquire`.
const GRACE: Duration = Duration::from_millis(20);
/// The maximum number of rounds in which `try_acquire` resolves a split vote.
const MAX_ROUNDS: u32 = 5;
const MIN_BACKOFF: Duration = Duration::from_millis(10);
/// The limits for the random part of a backoff.
const MIN_BACKOFF_RANGE: Duration = Duration::from_millis(50);
const MAX_BACKOFF_RANGE: Duration = Duration::from_millis(500);
/// The time after its last attempt for which a waiter counts as alive, as in `script/lua/quorum/vote.lua`.
const WAITER_TTL: Duration = Duration::from_secs(1);

struct Attempt<'a> {
    quorum: &'a QuorumInner,
    waiter: &'a Arc<LockRequest>,
    unanswered: Unanswered,
    wait: Wait,
    /// The number of the last round, and its replies.
    round: u64,
    votes: Replies<Vote>,
}

impl QuorumInner {
    pub(super) async fn acquire(
        &self,
        waiter: &Arc<LockRequest>,
        mode: AcquireMode,
    ) -> Result<AcquireReply> {
        let (start, is_try) = (Instant::now(), mode == AcquireMode::Try);
        let waits_until = if is_try { start } else { start.plus(WAITER_TTL) };
        let mut attempt = Attempt {
            quorum: self,
            waiter,
            unanswered: self.callers.update(waiter, waits_until),
            wait: self.wait(waiter.ttl, GRACE),
            round: 0,
            votes: Replies(Vec::new()),
        };
        let reply = attempt.run(mode).await;
        match &reply {
            Ok(AcquireReply::Granted(..)) => _ = self.callers.update(waiter, start),
            Ok(AcquireReply::Busy) if !is_try => {
                let remaining = Some(attempt.backoff(start.until(Instant::now())));
                attempt.undo(false).await;
                // The first waiter of a queue polls again after `remaining`.
                let queued = Queued { remaining, first: true, foreign: false };
                return Ok(AcquireReply::Queued(queued));
            }
            Err(error) if error.is_transient() => attempt.undo(false).await,
            // After all other replies, the caller may drop its owner id without a release.
            _ => {
                attempt.undo(true).await;
                self.callers.remove(waiter);
            }
        }
        reply
    }
}

impl Attempt<'_> {
    async fn run(&mut self, mode: AcquireMode) -> Result<AcquireReply> {
        let quorum = self.quorum;
        self.run_round(mode).await;
        if !self.votes.has_majority() && self.votes.reachable() == quorum.voters.len() {
            quorum.count_waits_from_restarts().await;
            self.run_round(mode).await;
        }
        if mode == AcquireMode::Try {
            self.resolve_split_vote().await;
        }
        self.ask_slow_servers(mode).await;
        if let Some(token) = winning_token(&self.votes) {
            self.store_on_majority(token).await?;
            Ok(AcquireReply::Granted(token, Validity::FullTtl))
        } else if self.votes.values().any(|vote| *vote == Vote::Gone) {
            Ok(AcquireReply::Gone)
        } else if self.votes.has_majority() {
            Ok(AcquireReply::Busy)
        } else {
            Err(quorum.no_majority_error(&self.votes))
        }
    }

    /// Asks all servers for their votes. Only the replies of the last round count.
    async fn run_round(&mut self, mode: AcquireMode) {
        let Attempt { quorum, waiter, .. } = *self;
        let first = quorum.callers.first_waiter(&waiter.name);
        let mode = match mode {
            AcquireMode::Try => "try",
            _ if first.is_some_and(|first| first != waiter.owner) => "behind",
            AcquireMode::Enqueue => "first",
            AcquireMode::Poll => "again",
        };
        let round = quorum.next_round.fetch_add(1, Ordering::Relaxed);
        let vote = |voter: Arc<Voter>| {
            let (waiter, unanswered) = (waiter.clone(), self.unanswered.clone());
            unanswered.add(voter.index);
            async move {
                voter.vote(&waiter, round, mode).await.inspect(|_| unanswered.remove(voter.index))
            }
        };
        self.votes = quorum.ask_all(self.wait, vote, |votes| winning_token(votes).is_some()).await;
        self.round = round;
    }

    /// Repeats the round of a `try_acquire` while no caller has a majority. The caller with the
    /// lowest owner id keeps its votes and the others back off, so that one of them wins a free
    /// lock.
    async fn resolve_split_vote(&mut self) {
        let own_value = format!("fl1:{}", self.waiter.owner).into_bytes();
        let (start, deadline) = (Instant::now(), self.wait.deadline);
        for _ in 1..MAX_ROUNDS {
            let now = Instant::now();
            if !is_split(&self.votes) || start.until(now) * 2 > now.until(deadline) {
                return;
            }
            let is_lower = |vote: &Vote| vote.holder().is_some_and(|other| *other < *own_value);
            if self.votes.values().any(is_lower) {
                self.undo(false).await;
                sleep(self.wait.grace).await;
            }
            sleep(OwnerId::random().jitter(MIN_BACKOFF)).await;
            self.wait.grace += GRACE / 2;
            self.run_round(AcquireMode::Try).await;
        }
    }

    /// Repeats a split round with enough time for the slow servers, if an old vote is in the way.
    /// A rival would have given that vote back by now, so it may be left over from an ended lease.
    async fn ask_slow_servers(&mut self, mode: AcquireMode) {
        let voters = self.quorum.voters.iter().filter(|voter| self.votes.0[voter.index].is_none());
        let latency_ms = voters.map(|voter| voter.latency_ms.load(Ordering::Relaxed)).max();
        let grace = Duration::from_millis(latency_ms.unwrap_or(0) * 2)
            .min(self.oldest_vote() / 2)
            .min(self.quorum.voter_grace(self.waiter.ttl));
        let has_time = grace * 2 < Instant::now().until(self.wait.deadline);
        let has_vote = self.votes.values().any(|vote| matches!(vote, Vote::Granted(_)));
        if grace > self.wait.grace && has_time && has_vote && is_split(&self.votes) {
            self.wait.grace = grace;
            self.run_round(mode).await;
        }
    }

    /// Returns the age of the oldest vote that another caller has got.
    fn oldest_vote(&self) -> Duration {
        let age =
            |vote: &Vote| if let Vote::Refused { age, .. } = vote { Some(*age) } else { None };
        self.votes.values().filter_map(age).max().unwrap_or_default()
    }

    /// Makes sure that a majority knows the token, so that the next lease gets a higher one.
    async fn store_on_majority(&self, token: Token) -> Result<()> {
        if self.votes.is_majority(|vote| *vote == Vote::Granted(token)) {
            return Ok(());
        }
        let raise = |voter: Arc<Voter>| {
            let renewal = [Renewal::new(self.waiter.clone(), token)];
            async move { voter.renew(&renewal, "store").await.remove(0) }
        };
        let is_stored =
            |states: &Replies<VoteState>| states.is_majority(|state| *state == VoteState::Kept);
        let wait = self.quorum.wait(self.waiter.ttl, self.quorum.voter_grace(self.waiter.ttl));
        let states = self.quorum.ask_all(wait, raise, is_stored).await;
        if is_stored(&states) { Ok(()) } else { Err(self.quorum.no_majority_error(&states)) }
    }

    /// Returns a random delay. It grows with slow rounds, which collide more often, and with the age
    /// of the lease. It doesn't grow with the caller's own wait, because that would favor newcomers.
    fn backoff(&self, round_time: Duration) -> Duration {
        let age = self.oldest_vote();
        let range = (MIN_BACKOFF_RANGE + round_time * 2 + age / 4).min(MAX_BACKOFF_RANGE);
        MIN_BACKOFF + OwnerId::random().jitter(range.min(self.waiter.ttl / 4))
    }

    /// Gives back all votes that the last round may have got. It waits a moment for the replies,
    /// because the program may exit next.
    async fn undo(&self, is_leaving: bool) {
        let undo = |voter: Arc<Voter>| {
            let tombstone = is_leaving && self.unanswered.needs_tombstone(voter.index);
            let is_refused = match &self.votes.0[voter.index] {
                Some(Ok(vote)) => vote.holder().is_some(),
                Some(Err(error)) => error.is_recovering(),
                None => false,
            };
            let call = voter.owner_call(&UNDO, self.waiter).arg(self.round).arg(tombstone);
            let cleanup = Cleanup { owner: self.waiter.owner, round: self.round, call };
            async move { if is_refused && !tombstone { Ok(()) } else { voter.clean_up(cleanup).await } }
        };
        let wait = Wait { deadline: Instant::now().plus(GRACE), grace: GRACE };
        self.quorum.ask_all(wait, undo, |_| false).await;
    }
}

/// Returns the highest token among the votes, if they are a majority.
///
/// A majority knows the token of each earlier lease. So one of the voters has chosen a higher token.
fn winning_token(votes: &Replies<Vote>) -> Option<Token> {
    let token = |vote: &Vote| if let Vote::Granted(token) = vote { Some(*token) } else { None };
    let has_won = votes.is_majority(|vote| token(vote).is_some());
    votes.values().filter_map(token).max().filter(|_| has_won)
}

/// Returns true if a majority has replied, but no caller is known to hold or await the lock.
fn is_split(votes: &Replies<Vote>) -> bool {
    // Granted votes all have no other holder, so a won round is final too.
    let is_final = |vote: &Vote| {
        *vote == Vote::Gone || votes.is_majority(|other| other.holder() == vote.holder())
    };
    votes.has_majority() && !votes.values().any(is_final)
}

//! One waiter or lease on all nodes: its votes, and the next requests. No I/O and no clock.
//!
//! A vote counts only while the node can't give it away without a new request. Such a request
//! carries a floor above the token of the vote. A late copy of an older request has a lower floor.
//! So it can't give away a vote that counts.

use std::time::Duration;

use crate::protocol::timing::{PollSchedule, claim_window, deadline};
use crate::runtime::clock::Instant;

/// The shortest and the longest pause between two requests while a foreign client has the vote.
/// Only the first waiter in line asks this often.
const FOREIGN_POLL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));
/// The pause after an error. Each further error doubles it, up to a look period.
const FIRST_BACKOFF: Duration = Duration::from_millis(20);
/// The minimum time that a try waits for later waiters to give way.
const GIVING_WAY: Duration = Duration::from_millis(50);

/// A request to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ask {
    /// Asks for the node's vote, which counts only with a token from `floor` on. `is_known` means
    /// that this waiter is in the node's queue.
    Vote { is_known: bool, floor: u64 },
    /// Asks the node to raise the token of its vote to this one.
    Raise(u64),
    /// Asks the node to forget this waiter until the next request. A vote with a token from
    /// `floor` on is a later one, and stays.
    Forget { floor: u64 },
}

/// The answer of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Vote(u64),
    Queued(Queued),
    /// This waiter has no place in the node's queue.
    Gone,
    /// The node gives no votes for now.
    Out,
    /// The node raised the token of its vote.
    Raised,
    /// The node no longer votes for this waiter, or has forgotten it.
    Lost,
    /// The node did not answer, or it answered with an error.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Queued {
    /// The rest of the holder's time, or `None` if it has no limit.
    pub(super) remaining: Option<Duration>,
    /// The smallest token that a later vote can have.
    pub(super) floor: u64,
    pub(super) is_first: bool,
    pub(super) is_foreign: bool,
    /// An earlier waiter has the vote or waits for it.
    pub(super) is_late: bool,
}

/// The state of a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The place holds the lock, with this token and until this instant.
    Won(u64, Instant),
    /// A majority knows the waiter.
    Queued,
    /// The try failed.
    Busy,
    /// Too few nodes have answered so far.
    Open,
    /// Too many nodes are silent for a majority.
    Alone,
}

#[derive(Clone, Copy, Debug)]
struct Vote {
    token: u64,
    until: Instant,
}

/// The place on one node.
struct Seat {
    vote: Option<Vote>,
    /// Votes with a smaller token don't count.
    floor: u64,
    /// The last "queued" answer, with the send time of its request.
    queued: Option<(Instant, Queued)>,
    /// The highest token that the node has pushed.
    pushed: u64,
    asked: Option<(Ask, Instant)>,
    /// The time of the next request.
    next: Instant,
    /// No request is sent before this time, because the node failed or did not answer.
    rests_until: Instant,
    backoff: Duration,
    foreign_poll: Duration,
    /// The time of the last answer from the node while it was giving votes.
    answered: Option<Instant>,
    /// The node may know this waiter.
    was_asked: bool,
    /// A request that can queue this waiter has no answer, and may still arrive.
    may_arrive: bool,
}

pub(super) struct Place {
    seats: Vec<Seat>,
    ttl: Duration,
    jitter: Duration,
    began: Instant,
    is_try: bool,
    /// The token of the lease.
    lease: Option<u64>,
}

impl Place {
    pub(super) fn new(
        nodes: usize,
        ttl: Duration,
        jitter: Duration,
        is_try: bool,
        now: Instant,
    ) -> Self {
        let seat = || Seat {
            vote: None,
            floor: 0,
            queued: None,
            pushed: 0,
            asked: None,
            next: now,
            rests_until: now,
            backoff: FIRST_BACKOFF,
            foreign_poll: FOREIGN_POLL.0,
            answered: None,
            was_asked: false,
            may_arrive: false,
        };
        let seats = (0..nodes).map(|_| seat()).collect();
        Place { seats, ttl, jitter, began: now, is_try, lease: None }
    }

    fn majority(&self) -> usize {
        self.seats.len() / 2 + 1
    }

    fn period(&self) -> Duration {
        PollSchedule::FAST.poll_interval(self.ttl)
    }

    /// Returns the requests that are due now. Each node that `may_ask` accepts gets one at a time.
    pub(super) fn due(
        &mut self,
        now: Instant,
        mut may_ask: impl FnMut(usize) -> bool,
    ) -> Vec<(usize, Ask)> {
        let (lease, period) = (self.lease, self.period());
        let is_alone = lease.is_none() && self.is_alone(now);
        let highest = self.raise(now);
        let mut asks = Vec::new();
        for (node, seat) in self.seats.iter_mut().enumerate() {
            if seat.asked.is_some() || now < seat.rests_until {
                continue;
            }
            let vote = seat.vote_at(now);
            let raise = highest.filter(|token| vote.is_some_and(|vote| vote.token < *token));
            let is_kept = vote.is_some() && lease.is_some();
            if raise.is_none() && (is_kept || now < seat.next) {
                continue;
            }
            if !may_ask(node) {
                seat.next = now.plus(period);
                continue;
            }
            let ask = match raise {
                Some(token) => Ask::Raise(token),
                None if is_alone && (seat.vote.is_some() || seat.queued.is_some()) => {
                    seat.ask_to_forget()
                }
                None => seat.ask_for_vote(lease),
            };
            seat.asked = Some((ask, now));
            seat.next = now.plus(period);
            asks.push((node, ask));
        }
        asks
    }

    /// Returns the next time at which [`due`](Place::due) may have a request, or the standing may
    /// change.
    pub(super) fn alarm(&self, now: Instant) -> Instant {
        let mut alarm = Instant::NEVER;
        for seat in self.seats.iter().filter(|seat| seat.asked.is_none()) {
            let next = match seat.vote_at(now) {
                Some(vote) if self.lease.is_some() => vote.until,
                _ => seat.next,
            };
            alarm = alarm.min(next.max(seat.rests_until));
        }
        if self.is_try && self.lease.is_none() {
            alarm = alarm.min(self.patient_until());
        }
        alarm.max(now.plus(Duration::from_micros(100)))
    }

    /// Returns true if all nodes vote for this lease. Then there is nothing to ask until a vote
    /// ends.
    pub(super) fn is_complete(&self, now: Instant) -> bool {
        self.lease.is_some()
            && self.seats.iter().all(|seat| seat.asked.is_none() && seat.vote_at(now).is_some())
    }

    /// Processes the answer to the last request.
    pub(super) fn answered(&mut self, node: usize, answer: Answer, now: Instant) {
        let (period, jitter, ttl) = (self.period(), self.jitter, self.ttl);
        let seat = &mut self.seats[node];
        let Some((ask, sent)) = seat.asked.take() else { return };
        if !matches!(answer, Answer::Nothing | Answer::Out) {
            seat.answered = Some(now);
            seat.backoff = FIRST_BACKOFF;
        }
        match answer {
            Answer::Vote(token) => {
                seat.may_arrive = false;
                seat.queued = None;
                seat.count_vote(token, deadline(sent, ttl));
            }
            Answer::Queued(queued) => {
                seat.may_arrive = false;
                seat.queued = Some((sent, queued));
                // A vote that the node pushed in the meantime counts, unless this answer is newer.
                seat.vote = seat.vote.filter(|vote| vote.token >= queued.floor);
                seat.next = now.plus(seat.pause(queued, period, jitter));
                seat.claim(ttl, now);
            }
            Answer::Gone => {
                seat.queued = None;
                seat.next = now;
                seat.rests_until = now.plus(seat.back_off(period));
            }
            Answer::Raised => {
                if let (Some(vote), Ask::Raise(token)) = (&mut seat.vote, ask) {
                    vote.token = vote.token.max(token);
                    vote.until = vote.until.max(deadline(sent, ttl));
                }
            }
            Answer::Lost => {
                seat.give_up_vote();
                seat.queued = None;
                seat.next = if matches!(ask, Ask::Forget { .. }) { now.plus(period) } else { now };
            }
            Answer::Out => {
                seat.vote = None;
                seat.queued = None;
                seat.next = now.plus(period);
            }
            Answer::Nothing => {
                seat.may_arrive |= matches!(ask, Ask::Vote { .. });
                if self.lease.is_none() && matches!(ask, Ask::Raise(_)) {
                    // Only a new vote tells which token the node has.
                    seat.give_up_vote();
                }
                seat.next = now;
                seat.rests_until = now.plus(seat.back_off(period));
            }
        }
        self.judge(now);
    }

    /// Processes a vote that the node pushed.
    pub(super) fn pushed(&mut self, node: usize, token: u64, now: Instant) {
        let ttl = self.ttl;
        let seat = &mut self.seats[node];
        seat.pushed = seat.pushed.max(token);
        seat.claim(ttl, now);
        self.judge(now);
    }

    /// Makes the next request due, because an earlier waiter may wait at this node. A lease
    /// keeps its votes.
    pub(super) fn changed(&mut self, node: usize, now: Instant) {
        self.seats[node].next = now;
    }

    /// Removes a vote that was taken away by force. A lease doesn't ask for the vote again, because
    /// otherwise it would never end.
    pub(super) fn revoked(&mut self, node: usize, now: Instant) {
        let seat = &mut self.seats[node];
        seat.vote = None;
        seat.next = if self.lease.is_some() { Instant::NEVER } else { now };
    }

    /// Records that the vote of a lease was renewed or lost. Returns the time until which the lease
    /// lasts, or `None` if the renewed vote doesn't count.
    pub(super) fn renewed(
        &mut self,
        node: usize,
        is_ours: bool,
        sent: Instant,
        ttl: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let lease = self.lease?;
        let seat = &mut self.seats[node];
        // An older request can still take a vote below the floor. The renewal may have found
        // that vote, unless it was sent after the node's reply.
        let may_be_old = seat.answered > Some(sent) && lease < seat.floor;
        // A renewal never adds a vote, because a snapshot may have brought that vote back.
        if is_ours && (may_be_old || seat.vote.is_none()) {
            seat.next = now;
            return None;
        }
        if is_ours {
            seat.count_vote(lease, deadline(sent, ttl));
        } else {
            seat.vote = None;
            seat.next = now;
        }
        self.until(lease)
    }

    /// Returns true if a lease has lost so many votes that another waiter may get a majority.
    pub(super) fn is_lost(&self, now: Instant) -> bool {
        self.lease.is_some() && self.votes(now).count() < self.majority()
    }

    pub(super) fn standing(&self, now: Instant) -> Standing {
        if let Some(token) = self.lease {
            return Standing::Won(token, self.until(token).unwrap_or_default());
        }
        let answers = self.seats.iter().filter(|seat| seat.answered.is_some()).count();
        if self.is_try {
            // One node may not know yet that the lock is free.
            let is_late = |seat: &&Seat| seat.queued.is_some_and(|(_, queued)| queued.is_late);
            let late = self.seats.iter().filter(is_late).count();
            if self.seats.len() - late < self.majority() || now >= self.patient_until() {
                return Standing::Busy;
            }
            return Standing::Open;
        }
        match answers >= self.majority() {
            _ if self.is_alone(now) => Standing::Alone,
            true => Standing::Queued,
            false => Standing::Open,
        }
    }

    /// Returns the time until which a try waits for later waiters to give way. After a majority
    /// has queued the try, it waits for one more round trip.
    fn patient_until(&self) -> Instant {
        let queued = self.seats.iter().filter(|seat| seat.queued.is_some());
        let mut answers: Vec<_> = queued.filter_map(|seat| seat.answered).collect();
        answers.sort_unstable();
        answers.get(self.majority() - 1).map_or(Instant::NEVER, |answered| {
            answered.plus(self.began.until(*answered).max(GIVING_WAY))
        })
    }

    /// Returns the nodes that may know this waiter, each with true if a request may still arrive
    /// there.
    pub(super) fn traces(&self) -> Vec<(usize, bool)> {
        let trace = |(node, seat): (usize, &Seat)| {
            let is_under_way = matches!(seat.asked, Some((Ask::Vote { .. }, _)));
            seat.was_asked.then_some((node, seat.may_arrive || is_under_way))
        };
        self.seats.iter().enumerate().filter_map(trace).collect()
    }

    /// Returns the nodes that haven't answered for two look periods.
    pub(super) fn silent(&self, now: Instant) -> Vec<usize> {
        let patience = self.period() * 2;
        let is_silent = |seat: &Seat| seat.answered.unwrap_or(self.began).plus(patience) <= now;
        (0..self.seats.len()).filter(|&node| is_silent(&self.seats[node])).collect()
    }

    fn is_alone(&self, now: Instant) -> bool {
        self.seats.len() - self.silent(now).len() < self.majority()
    }

    fn votes(&self, now: Instant) -> impl Iterator<Item = Vote> {
        self.seats.iter().filter_map(move |seat| seat.vote_at(now))
    }

    /// Creates the lease if the votes allow it.
    ///
    /// The token must be above the tokens of all earlier leases. A majority knows each of those
    /// tokens. So at least `votes + majority - nodes` of the current votes are above them. A
    /// majority must also know the new token. A vote that is being raised doesn't count, because the
    /// node may already have the higher token. `inspect` would show that one.
    fn judge(&mut self, now: Instant) {
        let is_raised = |seat: &&Seat| matches!(seat.asked, Some((Ask::Raise(_), _)));
        let settled = self.seats.iter().filter(|seat| !is_raised(seat));
        let (tokens, majority) = (highest_first(settled, now), self.majority());
        if self.lease.is_none() && tokens.len() >= majority {
            let above_all = tokens[tokens.len() + majority - self.seats.len() - 1];
            if above_all == tokens[majority - 1] {
                self.lease = Some(above_all);
            }
        }
    }

    /// Returns the token to which lower votes must be raised. This is necessary if the votes of a
    /// majority have different tokens.
    fn raise(&self, now: Instant) -> Option<u64> {
        let tokens = highest_first(self.seats.iter(), now);
        (self.lease.is_none() && tokens.len() >= self.majority()).then(|| tokens[0])
    }

    /// Returns the time until which a majority votes for a lease with this token.
    fn until(&self, token: u64) -> Option<Instant> {
        let votes = self.seats.iter().filter_map(|seat| seat.vote);
        let mut ends: Vec<_> =
            votes.filter(|vote| vote.token >= token).map(|vote| vote.until).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        ends.get(self.majority() - 1).copied()
    }
}

/// Returns the tokens of the votes, highest first.
fn highest_first<'a>(seats: impl Iterator<Item = &'a Seat>, now: Instant) -> Vec<u64> {
    let votes = seats.filter_map(|seat| seat.vote_at(now));
    let mut tokens: Vec<_> = votes.map(|vote| vote.token).collect();
    tokens.sort_unstable_by(|a, b| b.cmp(a));
    tokens
}

impl Seat {
    fn vote_at(&self, now: Instant) -> Option<Vote> {
        self.vote.filter(|vote| now < vote.until)
    }

    /// Counts a vote. Replies and pushes come in any order, so its token and its end only rise.
    fn count_vote(&mut self, token: u64, until: Instant) {
        let vote = self.vote.get_or_insert(Vote { token, until });
        vote.token = vote.token.max(token);
        vote.until = vote.until.max(until);
    }

    /// Gives up the vote. From now on, only a vote with a higher token counts at this node.
    fn give_up_vote(&mut self) {
        if let Some(vote) = self.vote.take() {
            self.floor = vote.token + 1;
        }
    }

    fn ask_for_vote(&mut self, lease: Option<u64>) -> Ask {
        if lease.is_some() {
            // A lease never gives a vote back, because its deadline may rely on that vote.
            self.vote = None;
        }
        self.give_up_vote();
        self.was_asked = true;
        self.floor = self.floor.max(lease.unwrap_or_default());
        Ask::Vote { is_known: self.queued.is_some(), floor: self.floor }
    }

    fn ask_to_forget(&mut self) -> Ask {
        // From now on, another waiter may get this vote.
        self.give_up_vote();
        if let Some((_, queued)) = self.queued.take() {
            self.floor = self.floor.max(queued.floor);
        }
        Ask::Forget { floor: self.floor }
    }

    /// Counts a pushed vote. The push came after a "queued" answer, so the vote's time runs from
    /// that request.
    fn claim(&mut self, ttl: Duration, now: Instant) {
        let Some((sent, queued)) = self.queued else { return };
        if self.pushed < queued.floor.max(self.floor) {
            return;
        }
        let window = claim_window(ttl);
        let until = deadline(sent, window);
        if now.until(until) < window / 3 {
            self.next = now;
            return;
        }
        self.queued = None;
        self.count_vote(self.pushed, until);
    }

    fn pause(&mut self, queued: Queued, period: Duration, jitter: Duration) -> Duration {
        if queued.is_first && queued.is_foreign {
            let poll = self.foreign_poll;
            self.foreign_poll = (poll * 2).min(FOREIGN_POLL.1);
            return poll.min(period);
        }
        match queued.remaining {
            Some(left) if queued.is_first && left < period => left + Duration::from_millis(1),
            _ => period + jitter,
        }
    }

    fn back_off(&mut self, period: Duration) -> Duration {
        let pause = self.backoff;
        self.backoff = (pause * 2).min(period.max(FIRST_BACKOFF));
        pause
    }
}

#[cfg(test)]
mod tests;

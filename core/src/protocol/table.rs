//! The steps of a lock on a plain data structure.
//!
//! The backends without a server use them, and tests compare the Redis scripts with them.

use std::collections::VecDeque;
use std::time::Duration;

use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};
use crate::name::Name;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, NO_LIMIT, Queued, ReleaseReply, RenewReply, shown_limit,
};
use crate::protocol::owner::{ClientId, OwnerId};
use crate::protocol::timing::{PollSchedule, Validity, claim_window};
use crate::runtime::caller::OwnerMetadata;
use crate::runtime::clock::Instant;
use crate::token::Token;

/// The state of one name while it has a holder or a waiter.
#[derive(Default)]
pub(crate) struct LockRecord {
    /// The leases, oldest first.
    pub(crate) holders: Vec<Holder>,
    pub(crate) queue: VecDeque<QueueEntry>,
}

/// The owner of a lease or of a place in the queue.
#[derive(Clone)]
pub(crate) struct Owner {
    pub(crate) id: OwnerId,
    pub(crate) client: ClientId,
    /// Zero once the lease was released and its name rests.
    pub(crate) ttl: Duration,
    pub(crate) limit: u32,
    pub(crate) metadata: OwnerMetadata,
}

pub(crate) struct Holder {
    pub(crate) owner: Owner,
    pub(crate) token: Token,
    pub(crate) since: Instant,
    pub(crate) until: Instant,
}

pub(crate) struct QueueEntry {
    pub(crate) owner: Owner,
    pub(crate) since: Instant,
    pub(crate) alive_until: Instant,
}

/// The clock, tokens and clients that a step needs.
pub(crate) trait TableEnv {
    fn now(&self) -> Instant;
    /// Returns a token above all earlier ones.
    fn next_token(&mut self) -> Token;
    /// Returns the smallest token that a later grant can have.
    fn min_token(&self) -> u64;
    /// Returns false if the client's process has ended. Its leases and places then end at once.
    fn is_alive(&mut self, client: ClientId) -> bool;
    fn granted(&mut self, to: &Owner, token: Token);
    fn revoked(&mut self, from: &Owner);
}

impl Owner {
    pub(crate) fn new(waiter: &LockRequest, client: ClientId) -> Self {
        Owner {
            id: waiter.owner,
            client,
            ttl: waiter.ttl,
            limit: waiter.limit,
            metadata: waiter.metadata.clone(),
        }
    }
}

impl Holder {
    pub(crate) fn rests(&self) -> bool {
        self.owner.ttl.is_zero()
    }

    /// Returns true if the lease still counts. A name keeps resting even if the client has left.
    fn lasts(&self, around: &mut impl TableEnv) -> bool {
        around.now() < self.until && (self.rests() || around.is_alive(self.owner.client))
    }
}

impl LockRecord {
    /// Returns true if the name has neither a holder nor a waiter.
    pub(crate) fn is_empty(&self) -> bool {
        self.holders.is_empty() && self.queue.is_empty()
    }

    pub(crate) fn acquire(
        &mut self,
        me: Owner,
        mode: AcquireMode,
        around: &mut impl TableEnv,
    ) -> AcquireReply {
        let now = around.now();
        let alive_until = now.plus(PollSchedule::FAST.waiter_ttl(me.ttl));
        self.expire(around);
        if let Some(holder) = self.holders.iter_mut().find(|h| h.owner.id == me.id) {
            if holder.rests() {
                return AcquireReply::Gone;
            }
            holder.until = holder.until.max(now.plus(me.ttl));
            return AcquireReply::Granted(holder.token, Validity::FullTtl);
        }
        match self.queue.iter_mut().find(|c| c.owner.id == me.id) {
            Some(waiter) => waiter.alive_until = alive_until,
            None if mode == AcquireMode::Poll => return AcquireReply::Gone,
            None => {}
        }
        // Waiters in the queue go first, even if a newcomer would find room.
        if let Some(token) = self.let_in(Some(me.id), around) {
            return AcquireReply::Granted(token, Validity::FullTtl);
        }
        if self.queue.is_empty() && self.has_room(me.limit) {
            let token = self.grant(me.clone(), me.ttl, around);
            return AcquireReply::Granted(token, Validity::FullTtl);
        }
        if mode == AcquireMode::Try {
            return AcquireReply::Busy;
        }
        let remaining = self.room_at(me.limit).map(|at| now.until(at));
        let rank = match self.queue.iter().position(|c| c.owner.id == me.id) {
            Some(rank) => rank,
            None => {
                self.queue.push_back(QueueEntry { owner: me, since: now, alive_until });
                self.queue.len() - 1
            }
        };
        let min_token = around.min_token();
        AcquireReply::Queued(Queued { remaining, min_token, first: rank == 0, foreign: false })
    }

    /// Ends a lease or a waiter. After a lease, the name rests for `rest`.
    ///
    /// No answer gets lost here, so no caller repeats a release to learn its result.
    pub(crate) fn release(
        &mut self,
        owner: OwnerId,
        token: Option<Token>,
        rest: Duration,
        around: &mut impl TableEnv,
    ) -> ReleaseReply {
        self.queue.retain(|c| c.owner.id != owner);
        let now = around.now();
        let held = self.holders.iter_mut().find(|h| h.owner.id == owner && !h.rests());
        let mut verdict = ReleaseReply::Lost;
        if let Some(held) = held {
            let is_ours = now < held.until && token.is_none_or(|token| token == held.token);
            if is_ours {
                verdict = ReleaseReply::Released;
            }
            held.owner.ttl = Duration::ZERO;
            held.until = if is_ours { now.plus(rest) } else { now };
        }
        self.expire(around);
        self.let_in(None, around);
        verdict
    }

    pub(crate) fn renew(
        &mut self,
        owner: OwnerId,
        ttl: Duration,
        around: &impl TableEnv,
    ) -> RenewReply {
        let now = around.now();
        let is_ours = |h: &&mut Holder| h.owner.id == owner && !h.rests() && now < h.until;
        match self.holders.iter_mut().find(is_ours) {
            Some(holder) => {
                holder.until = holder.until.max(now.plus(ttl));
                RenewReply::Renewed(Validity::FullTtl)
            }
            None => RenewReply::Lost,
        }
    }

    /// Ends all leases. Returns false if there were none.
    pub(crate) fn force_release(&mut self, around: &mut impl TableEnv) -> bool {
        self.expire(around);
        let former = std::mem::take(&mut self.holders);
        for holder in &former {
            around.revoked(&holder.owner);
        }
        self.let_in(None, around);
        !former.is_empty()
    }

    pub(crate) fn info(&self, name: &Name, around: &mut impl TableEnv) -> LockInfo {
        let now = around.now();
        let mut holders = Vec::new();
        for holder in &self.holders {
            if holder.lasts(around) {
                holders.push(HolderInfo {
                    state: if holder.rests() { LockState::Cooldown } else { LockState::Held },
                    owner: holder.owner.id.to_string(),
                    token: Some(holder.token),
                    held: Some(holder.since.until(now)),
                    ttl_left: Some(now.until(holder.until)),
                    limit: shown_limit(holder.owner.limit),
                    metadata: Some(holder.owner.metadata.to_string()),
                    ..HolderInfo::default()
                });
            }
        }
        let mut queue = Vec::new();
        for waiter in &self.queue {
            if waiter.alive_until > now && around.is_alive(waiter.owner.client) {
                queue.push(WaiterInfo {
                    owner: waiter.owner.id.to_string(),
                    waiting: waiter.since.until(now),
                    metadata: Some(waiter.owner.metadata.to_string()),
                    ..WaiterInfo::default()
                });
            }
        }
        LockInfo::new(name.as_str(), holders, queue)
    }

    fn expire(&mut self, around: &mut impl TableEnv) {
        self.holders.retain(|holder| holder.lasts(around));
    }

    /// Returns the smallest limit among all current leases and a new one with this limit.
    fn least_limit(&self, limit: u32) -> usize {
        self.holders.iter().map(|h| h.owner.limit).fold(limit, u32::min) as usize
    }

    fn has_room(&self, limit: u32) -> bool {
        self.holders.len() < self.least_limit(limit)
    }

    /// Returns the instant at which there may be room for this limit, if no lease is renewed.
    fn room_at(&self, limit: u32) -> Option<Instant> {
        let mut ends: Vec<_> = self.holders.iter().map(|holder| holder.until).collect();
        ends.sort_unstable();
        ends.get(ends.len().saturating_sub(self.least_limit(limit))).copied()
    }

    /// Grants the lock to the first waiters while there is room, and drops dead ones on the way.
    ///
    /// `me` is certainly alive, because it is asking right now. The function returns its token.
    ///
    /// The others get only the claim window. So a dead waiter doesn't block the lock for its
    /// whole ttl.
    fn let_in(&mut self, me: Option<OwnerId>, around: &mut impl TableEnv) -> Option<Token> {
        let mut mine = None;
        while self.has_room(NO_LIMIT)
            && let Some(head) = self.queue.front()
        {
            let is_me = me == Some(head.owner.id);
            let is_alive =
                is_me || head.alive_until > around.now() && around.is_alive(head.owner.client);
            if is_alive && !self.has_room(head.owner.limit) {
                break;
            }
            let Some(QueueEntry { owner, .. }) = self.queue.pop_front() else { break };
            if is_me {
                let ttl = owner.ttl;
                mine = Some(self.grant(owner, ttl, around));
            } else if is_alive {
                let token = self.grant(owner.clone(), claim_window(owner.ttl), around);
                around.granted(&owner, token);
            }
        }
        mine
    }

    fn grant(&mut self, owner: Owner, period: Duration, around: &mut impl TableEnv) -> Token {
        let token = around.next_token();
        let since = around.now();
        self.holders.push(Holder { owner, token, since, until: since.plus(period) });
        token
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::testing::{granted, ms};

    /// A clock that stands still, and clients that never die.
    struct Still;

    impl TableEnv for Still {
        fn now(&self) -> Instant {
            Instant::default()
        }
        fn next_token(&mut self) -> Token {
            Token::at_least(1)
        }
        fn min_token(&self) -> u64 {
            1
        }
        fn is_alive(&mut self, _: ClientId) -> bool {
            true
        }
        fn granted(&mut self, _: &Owner, _: Token) {}
        fn revoked(&mut self, _: &Owner) {}
    }

    #[test]
    fn g1_no_late_request_shortens_a_lease() {
        let (id, client) = (OwnerId::random(), ClientId::random());
        let me = Owner { id, client, ttl: ms(100), limit: 1, metadata: "".into() };
        let mut entry = LockRecord::default();
        granted(entry.acquire(me.clone(), AcquireMode::Enqueue, &mut Still));
        entry.renew(id, ms(900), &Still);
        entry.renew(id, me.ttl, &Still);
        granted(entry.acquire(me, AcquireMode::Poll, &mut Still));
        assert_eq!(entry.holders[0].until, Still.now().plus(ms(900)));
    }
}

//! The lock operations, implemented on a plain data structure.
//!
//! The `memory:` and `file:` backends use them. Tests also use them as the reference for the Redis
//! scripts.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use self::holders::Holders;
use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};
use crate::name::Name;
use crate::protocol::instant::Instant;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, NO_LIMIT, Predecessor, Queued, ReleaseReply,
    RenewReply, reported_limit,
};
use crate::protocol::owner::{ClientId, OwnerId, OwnerMetadata};
use crate::protocol::timing::{PollSchedule, Validity, claim_window};
use crate::token::Token;

mod holders;

/// The holders and waiters of one lock.
#[derive(Default)]
pub(crate) struct LockRecord {
    pub(crate) holders: Holders,
    pub(crate) queue: VecDeque<QueueEntry>,
}

/// The owner of a lease or of a queue entry.
#[derive(Clone)]
pub(crate) struct Owner {
    pub(crate) id: OwnerId,
    pub(crate) client: ClientId,
    /// The lease's ttl. Zero marks a released lease that is in cooldown.
    pub(crate) ttl: Duration,
    pub(crate) limit: u32,
    pub(crate) metadata: OwnerMetadata,
    /// See [`LockRequest::missed_claim`].
    pub(crate) missed_claim: bool,
}

/// A lock's entry for one lease. After a release, it may remain as a `min_hold` cooldown.
pub(crate) struct Holder {
    pub(crate) owner: Owner,
    pub(crate) token: Token,
    pub(crate) since: Instant,
    pub(crate) until: Instant,
    /// True until the waiter claims the lease.
    pub(crate) is_reserved: bool,
}

/// A waiter in the queue.
pub(crate) struct QueueEntry {
    pub(crate) owner: Owner,
    pub(crate) since: Instant,
    /// The instant at which this queue entry expires unless the waiter polls again.
    pub(crate) alive_until: Instant,
}

/// The services that a backend provides to a [`LockRecord`]: a clock, new tokens, and access to
/// clients.
pub(crate) trait LockRecordContext {
    fn now(&self) -> Instant;
    /// Issues a token that is greater than every token issued before.
    fn next_token(&mut self) -> Token;
    /// Returns false if the client's process has ended. Its leases and queue entries then end at
    /// once.
    fn is_alive(&mut self, client: ClientId) -> bool;
    /// Tells a waiter to poll.
    fn on_lock_changed(&mut self, to: &Owner);
    /// Notifies a holder of a forced release.
    fn on_revoked(&mut self, from: &Owner);
}

impl Owner {
    pub(crate) fn new(waiter: &LockRequest, client: ClientId) -> Self {
        Owner {
            id: waiter.owner,
            client,
            ttl: waiter.ttl,
            limit: waiter.limit,
            metadata: waiter.metadata.clone(),
            missed_claim: waiter.missed_claim,
        }
    }
}

impl Holder {
    pub(crate) fn is_in_cooldown(&self) -> bool {
        self.owner.ttl.is_zero()
    }

    /// Returns true if the lease hasn't expired and its client is alive. A cooldown stays active
    /// even if its client has died.
    fn is_active(&self, env: &mut impl LockRecordContext) -> bool {
        env.now() < self.until && (self.is_in_cooldown() || env.is_alive(self.owner.client))
    }
}

impl LockRecord {
    /// Returns true if the name has neither a holder nor a waiter.
    pub(crate) fn is_empty(&self) -> bool {
        self.holders.is_empty() && self.queue.is_empty()
    }

    pub(crate) fn acquire(
        &mut self,
        requester: Owner,
        mode: AcquireMode,
        env: &mut impl LockRecordContext,
    ) -> AcquireReply {
        let now = env.now();
        let alive_until = now.plus(PollSchedule::FAST.waiter_ttl(requester.ttl));
        self.remove_expired(Some(requester.client), env);
        let claim = |holder: &mut Holder| {
            if holder.is_in_cooldown() {
                return (AcquireReply::Gone, false);
            }
            holder.until = holder.until.max(now.plus(requester.ttl));
            let was_reserved = std::mem::take(&mut holder.is_reserved);
            (AcquireReply::Granted(holder.token, Validity::FullTtl), was_reserved)
        };
        if let Some((reply, was_reserved)) = self.holders.change(requester.id, claim) {
            if was_reserved {
                self.extend_reservations(requester.client, now);
            }
            return reply;
        }
        match self.queue.iter_mut().find(|entry| entry.owner.id == requester.id) {
            Some(waiter) => waiter.alive_until = alive_until,
            None if mode == AcquireMode::Poll => return AcquireReply::Gone,
            None => {}
        }
        let was_quiet = self.claim_window_end(now).is_none();
        // Waiters in the queue go first, even if the limit would admit a new request.
        if let Some(token) = self.grant_to_waiters(Some(requester.id), was_quiet, env) {
            return AcquireReply::Granted(token, Validity::FullTtl);
        }
        if self.queue.is_empty() && self.has_capacity(requester.limit) {
            let token = self.grant(requester, false, env);
            return AcquireReply::Granted(token, Validity::FullTtl);
        }
        if mode == AcquireMode::Try {
            return AcquireReply::Busy;
        }
        let times = [self.earliest_grant_time(requester.limit), self.claim_window_end(now)];
        let remaining = times.into_iter().flatten().min().map(|at| now.until(at));
        let position = match self.queue.iter().position(|entry| entry.owner.id == requester.id) {
            Some(position) => position,
            None => {
                self.queue.push_back(QueueEntry { owner: requester, since: now, alive_until });
                self.queue.len() - 1
            }
        };
        AcquireReply::Queued(Queued { remaining, first: position == 0, foreign: false })
    }

    /// Releases a lease or withdraws a waiter. After a release, the lock can't be acquired until
    /// `cooldown` has passed.
    ///
    /// Releasing the same lease twice returns `Lost`, unlike on the server backends. That is
    /// harmless, because a local call always returns its result and so is never retried.
    pub(crate) fn release(
        &mut self,
        owner: OwnerId,
        token: Option<Token>,
        cooldown: Duration,
        env: &mut impl LockRecordContext,
    ) -> ReleaseReply {
        self.queue.retain(|entry| entry.owner.id != owner);
        let now = env.now();
        let mut reply = ReleaseReply::Lost;
        self.holders.change(owner, |held| {
            if held.is_in_cooldown() {
                return;
            }
            let is_valid = now < held.until && token.is_none_or(|token| token == held.token);
            if is_valid {
                reply = ReleaseReply::Released;
            }
            held.owner.ttl = Duration::ZERO;
            held.is_reserved = false;
            held.until = if is_valid { now.plus(cooldown) } else { now };
        });
        let was_quiet = self.claim_window_end(now).is_none();
        self.remove_expired(None, env);
        self.grant_to_waiters(None, was_quiet, env);
        reply
    }

    pub(crate) fn renew(
        &mut self,
        owner: OwnerId,
        ttl: Duration,
        env: &impl LockRecordContext,
    ) -> RenewReply {
        let now = env.now();
        let renew = |holder: &mut Holder| {
            if holder.is_in_cooldown() || holder.until <= now {
                return RenewReply::Lost;
            }
            holder.until = holder.until.max(now.plus(ttl));
            RenewReply::Renewed(Validity::FullTtl)
        };
        self.holders.change(owner, renew).unwrap_or(RenewReply::Lost)
    }

    /// Gives an exclusive lease to `to`. The token only changes with the owner id.
    pub(crate) fn transfer(
        &mut self,
        from: Predecessor,
        to: Owner,
        env: &mut impl LockRecordContext,
    ) -> AcquireReply {
        let now = env.now();
        let is_valid = |h: &&Holder| {
            [from.owner, to.id].contains(&h.owner.id) && !h.is_in_cooldown() && now < h.until
        };
        let owner = self.holders.iter().find(is_valid).map(|holder| holder.owner.id);
        let transfer = |holder: &mut Holder| {
            if holder.owner.id != to.id {
                (holder.token, holder.since, holder.until) = (env.next_token(), now, now);
                self.queue.iter().for_each(|entry| env.on_lock_changed(&entry.owner));
            }
            holder.until = holder.until.max(now.plus(to.ttl));
            holder.owner = to;
            AcquireReply::Granted(holder.token, Validity::FullTtl)
        };
        owner.and_then(|owner| self.holders.change(owner, transfer)).unwrap_or(AcquireReply::Busy)
    }

    /// Ends all leases. Returns false if there were none.
    pub(crate) fn force_release(&mut self, env: &mut impl LockRecordContext) -> bool {
        self.remove_expired(None, env);
        let revoked = self.holders.take_all();
        for holder in &revoked {
            env.on_revoked(&holder.owner);
        }
        self.grant_to_waiters(None, true, env);
        !revoked.is_empty()
    }

    /// Ends the lease with this token. Returns false if it has ended, even if its cooldown hasn't.
    pub(crate) fn force_release_lease(
        &mut self,
        token: Token,
        env: &mut impl LockRecordContext,
    ) -> bool {
        let is_target = |h: &&Holder| h.token == token && !h.is_in_cooldown() && h.is_active(env);
        let Some(id) = self.holders.iter().find(is_target).map(|h| h.owner.id) else {
            return false;
        };
        self.holders.remove_owner(id).iter().for_each(|holder| env.on_revoked(&holder.owner));
        self.remove_expired(None, env);
        self.grant_to_waiters(None, true, env);
        true
    }

    pub(crate) fn info(&self, name: &Name, env: &mut impl LockRecordContext) -> LockInfo {
        let now = env.now();
        let mut holders = Vec::new();
        for holder in self.holders.iter() {
            if holder.is_active(env) {
                let state =
                    if holder.is_in_cooldown() { LockState::Cooldown } else { LockState::Held };
                holders.push(HolderInfo {
                    state,
                    owner: holder.owner.id.to_string(),
                    token: Some(holder.token),
                    held: Some(holder.since.until(now)),
                    ttl_left: Some(now.until(holder.until)),
                    limit: reported_limit(holder.owner.limit),
                    metadata: Some(holder.owner.metadata.to_string()),
                    ..HolderInfo::default()
                });
            }
        }
        let mut queue = Vec::new();
        for waiter in &self.queue {
            if waiter.alive_until > now && env.is_alive(waiter.owner.client) {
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

    /// Removes the leases that have ended. A client that has missed a claim loses its queue entries
    /// too, unless it is the `caller`. So a frozen process costs only one claim window.
    fn remove_expired(&mut self, caller: Option<ClientId>, env: &mut impl LockRecordContext) {
        let mut silent_clients = HashSet::new();
        for holder in self.holders.remove_ended(env.now(), |client| env.is_alive(client)) {
            if holder.is_reserved && Some(holder.owner.client) != caller {
                silent_clients.insert(holder.owner.client);
            }
        }
        if silent_clients.is_empty() {
            return;
        }
        self.queue.retain(|QueueEntry { owner, .. }| {
            let stays = owner.missed_claim || !silent_clients.contains(&owner.client);
            if !stays {
                env.on_lock_changed(owner);
            }
            stays
        });
    }

    /// Restarts the claim windows of a client, whose many readers can only claim one at a time.
    fn extend_reservations(&mut self, client: ClientId, now: Instant) {
        for owner in self.holders.reserved_for(client) {
            self.holders.change(owner, |holder| {
                holder.until = holder.until.max(now.plus(claim_window(holder.owner.ttl)));
            });
        }
    }

    /// Returns the end of the newest grant's claim window, if that is still to come.
    fn claim_window_end(&self, now: Instant) -> Option<Instant> {
        let end = self.holders.iter().next_back()?.since.plus(claim_window(Duration::MAX));
        (now < end).then_some(end)
    }

    fn has_capacity(&self, limit: u32) -> bool {
        self.holders.len() < self.holders.lowest_limit(limit)
    }

    /// Returns the earliest instant at which a waiter with this limit can be admitted, if no lease
    /// is renewed or released.
    fn earliest_grant_time(&self, limit: u32) -> Option<Instant> {
        let excess = self.holders.len().saturating_sub(self.holders.lowest_limit(limit));
        self.holders.nth_expiry(excess)
    }

    /// Grants the lock in queue order until the holder limit is reached, and removes dead waiters.
    ///
    /// `requester` is the waiter that sent the current request, so it is known to be alive. If it
    /// gets the lock, it gets a full ttl and its token is returned.
    ///
    /// Other waiters get only a reservation, and a live waiter must poll when that expires. While
    /// the lock keeps changing hands, all waiters poll at the end of the newest claim window. If it
    /// `was_quiet`, they sleep for longer, so a grant wakes the last waiter of each client.
    ///
    /// No operation runs when a cooldown ends, so the first waiter must know when to poll. During a
    /// cooldown, this wakes that waiter after each release, and if the waiter is new in that place.
    fn grant_to_waiters(
        &mut self,
        requester: Option<OwnerId>,
        was_quiet: bool,
        env: &mut impl LockRecordContext,
    ) -> Option<Token> {
        let mut requester_token = None;
        let has_cooldown = self.holders.has_cooldown();
        let (queue_length, holder_count) = (self.queue.len(), self.holders.len());
        while (has_cooldown || self.has_capacity(NO_LIMIT))
            && let Some(head) = self.queue.front()
        {
            let is_requester = requester == Some(head.owner.id);
            let is_alive =
                is_requester || head.alive_until > env.now() && env.is_alive(head.owner.client);
            if is_alive && !self.has_capacity(head.owner.limit) {
                let is_stale = requester.is_none() || self.queue.len() < queue_length;
                if has_cooldown && is_stale && !is_requester {
                    env.on_lock_changed(&head.owner);
                }
                break;
            }
            let Some(QueueEntry { owner, .. }) = self.queue.pop_front() else { break };
            if is_requester {
                requester_token = Some(self.grant(owner, false, env));
            } else if is_alive {
                env.on_lock_changed(&owner);
                self.grant(owner, true, env);
            }
        }
        if was_quiet && self.holders.len() > holder_count {
            let mut awake_clients = HashSet::new();
            for QueueEntry { owner, .. } in self.queue.iter().rev() {
                if awake_clients.insert(owner.client) && Some(owner.id) != requester {
                    env.on_lock_changed(owner);
                }
            }
        }
        requester_token
    }

    fn grant(
        &mut self,
        owner: Owner,
        is_reserved: bool,
        env: &mut impl LockRecordContext,
    ) -> Token {
        let period = match (is_reserved, owner.missed_claim) {
            (false, _) => owner.ttl,
            (true, false) => claim_window(owner.ttl),
            (true, true) => PollSchedule::FAST.waiter_ttl(owner.ttl),
        };
        let (token, since) = (env.next_token(), env.now());
        self.holders.push(Holder { owner, token, since, until: since.plus(period), is_reserved });
        token
    }
}

#[cfg(test)]
mod tests;

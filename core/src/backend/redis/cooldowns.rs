//! Remembers a client's cooldowns, and restores them in a new [run](crate::protocol::runs).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use super::RedisInner;
use super::node::MAX_BATCH_SIZE;
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::messages::Renewal;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::task::spawn;

/// The most cooldowns that a client remembers. It forgets those that end first.
const MAX_COOLDOWNS: usize = 1_000;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The released leases by the end of their cooldowns.
type ByEnd = BTreeMap<(Instant, OwnerId), Renewal>;

#[derive(Default)]
pub(super) struct Cooldowns {
    by_end: Mutex<ByEnd>,
    /// True if a restore waits for its turn, so that another one isn't needed.
    is_due: AtomicBool,
}

impl Cooldowns {
    /// Forgets the cooldowns that have ended at `now`, and returns the others.
    pub(super) fn remaining(&self, now: Instant) -> MutexGuard<'_, ByEnd> {
        let mut by_end = self.by_end.lock();
        while by_end.len() > MAX_COOLDOWNS
            || by_end.first_key_value().is_some_and(|((end, _), _)| *end <= now)
        {
            by_end.pop_first();
        }
        by_end
    }

    /// Forgets the cooldowns of a name that this client releases by force.
    pub(super) fn forget(&self, name: &Name) {
        self.remaining(Instant::now()).retain(|_, lease| lease.waiter.name != *name);
    }
}

impl RedisInner {
    /// Remembers the cooldown of a released lease, which lasts for the lease's `ttl` from now.
    pub(super) fn remember_cooldown(&self, lease: Renewal) {
        let now = Instant::now();
        self.cooldowns.remaining(now).insert((now.plus(lease.ttl), lease.waiter.owner), lease);
    }

    /// Restores each cooldown whose server has a new run, in the background.
    pub(super) fn restore_cooldowns(self: &Arc<Self>) {
        let is_needed = !self.cooldowns.remaining(Instant::now()).is_empty();
        if is_needed && !self.cooldowns.is_due.swap(true, Ordering::AcqRel) {
            spawn(self.clone().restore_cooldowns_until_reply());
        }
    }

    async fn restore_cooldowns_until_reply(mut self: Arc<Self>) {
        loop {
            self.cooldowns.is_due.store(false, Ordering::Release);
            let (now, mut by_shard) = (Instant::now(), BTreeMap::<_, Vec<_>>::new());
            for ((end, _), lease) in &*self.cooldowns.remaining(now) {
                let lease = Renewal { ttl: now.until(*end), ..lease.clone() };
                by_shard
                    .entry(self.router.shard(self.router.slot(&lease.waiter.name)))
                    .or_default()
                    .push(lease);
            }
            let batches = by_shard.values().flat_map(|leases| leases.chunks(MAX_BATCH_SIZE));
            let send = async |batch| {
                let replies =
                    with_timeout(self.context.request_timeout, self.restore(batch, true)).await;
                replies.is_some_and(|all| {
                    !all.iter().any(|it| it.as_ref().is_err_and(|it| it.is_transient()))
                })
            };
            let are_done = futures_util::future::join_all(batches.map(send)).await;
            if !are_done.contains(&false) || self.cooldowns.is_due.swap(true, Ordering::AcqRel) {
                return;
            }
            // A dropped client stops trying.
            let backend = Arc::downgrade(&self);
            drop(self);
            sleep(RETRY_DELAY).await;
            let Some(redis) = backend.upgrade() else { return };
            self = redis;
        }
    }
}

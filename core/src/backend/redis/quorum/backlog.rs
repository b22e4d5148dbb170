//! Repeats the releases and undos that one server has missed.
//!
//! A caller only waits for a majority. Without these retries, two callers could each leave a vote on
//! a different server, and block the lock for a whole ttl.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redis::FromRedisValue;

use super::voter::Voter;
use crate::backend::redis::script::Call;
use crate::error::{Error, Result};
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::{Instant, sleep};
use crate::runtime::task::spawn;

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// A full backlog keeps its old entries, because a server that is away gives no new votes.
const MAX_ENTRIES: usize = 256;

/// The last missed request of each owner id, and the end of its retries. A task runs while the
/// backlog has entries.
pub(super) type Backlog = BTreeMap<OwnerId, (Arc<Cleanup>, Instant)>;

/// A request that gives a vote back.
pub(super) struct Cleanup {
    pub(super) owner: OwnerId,
    /// The last round that the request covers.
    pub(super) round: u64,
    pub(super) call: Call,
}

impl Voter {
    /// Sends a request. After a transient error, it is repeated until the vote has expired.
    pub(super) async fn clean_up<T: FromRedisValue>(self: &Arc<Self>, new: Cleanup) -> Result<T> {
        let reply = self.run(&new.call).await;
        if reply.as_ref().is_err_and(Error::is_transient) {
            let mut backlog = self.backlog.lock();
            if backlog.is_empty() {
                spawn(self.clone().send_backlog());
            }
            let has_room = backlog.len() < MAX_ENTRIES;
            if backlog.get(&new.owner).map_or(has_room, |(old, _)| old.round <= new.round) {
                let expiry = Instant::now().plus(Duration::from_millis(self.longest_ttl_ms));
                backlog.insert(new.owner, (Arc::new(new), expiry));
            }
        }
        reply
    }

    async fn send_backlog(self: Arc<Self>) {
        loop {
            sleep(RETRY_DELAY).await;
            let sent = Vec::from_iter(self.backlog.lock().values().cloned());
            let requests = sent.iter().map(|(it, _)| self.run::<()>(&it.call));
            let replies = join_all(Vec::from_iter(requests)).await;
            let mut backlog = self.backlog.lock();
            for ((cleanup, expiry), reply) in sent.iter().zip(replies) {
                let may_retry = reply.is_err_and(|e| e.is_transient()) && Instant::now() < *expiry;
                if !may_retry && Arc::ptr_eq(cleanup, &backlog[&cleanup.owner].0) {
                    backlog.remove(&cleanup.owner);
                }
            }
            if backlog.is_empty() {
                return;
            }
        }
    }
}

//! Lets concurrent callers of the same request share one reply.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};

use crate::backend::ReplyFuture;
use crate::mutex::Mutex;

/// A reply that several callers share. `None` if the request failed.
pub(crate) type SharedReply<T> = Shared<PendingReply<T>>;
type PendingReply<T> = BoxFuture<'static, Option<Arc<T>>>;

/// The requests in flight, by key.
pub(crate) struct SingleFlight<K, T>(Mutex<HashMap<K, WeakShared<PendingReply<T>>>>);

impl<K, T> Default for SingleFlight<K, T> {
    fn default() -> Self {
        SingleFlight(Mutex::default())
    }
}

impl<K: Eq + Hash, T: Send + Sync + 'static> SingleFlight<K, T> {
    /// Returns the number of requests that were in flight at the last call of `join_or_send`.
    pub(crate) fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Joins the request in flight for `key`, or calls `request` to send a new one.
    pub(crate) fn join_or_send(
        &self,
        key: K,
        request: impl FnOnce() -> ReplyFuture<T>,
    ) -> SharedReply<T> {
        let mut in_flight = self.0.lock();
        in_flight.retain(|_, weak| weak.upgrade().is_some());
        if let Some(reply) = in_flight.get(&key).and_then(WeakShared::upgrade) {
            return reply;
        }
        let request = request();
        let reply = async move { request.await.ok().map(Arc::new) }.boxed().shared();
        in_flight.extend(reply.downgrade().map(|weak| (key, weak)));
        reply
    }
}

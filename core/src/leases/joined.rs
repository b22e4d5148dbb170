//! Sends equal requests of several waiters only once.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};

use crate::backend;

/// An answer that several callers share. `None` if the request failed.
pub(crate) type Answer<T> = Shared<ReplyFuture<T>>;
type ReplyFuture<T> = BoxFuture<'static, Option<Arc<T>>>;

/// The requests under way, by key.
pub(crate) struct SingleFlight<K, T>(Mutex<HashMap<K, WeakShared<ReplyFuture<T>>>>);

impl<K, T> Default for SingleFlight<K, T> {
    fn default() -> Self {
        SingleFlight(Mutex::default())
    }
}

impl<K: Eq + Hash, T: Send + Sync + 'static> SingleFlight<K, T> {
    /// Returns the answer to the request under way, or sends a new one.
    pub(crate) fn ask(
        &self,
        key: K,
        request: impl FnOnce() -> backend::ReplyFuture<T>,
    ) -> Answer<T> {
        let mut asked = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        asked.retain(|_, waiting| waiting.upgrade().is_some());
        if let Some(answer) = asked.get(&key).and_then(WeakShared::upgrade) {
            return answer;
        }
        let request = request();
        let answer = async move { request.await.ok().map(Arc::new) }.boxed().shared();
        asked.extend(answer.downgrade().map(|waiting| (key, waiting)));
        answer
    }
}

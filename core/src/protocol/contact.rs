//! The backend's health, as the waiters with requests have seen it. Local waiters send nothing, so
//! they rely on it to tell a busy lock from an outage.

use std::sync::Arc;

use crate::error::Error;
use crate::protocol::instant::Instant;

/// The last outcomes of requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contact {
    pub(crate) last_reply: Option<Instant>,
    /// True if the last reply shows that the local waiters must wait for the lock.
    pub(crate) is_busy: bool,
    /// The last transient error, unless a reply has followed it.
    pub(crate) failure: Option<Arc<Error>>,
}

impl Contact {
    pub(crate) fn replied(now: Instant, is_busy: bool) -> Self {
        Contact { last_reply: Some(now), is_busy, failure: None }
    }

    pub(crate) fn failed(error: &Error) -> Self {
        Contact { failure: Some(Arc::new(error.duplicate())), ..Contact::default() }
    }

    /// Adds the outcomes that another waiter has seen.
    pub(crate) fn merge(&mut self, news: &Contact) {
        if news.last_reply.is_some() && news.last_reply >= self.last_reply {
            self.clone_from(news);
        } else if news.failure.is_some() {
            self.failure.clone_from(&news.failure);
        }
    }
}

//! Sends a request to all servers at once, and collects their replies.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::QuorumInner;
use super::voter::Voter;
use crate::error::{Error, ErrorKind, Result};
use crate::runtime::clock::{Instant, with_timeout};
use crate::runtime::task::spawn;

/// The result of each server, or `None` if it hasn't replied.
pub(super) struct Replies<T>(pub(super) Vec<Option<Result<T>>>);

/// Limits the wait for replies.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) deadline: Instant,
    /// Once a majority has replied, the others get as long again, but at least this time.
    pub(super) grace: Duration,
}

impl<T> Replies<T> {
    pub(super) fn values(&self) -> impl Iterator<Item = &T> + Clone {
        self.0.iter().flatten().flatten()
    }

    pub(super) fn is_majority(&self, matches: impl Fn(&T) -> bool) -> bool {
        self.values().filter(|value| matches(value)).count() > self.0.len() / 2
    }

    pub(super) fn has_majority(&self) -> bool {
        self.is_majority(|_| true)
    }

    /// Counts the servers that have replied, including those that are out of service.
    pub(super) fn reachable(&self) -> usize {
        let results = self.0.iter().flatten();
        results.filter(|result| result.as_ref().err().is_none_or(Error::is_recovering)).count()
    }
}

impl QuorumInner {
    /// Runs `request` on each server until all have replied, `is_decided` holds, or the wait ends.
    /// The remaining requests continue in the background.
    pub(super) async fn ask_all<T: Send + 'static, F>(
        &self,
        Wait { mut deadline, grace }: Wait,
        request: impl Fn(Arc<Voter>) -> F,
        is_decided: impl Fn(&Replies<T>) -> bool,
    ) -> Replies<T>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (start, mut pending) = (Instant::now(), FuturesUnordered::new());
        for voter in &self.voters {
            let (index, reply) = (voter.index, request(voter.clone()));
            pending.push(async move { (index, reply.await) });
        }
        let mut replies = Replies(self.voters.iter().map(|_| None).collect());
        while !is_decided(&replies)
            && let Some(Some((index, reply))) =
                with_timeout(Instant::now().until(deadline), pending.next()).await
        {
            replies.0[index] = Some(reply);
            if replies.has_majority() {
                let now = Instant::now();
                deadline = deadline.min(now.plus(start.until(now).max(grace)));
            }
        }
        if !pending.is_empty() {
            let timeout = self.request_timeout;
            spawn(async move { _ = with_timeout(timeout, pending.count()).await });
        }
        replies
    }

    /// Returns a wait that ends before the caller's, so that an error can name the servers.
    pub(super) fn wait(&self, ttl: Duration, grace: Duration) -> Wait {
        Wait { deadline: Instant::now().plus(ttl.min(self.request_timeout) * 4 / 5), grace }
    }

    /// Builds the error for a request that didn't reach a majority.
    pub(super) fn no_majority_error<T>(&self, replies: &Replies<T>) -> Error {
        let mut text =
            format!("fewer than {} servers of {} are voting", self.majority(), self.name);
        for (voter, reply) in self.voters.iter().zip(&replies.0) {
            match reply {
                Some(Ok(_)) => {}
                Some(Err(error)) if error.kind() != ErrorKind::Unavailable => {
                    return Error::new(error.kind(), error.to_string());
                }
                Some(Err(error)) => text += &format!("; {error}"),
                None => text += &format!("; {}", voter.no_reply_error()),
            }
        }
        let error = Error::unavailable(text);
        let is_recovering = !replies.has_majority() && replies.reachable() >= self.majority();
        if is_recovering { error.mark_recovering() } else { error }
    }
}

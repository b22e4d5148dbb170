//! Awaits the replies to a request that was sent several times.
//!
//! A missing reply means a dead connection or a slow server, and the client can't tell which. So it
//! repeats the request, which helps in the first case, and still accepts a late reply to an earlier
//! attempt, which helps in the second.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;

use crate::config::settings::Settings;
use crate::error::{Error, Result};
use crate::runtime::clock::Instant;

/// The unanswered attempts of one request, each with the instant before it was sent.
pub(super) struct Attempts<F> {
    newest: Option<(Instant, F)>,
    /// The earlier attempts, oldest first.
    overdue: Vec<(Instant, F)>,
    max_overdue: usize,
    retry_interval: Duration,
    /// True until the first timeout on Redis, where a dropped attempt reveals a silent connection.
    must_drop_one: bool,
}

impl<T, F: Future<Output = Result<T>> + Unpin> Attempts<F> {
    pub(super) fn new(settings: &Settings) -> Self {
        Attempts {
            newest: None,
            overdue: Vec::new(),
            max_overdue: settings.capabilities.attempts_in_flight as usize - 1,
            retry_interval: settings.retry_interval(),
            must_drop_one: settings.capabilities.suspects_silence,
        }
    }

    pub(super) fn push(&mut self, sent: Instant, attempt: F) {
        self.time_out(sent);
        self.newest = Some((sent, attempt));
    }

    /// Marks the newest attempt as overdue. Drops the attempt if a short ttl has shortened its
    /// timeout, because Redis must then replace a silent connection just as early.
    pub(super) fn time_out(&mut self, now: Instant) {
        let newest = self.newest.take();
        self.overdue.extend(newest.filter(|(sent, _)| sent.until(now) >= self.retry_interval));
        self.overdue.drain(..self.overdue.len().saturating_sub(self.max_overdue));
    }

    /// Like [`time_out`](Self::time_out), but keeps even a short attempt if no other is overdue.
    /// Near a lease's deadline, each attempt can be shorter than a slow server's reply.
    pub(super) fn time_out_and_keep_one(&mut self, now: Instant) {
        if !std::mem::take(&mut self.must_drop_one) && self.overdue.is_empty() {
            self.overdue.extend(self.newest.take());
        }
        self.time_out(now);
    }

    /// Returns the newest attempt, and drops the others.
    pub(super) fn take_newest(&mut self) -> Option<F> {
        self.overdue.clear();
        self.newest.take().map(|(_, attempt)| attempt)
    }

    /// Waits for the next reply. A late reply comes with the instant at which its attempt was sent,
    /// and is never a transient error. Cancel-safe.
    pub(super) async fn next_reply(&mut self) -> (Option<Instant>, Result<T>) {
        poll_fn(|cx| {
            if let Some((_, attempt)) = &mut self.newest
                && let Poll::Ready(reply) = attempt.poll_unpin(cx)
            {
                self.newest = None;
                if reply.is_ok() {
                    // The replies to earlier attempts would be out of date.
                    self.overdue.clear();
                }
                return Poll::Ready((None, reply));
            }
            for index in (0..self.overdue.len()).rev() {
                let Poll::Ready(reply) = self.overdue[index].1.poll_unpin(cx) else { continue };
                let (sent, _) = self.overdue.remove(index);
                if !reply.as_ref().is_err_and(Error::is_transient) {
                    self.overdue.drain(..index);
                    self.overdue.extend(self.newest.take());
                    return Poll::Ready((Some(sent), reply));
                }
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests;

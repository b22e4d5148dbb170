//! Passes a backend's events to the waiters and leases that they concern.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::task::AtomicWaker;

use super::registry::Registry;
use super::watchdog::log_renewal_failure;
use crate::backend::EventSink;
use crate::diagnostics::stats::Protection;
use crate::error::Error;
use crate::protocol::lease::{Event, Report};
use crate::protocol::owner::OwnerId;
use crate::protocol::waiter::Notification;
use crate::runtime::clock::Instant;

impl EventSink for Registry {
    fn on_lock_changed(&self, owner: OwnerId) {
        self.entries().inbox(owner).into_iter().for_each(Inbox::mark_lock_changed);
    }

    fn on_notifications_missed(&self) {
        self.entries().inboxes().for_each(Inbox::mark_lock_changed);
    }

    fn on_incident(&self) {
        self.update(|entries| entries.report_incident(Instant::now()));
    }

    fn on_lease_extended(&self, owner: OwnerId, until: Instant, has_recovered: bool) {
        self.report(owner, Event::SessionExtended { until, has_recovered });
    }

    fn on_renewal_failed(&self, owner: OwnerId, error: &Error) {
        if let Some((held, step)) = self.report(owner, Event::SessionFailed(error))
            && step.report == Some(Report::FirstFailure)
        {
            log_renewal_failure(&held, error);
        }
    }

    fn on_loss_suspected(&self, owner: OwnerId) {
        self.report(owner, Event::Hint);
    }

    fn on_revoked(&self, owner: OwnerId) {
        // If the waiter hasn't processed its grant yet, there is no lease to mark as lost. Its
        // first renewal then detects the revocation.
        self.report(owner, Event::Revoked);
    }

    fn on_fallback(&self, protection: Protection, is_active: bool) {
        self.counters.record_fallback(protection, is_active);
    }

    fn on_pause(&self, start: Instant, end: Instant) {
        self.counters.record_pause(start, end);
    }
}

/// Holds the backend's pending notifications for one waiter, and wakes that waiter when one
/// arrives.
#[derive(Default)]
pub(crate) struct Inbox {
    changed: AtomicBool,
    pub(super) waker: AtomicWaker,
}

impl Inbox {
    fn mark_lock_changed(&self) {
        self.changed.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Waits for the next notification. Cancel-safe. Only one task may wait.
    pub(crate) async fn next(&self) -> Notification {
        let mut is_registered = false;
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            if self.changed.swap(false, Ordering::AcqRel) {
                return Poll::Ready(Notification::Changed);
            }
            if std::mem::replace(&mut is_registered, true) {
                return Poll::Ready(Notification::Woken);
            }
            Poll::Pending
        })
        .await
    }
}

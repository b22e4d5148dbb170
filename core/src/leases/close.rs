//! Closes a client, without taking a lock from running work unless the user forces it
//! (guarantee G13).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;

use super::client_inner::ClientInner;
use super::held_lease::HeldLease;
use super::local_queues::RequestSlots;
use super::release::clean_up;
use crate::protocol::lease::{Event, State};
use crate::protocol::timing::MAX_BACKOFF;
use crate::runtime::clock::{Instant, sleep, timeout};
use crate::runtime::exit::{self, MAX_FAILOVER_WAIT, Releaser};

/// The maximum time that a close waits for pending releases, and then for the removal of leftovers.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(450);
/// The time before each check for a failover. Most exits are over by then.
const FAILOVER_CHECK_DELAY: Duration = Duration::from_millis(100);
/// The maximum time that a close waits for the backend to disconnect.
const DISCONNECT_TIMEOUT: Duration = Duration::from_millis(20);
/// The most names that the warning about held leases lists.
const MAX_LISTED_NAMES: usize = 10;

/// Decides what closing a client does to its held leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CloseMode {
    /// They continue, and the connections close after the last one.
    Plain,
    /// They are lost, and the client releases them.
    Forced,
    /// Like `Forced`, but the log doesn't report these losses.
    AtExit,
}

impl ClientInner {
    /// Ends all waits, rejects new ones and closes the connections once no lease needs them.
    pub(crate) async fn close(self: &Arc<Self>, mode: CloseMode) {
        let is_first = !self.closed.swap(true, Ordering::AcqRel);
        self.run_on_engine(self.clone().shut_down(mode, is_first)).await;
    }

    /// Logs and releases the lost leases that the watchdog hasn't reached yet.
    pub(crate) async fn log_losses(self: &Arc<Self>) {
        let client = self.clone();
        self.run_on_engine(async move { clean_up(&client, client.registry.leases()) }).await;
    }

    /// Runs `work` on the watchdog's thread, where it completes even if the caller stops waiting.
    async fn run_on_engine(&self, work: impl Future<Output = ()> + Send + 'static) {
        let (running, ended) = oneshot::channel::<()>();
        self.engine.spawn(async move {
            work.await;
            drop(running);
        });
        let _ = ended.await;
    }

    async fn shut_down(self: Arc<Self>, mode: CloseMode, is_first: bool) {
        self.closing.cancel();
        self.local_queues.close();
        self.request_slots.iter().for_each(RequestSlots::close);
        self.registry.wake_waiters();
        if mode != CloseMode::Plain {
            // The holders must be able to see the loss before the next holder can enter.
            let closed = Event::Closed { is_exit: mode == CloseMode::AtExit };
            self.held_leases().iter().for_each(|held| _ = held.handle(closed, Instant::now()));
        }
        clean_up(&self, self.registry.leases());
        let until = Instant::now().plus(CLOSE_TIMEOUT);
        match mode {
            CloseMode::AtExit => self.settle_at_exit().await,
            _ => drop(timeout(CLOSE_TIMEOUT, self.settled()).await),
        }
        let held = self.held_leases();
        if mode != CloseMode::Plain || (held.is_empty() && self.is_settled()) {
            self.disconnect(Instant::now().until(until)).await;
        } else if is_first {
            warn_about_held_leases(&held);
            self.engine.spawn(self.clone().disconnect_after_last_lease());
        }
    }

    /// Waits for the pending work like a close. But while a failover holds a release up, this waits
    /// for up to [`MAX_FAILOVER_WAIT`], because the lock would otherwise stay for its ttl. A withdrawal
    /// counts too, because its waiter may have got the lock just before the failover.
    pub(crate) async fn settle_at_exit(&self) {
        let mut until = Instant::now().plus(CLOSE_TIMEOUT);
        let patience = async {
            let mut _extension = None;
            loop {
                sleep(FAILOVER_CHECK_DELAY).await;
                // On a busy machine, the answer may only come after the usual time.
                let extension = exit::extend();
                if self.backend.is_failing_over().await.unwrap_or(false) {
                    // The new primary may come just after a release has failed.
                    until = Instant::now().plus(MAX_BACKOFF + CLOSE_TIMEOUT);
                    _extension = Some(extension);
                }
                if Instant::now().plus(CLOSE_TIMEOUT) > until {
                    break;
                }
            }
            sleep(Instant::now().until(until)).await;
        };
        tokio::select! {
            biased;
            () = self.settled() => {}
            _ = timeout(MAX_FAILOVER_WAIT, patience) => {}
        }
    }

    async fn disconnect_after_last_lease(self: Arc<Self>) {
        // No lease can begin once the last acquire has ended.
        self.settled().await;
        for held in self.held_leases() {
            held.wait_while(State::has_lock).await;
        }
        clean_up(&self, self.registry.leases());
        self.settled().await;
        self.disconnect(CLOSE_TIMEOUT).await;
    }

    /// Lets the backend remove its leftovers for up to `spare_time`, and closes it.
    async fn disconnect(&self, spare_time: Duration) {
        let disconnect = async || {
            let _ = timeout(spare_time, self.backend.remove_leftovers()).await;
            let _ = timeout(DISCONNECT_TIMEOUT, self.backend.close()).await;
            self.registry.stop_watchdog();
        };
        self.disconnected.get_or_init(disconnect).await;
    }

    /// Returns the leases that are held, or that keep their locks after a loss.
    fn held_leases(&self) -> Vec<Arc<HeldLease>> {
        self.registry.leases().into_iter().filter(|held| held.state().has_lock()).collect()
    }
}

impl Releaser for ClientInner {
    fn on_thread_exit(self: Arc<Self>) {
        self.engine.spawn(async move { self.settle_at_exit().await });
    }
}

fn warn_about_held_leases(held: &[Arc<HeldLease>]) {
    if held.is_empty() {
        return;
    }
    let mut names: Vec<_> = held.iter().map(|held| held.waiter.name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    let more = names.len().saturating_sub(MAX_LISTED_NAMES);
    names.truncate(MAX_LISTED_NAMES);
    tracing::warn!(
        locks = ?names,
        more = (more > 0).then_some(more),
        "the client was closed while it holds locks; they stay held until you release them or force the close"
    );
}

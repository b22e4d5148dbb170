//! Limits a client's concurrent updates of one lock.
//!
//! The server repeats an update each time that another one changes the document first. So the work
//! grows with the square of the number of concurrent updates.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::backlog::Entry;
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::messages::AcquireMode;

/// The most updates of one lock in flight. A single one would leave a distant server idle.
const MAX_IN_FLIGHT: u32 = 4;
/// Above this many holders, updates go one at a time. Each then takes longer than the pause between
/// the others, so a repeated update would keep losing to newer ones.
const MAX_HOLDERS_FOR_OVERLAP: i32 = 100;
/// The longest time for which such an update lets renewals go first, because one of them may hang.
const MAX_DELAY_FOR_RENEWALS: Duration = Duration::from_secs(1);

/// The state of each lock name in use.
pub(super) struct Throttle {
    names: Mutex<HashMap<Name, Weak<Updates>>>,
    renewals: TaskTracker,
}

/// The updates of one lock.
pub(super) struct Updates {
    semaphore: Arc<Semaphore>,
    /// The number of holders in the last reply.
    holders: AtomicI32,
    renewals: TaskTracker,
    /// The releases that wait for a permit; see `group.rs`.
    waiting: Mutex<Vec<Entry>>,
}

/// The right to send one update, until this value is dropped.
pub(super) struct Permit {
    _permit: Option<OwnedSemaphorePermit>,
    _updates: Arc<Updates>,
}

impl Updates {
    pub(super) async fn permit(self: Arc<Self>) -> Permit {
        let is_large = self.holders.load(Ordering::Relaxed) > MAX_HOLDERS_FOR_OVERLAP;
        self.take_permit(is_large).await
    }

    async fn take_permit(self: Arc<Self>, goes_alone: bool) -> Permit {
        let share = if goes_alone { MAX_IN_FLIGHT } else { 1 };
        let permit = self.semaphore.clone().acquire_many_owned(share).await;
        if goes_alone && !self.renewals.is_empty() {
            let _ = timeout(MAX_DELAY_FOR_RENEWALS, self.renewals.wait()).await;
        }
        Permit { _permit: permit.ok(), _updates: self }
    }

    pub(super) fn record_holders(&self, count: i32) {
        self.holders.store(count, Ordering::Relaxed);
    }

    pub(super) fn waiting(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.waiting.lock()
    }
}

impl Throttle {
    /// Creates a throttle, whose updates of large locks give way to these renewals.
    pub(super) fn new(renewals: &TaskTracker) -> Self {
        // Only the wait for a closed tracker ends.
        renewals.close();
        Throttle { names: Mutex::default(), renewals: renewals.clone() }
    }

    /// Returns the permit for an acquire. Polls always overlap, because a hundred readers may have to
    /// claim one handover.
    pub(super) async fn permit(&self, name: &Name, mode: AcquireMode) -> Permit {
        match mode {
            AcquireMode::Poll => self.updates(name).take_permit(false).await,
            _ => self.updates(name).permit().await,
        }
    }

    pub(super) fn updates(&self, name: &Name) -> Arc<Updates> {
        let mut names = self.names.lock();
        names.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            if names.len() == names.capacity() {
                names.retain(|_, updates| updates.strong_count() > 0);
            }
            let semaphore = Arc::new(Semaphore::new(MAX_IN_FLIGHT as usize));
            let updates = Arc::new(Updates {
                semaphore,
                holders: AtomicI32::new(0),
                renewals: self.renewals.clone(),
                waiting: Mutex::default(),
            });
            names.insert(name.clone(), Arc::downgrade(&updates));
            updates
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn each_name_has_four_turns_and_unused_names_are_forgotten() {
        let throttle = Throttle::new(&TaskTracker::new());
        let permit = |name: &str| {
            throttle.permit(&Name::new(name).unwrap(), AcquireMode::Enqueue).now_or_never()
        };
        let permits = [0; 4].map(|_| permit("a").unwrap());
        assert!((0..1_000).all(|number| permit(&number.to_string()).is_some()));
        assert!(throttle.names.lock().len() < 10);
        assert!(permit("a").is_none());
        drop(permits);
        assert!(permit("a").is_some());
    }

    #[test]
    fn a_name_with_many_holders_has_one_turn_except_for_polls() {
        use AcquireMode::{Enqueue, Poll};
        let (throttle, name) = (Throttle::new(&TaskTracker::new()), Name::new("a").unwrap());
        let updates = throttle.updates(&name);
        for (holders, mode, turns) in [(100, Enqueue, 4), (101, Enqueue, 1), (101, Poll, 4)] {
            updates.record_holders(holders);
            let permits = [0; 5].map(|_| throttle.permit(&name, mode).now_or_never());
            assert_eq!(permits.iter().flatten().count(), turns);
        }
    }

    #[tokio::test]
    async fn g2_only_a_name_with_many_holders_gives_way_to_renewals_and_not_forever() {
        let renewals = TaskTracker::new();
        let updates = Throttle::new(&renewals).updates(&Name::new("a").unwrap());
        let renewal = renewals.token();
        assert!(updates.clone().permit().now_or_never().is_some());
        updates.record_holders(101);
        drop(updates.clone().permit().await);
        let mut permit = updates.permit().boxed();
        assert!((&mut permit).now_or_never().is_none());
        drop(renewal);
        assert!(permit.now_or_never().is_some());
    }
}

//! The long leases that a node watches, and the times at which it reads them.
//!
//! A server only reports that a lock has changed, so a read must find out if the lease is still
//! there. Other readers and permits change a lock too, so the reads of each name have a rate limit.
//! Redis doesn't report an eviction that the client's own renewal has triggered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use crate::backend::Watch;
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::messages::Renewal;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::{Instant, sleep, timeout};

/// The most reads of a name in each ttl, once a burst has been used up.
const READS_PER_TTL: u32 = 30;
const READS_PER_BURST: u32 = 4;
/// The time for which a read waits for further changes, so that they share it.
const READ_DELAY: Duration = Duration::from_millis(5);

/// The watched leases of one client.
#[derive(Default)]
pub(crate) struct WatchList {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    names: BTreeMap<Name, WatchedName>,
    schedule: BTreeSet<(Instant, Name)>,
    /// The names with a new lease. The first read of a lease is outside the rate limit.
    new: BTreeSet<Name>,
}

struct WatchedName {
    leases: BTreeMap<OwnerId, Renewal>,
    /// The leases that the next read must cover.
    unread: BTreeSet<OwnerId>,
    /// The instant of the next read of all leases, or `NEVER`.
    due: Instant,
    /// The time between two reads after a burst.
    cost: Duration,
    /// The instant from which a whole burst is allowed again.
    refilled_at: Instant,
}

/// Removes a lease from its list when it is dropped.
struct Listed(Arc<WatchList>, Name, OwnerId);

impl Drop for Listed {
    fn drop(&mut self) {
        let Listed(list, name, owner) = &*self;
        let mut state = list.state.lock();
        let Some(watched) = state.names.get_mut(name) else { return };
        watched.leases.remove(owner);
        watched.unread.remove(owner);
        if watched.leases.is_empty() {
            let due = watched.due;
            state.names.remove(name);
            state.new.remove(name);
            state.schedule.remove(&(due, name.clone()));
        }
    }
}

impl WatchList {
    /// Adds a lease and schedules a read of it alone, because the server may already have dropped it.
    pub(crate) fn add(self: &Arc<Self>, lease: Renewal) -> Watch {
        let (name, owner, now) = (lease.waiter.name.clone(), lease.waiter.owner, Instant::now());
        let mut state = self.state.lock();
        let watched = state.names.entry(name.clone()).or_insert_with(|| WatchedName {
            leases: BTreeMap::new(),
            unread: BTreeSet::new(),
            due: Instant::NEVER,
            cost: lease.ttl / READS_PER_TTL,
            refilled_at: now,
        });
        watched.leases.insert(owner, lease);
        watched.unread.insert(owner);
        state.new.insert(name.clone());
        self.changed.notify_one();
        Box::new(Listed(self.clone(), name, owner))
    }

    /// Schedules a read of this name, if it is watched.
    pub(crate) fn mark_changed(&self, name: &Name) {
        self.state.lock().schedule_read(name, Instant::now());
        self.changed.notify_one();
    }

    pub(crate) fn names(&self) -> Vec<Name> {
        self.state.lock().names.keys().cloned().collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().names.is_empty()
    }

    pub(crate) fn contains(&self, name: &Name) -> bool {
        self.state.lock().names.contains_key(name)
    }

    /// Returns the leases that a read of this name must cover, and true if it has no others.
    pub(crate) fn take_unread(&self, name: &Name) -> (Vec<Renewal>, bool) {
        let mut state = self.state.lock();
        let Some(watched) = state.names.get_mut(name) else { return (Vec::new(), true) };
        let unread = std::mem::take(&mut watched.unread);
        let leases = unread.iter().filter_map(|owner| watched.leases.get(owner).cloned());
        (leases.collect(), unread.len() == watched.leases.len())
    }

    /// Waits for the next names to read. Only one task may wait.
    pub(crate) async fn next_reads(&self) -> Vec<Name> {
        loop {
            let first = self.state.lock().time_to_next_read(Instant::now());
            match first {
                None => self.changed.notified().await,
                Some(Duration::ZERO) => break,
                Some(left) => _ = timeout(left, self.changed.notified()).await,
            }
        }
        sleep(READ_DELAY).await;
        self.state.lock().take_due_reads(Instant::now())
    }
}

impl State {
    fn time_to_next_read(&self, now: Instant) -> Option<Duration> {
        let new = self.new.first().map(|_| Duration::ZERO);
        new.or_else(|| self.schedule.first().map(|(due, _)| now.until(*due)))
    }

    fn schedule_read(&mut self, name: &Name, now: Instant) {
        let Some(watched) = self.names.get_mut(name) else { return };
        let due = watched.refilled_at.minus(watched.cost * (READS_PER_BURST - 1)).max(now);
        if due < watched.due {
            self.schedule.remove(&(std::mem::replace(&mut watched.due, due), name.clone()));
            self.schedule.insert((due, name.clone()));
        }
    }

    fn take_due_reads(&mut self, now: Instant) -> Vec<Name> {
        let mut names = std::mem::take(&mut self.new);
        while self.schedule.first().is_some_and(|(due, _)| *due <= now)
            && let Some((_, name)) = self.schedule.pop_first()
            && let Some(watched) = self.names.get_mut(&name)
        {
            watched.due = Instant::NEVER;
            watched.refilled_at = watched.refilled_at.max(now).plus(watched.cost);
            watched.unread = watched.leases.keys().copied().collect();
            names.insert(name);
        }
        Vec::from_iter(names)
    }
}

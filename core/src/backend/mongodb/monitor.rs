//! Reads the documents of contended locks, and wakes a waiter when its poll can make progress.
//!
//! Reads find expiries, and all handovers that no event reports. They cost less than polls, which
//! are writes. A read never grants a lock, because a failover may roll its data back.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use futures_util::TryFutureExt;
use mongodb::bson::{Bson, Document, RawArrayBuf, Timestamp, rawdoc};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::document;
use super::error::RequestError;
use super::holders::{Deletions, MAX_FILTERED_LEASES};
use super::pipeline::to_raw_document;
use super::store::Store;
use super::waiters::{LockSnapshot, Position, READ_INTERVAL, Read, WaiterTable};
use crate::backend::watch_list::WatchList;
use crate::backend::{EventSink, Watch, reply_within};
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::messages::{LockRequest, Renewal};
use crate::protocol::owner::{ClientId, OwnerId};
use crate::runtime::clock::Instant;

/// The maximum number of locks that one command reads.
const MAX_NAMES_PER_READ: usize = 1000;

/// Wakes this client's waiters.
pub(super) struct LockMonitor {
    pub(super) store: Arc<Store>,
    pub(super) client: ClientId,
    /// The limit for a read. It is the retry interval, because reads don't wait for replication.
    pub(super) request_timeout: Duration,
    pub(super) events: Arc<dyn EventSink>,
    pub(super) holders: Arc<WatchList>,
    waiters: Mutex<WaiterTable>,
    /// The deletions that the change stream reports, and the time at which its cursor was opened.
    coverage: Mutex<(Deletions, Option<Timestamp>)>,
    /// True while the server may have a cursor of the change stream.
    has_cursor: AtomicBool,
    watched_leases: Arc<AtomicUsize>,
    /// Announces each change of the waiters, the watched leases or `has_cursor`.
    changed: Arc<Notify>,
}

/// Counts a watched lease, and announces the end of its watch.
struct CountedWatch(Arc<AtomicUsize>, Arc<Notify>);

impl Drop for CountedWatch {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
        self.1.notify_waiters();
    }
}

impl LockMonitor {
    pub(super) fn new(
        store: Arc<Store>,
        events: Arc<dyn EventSink>,
        client: ClientId,
        request_timeout: Duration,
    ) -> Self {
        let (holders, waiters, coverage, has_cursor, watched_leases, changed) = Default::default();
        LockMonitor {
            store,
            client,
            request_timeout,
            events,
            holders,
            waiters,
            coverage,
            has_cursor,
            watched_leases,
            changed,
        }
    }

    pub(super) fn waiters(&self) -> MutexGuard<'_, WaiterTable> {
        self.waiters.lock()
    }

    /// Watches the lock of a queued waiter, until that waiter is woken.
    pub(super) fn watch(&self, waiter: &LockRequest, position: Position) {
        self.waiters().insert(waiter, position, Instant::now());
        self.changed.notify_waiters();
    }

    /// Stops watching the lock for a waiter.
    pub(super) fn unwatch(&self, name: &Name, owner: OwnerId) {
        if self.waiters().remove(name, owner) {
            self.changed.notify_waiters();
        }
    }

    /// Watches a long lease; see `holders.rs`.
    pub(super) fn watch_holder(&self, lease: Renewal) -> Watch {
        let watch = self.holders.add(lease);
        self.watched_leases.fetch_add(1, Ordering::SeqCst);
        self.changed.notify_waiters();
        Box::new((watch, CountedWatch(self.watched_leases.clone(), self.changed.clone())))
    }

    /// Returns the deletions that a new cursor must report.
    pub(super) fn wanted_deletions(&self) -> Deletions {
        match self.watched_leases.load(Ordering::SeqCst) {
            ..=MAX_FILTERED_LEASES => Deletions::Of(self.holders.names()),
            _ => Deletions::All,
        }
    }

    pub(super) fn coverage(&self) -> MutexGuard<'_, (Deletions, Option<Timestamp>)> {
        self.coverage.lock()
    }

    /// Records a new cursor's filter, and schedules a read of the names that the last one lacked.
    pub(super) fn cover(&self, deletions: Deletions, opened_at: Option<Timestamp>) {
        let (before, _) = std::mem::replace(&mut *self.coverage(), (deletions.clone(), opened_at));
        for name in self.holders.names() {
            if deletions.includes(&name) && !before.includes(&name) {
                self.holders.mark_changed(&name);
            }
        }
    }

    pub(super) fn set_has_cursor(&self, has_cursor: bool) {
        self.has_cursor.store(has_cursor, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Waits until the server has no cursor that this client doesn't want, but only for a quarter of
    /// the retry interval, so that the caller's request doesn't look unanswered.
    pub(super) async fn unwanted_cursor_killed(&self) {
        let is_done = || !self.has_cursor.load(Ordering::SeqCst) || self.wants_events();
        if !is_done() && timeout(self.request_timeout / 4, self.wait_until(is_done)).await.is_err()
        {
            // Further releases don't wait for the same cursor.
            self.set_has_cursor(false);
        }
    }

    /// Acts on an event of the change stream. Only a deletion lacks the field `w`.
    pub(super) fn on_event(&self, name: &Name, event: &Document) {
        self.wake_announced(name, event);
        let named = event.get_str("w").map(|text| document::waiters_of_client(text, self.client));
        for owner in self.holders.leases(name).iter().map(|lease| lease.waiter.owner) {
            if named.as_ref().ok().is_none_or(|owners| owners.contains(&owner)) {
                self.events.on_loss_suspected(owner);
            }
        }
    }

    /// Wakes this client's waiters in the field `w` of an event or a reply.
    pub(super) fn wake_announced(&self, name: &Name, update: &Document) {
        let references = update.get_str("w").unwrap_or_default();
        self.wake(name, document::waiters_of_client(references, self.client));
    }

    fn wake(&self, name: &Name, owners: Vec<OwnerId>) {
        for owner in owners {
            self.unwatch(name, owner);
            self.events.on_lock_changed(owner);
        }
    }

    /// Returns true if a waiter is near the head of its queue, or a lease is watched.
    pub(super) fn wants_events(&self) -> bool {
        self.waiters().wants_events() || !self.holders.is_empty()
    }

    pub(super) async fn events_wanted(&self) {
        self.wait_until(|| self.wants_events()).await;
    }

    /// Waits until a waiter is near the head of its queue.
    pub(super) async fn handovers_wanted(&self) {
        self.wait_until(|| self.waiters().wants_events()).await;
    }

    /// Waits for a condition on the waiters, the watched leases or the cursor.
    pub(super) async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }

    /// Reads each contended lock at its scheduled time. Runs until the future is dropped.
    pub(super) async fn run(&self) {
        loop {
            let changed = self.changed.notified();
            let next_read_at = self.waiters().next_read_at();
            match next_read_at.map(|at| Instant::now().until(at)) {
                None => changed.await,
                Some(Duration::ZERO) => self.read_due_locks().await,
                Some(left) => timeout(left, changed).await.unwrap_or_default(),
            }
        }
    }

    async fn read_due_locks(&self) {
        let due = self.waiters().begin_reads(Instant::now());
        for reads in due.chunks(MAX_NAMES_PER_READ) {
            let reading = self.read(reads).map_err(|error| self.store.translate_error(&error));
            let reply = reply_within(self.request_timeout, &self.store.deployment, reading).await;
            let mut snapshots = match reply {
                Ok(snapshots) => snapshots,
                Err(error) => {
                    tracing::debug!(%error, "cannot read the queues");
                    return self.fall_back_to_polls(&due).await;
                }
            };
            for read in reads {
                let snapshot = snapshots.remove(read.name.as_str()).unwrap_or_default();
                let to_wake = self.waiters().finish_read(read, &snapshot, Instant::now());
                self.wake(&read.name, to_wake);
            }
        }
        self.changed.notify_waiters();
    }

    /// Wakes the waiters of failed reads, because only their own requests tell them of an outage.
    async fn fall_back_to_polls(&self, reads: &[Read]) {
        for read in reads {
            self.wake(&read.name, read.owners.iter().copied().collect());
        }
        // The pause limits the polls if only reads fail.
        sleep(READ_INTERVAL).await;
    }

    async fn read(&self, reads: &[Read]) -> Result<HashMap<String, LockSnapshot>, RequestError> {
        let ids: RawArrayBuf = reads.iter().map(|read| read.name.as_str()).collect();
        let client = self.client.to_string();
        let command = rawdoc! {
            "aggregate": self.store.collection.as_str(),
            "pipeline": [
                { "$match": { "_id": { "$in": ids } } },
                { "$project": { "u": 1, "d": 1, "q": to_raw_document(&document::entries("$q")) } },
                { "$project": {
                    "u": 1,
                    "d": 1,
                    "z": "$$NOW",
                    "ahead": { "$indexOfArray": ["$q.v.c", client.as_str()] },
                    "queued": { "$map": { "in": "$$this.k", "input": { "$filter": {
                        "input": "$q", "cond": { "$eq": ["$$this.v.c", client.as_str()] },
                    } } } },
                } },
            ],
            // A full batch would leave the cursor open.
            "cursor": { "batchSize": MAX_NAMES_PER_READ as i32 + 1 },
            "maxTimeMS": super::pipeline::to_millis(self.request_timeout).max(1),
        };
        let reply = self.store.run_command(command).await?;
        let rows = reply.get_document("cursor").and_then(|cursor| cursor.get_array("firstBatch"));
        Ok(rows.into_iter().flatten().filter_map(parse_row).collect())
    }
}

fn parse_row(row: &Bson) -> Option<(String, LockSnapshot)> {
    let row = row.as_document()?;
    let owner = |key: &Bson| key.as_str()?.strip_prefix('o')?.parse().ok();
    let queued = row.get_array("queued").ok()?.iter().filter_map(owner).collect();
    let snapshot = LockSnapshot { queued, position: document::parse_position(row)? };
    Some((row.get_str("_id").ok()?.to_owned(), snapshot))
}

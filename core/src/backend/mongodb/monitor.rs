//! Reads the documents of contended locks, and wakes a waiter when its poll can make progress.
//!
//! Reads find handovers and expiries. They cost less than polls, which are writes, and than a change
//! stream, which slows each write of the server's other users. A read never grants a lock, because a
//! failover may roll its data back.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use futures_util::TryFutureExt;
use mongodb::bson::{Bson, Document, RawArrayBuf, RawDocumentBuf, doc, rawdoc};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::document::{self, entries};
use super::error::RequestError;
use super::pipeline::{to_millis, to_raw_document};
use super::store::Store;
use super::waiters::{
    Due, LockSnapshot, MAX_FIRST_INTERVAL, Position, READ_INTERVAL, Read, WaiterTable,
};
use crate::backend::{EventSink, reply_within};
use crate::config::settings::Settings;
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::messages::{LockRequest, Queued};
use crate::protocol::owner::{ClientId, OwnerId};
use crate::runtime::clock::Instant;

/// The maximum number of locks that one command reads.
const MAX_NAMES_PER_READ: usize = 1000;

/// Wakes this client's waiters.
pub(super) struct LockMonitor {
    store: Arc<Store>,
    client: ClientId,
    /// The limit for a read. It is the retry interval, because reads don't wait for replication.
    pub(super) request_timeout: Duration,
    claims_early: bool,
    pub(super) events: Arc<dyn EventSink>,
    waiters: Mutex<WaiterTable>,
    /// Announces that the next read may be due earlier.
    changed: Notify,
}

impl LockMonitor {
    pub(super) fn new(
        store: Arc<Store>,
        events: Arc<dyn EventSink>,
        client: ClientId,
        settings: &Settings,
    ) -> Self {
        let (waiters, changed) = Default::default();
        let request_timeout = settings.retry_interval();
        let claims_early = settings.capabilities.claims_early;
        LockMonitor { store, client, request_timeout, claims_early, events, waiters, changed }
    }

    pub(super) fn waiters(&self) -> MutexGuard<'_, WaiterTable> {
        self.waiters.lock()
    }

    /// Watches the lock of a queued waiter, until that waiter is woken.
    pub(super) fn watch(&self, waiter: &LockRequest, queued: Queued, position: Position) {
        self.waiters().insert(waiter, queued.first, position, Instant::now());
        self.changed.notify_one();
    }

    /// Stops watching the lock for a waiter.
    pub(super) fn unwatch(&self, name: &Name, owner: OwnerId) {
        self.waiters().remove(name, owner);
    }

    /// Schedules the next step after a claim that came too early, and returns that claim's reply.
    pub(super) fn miss_claim(&self, waiter: &LockRequest) -> Queued {
        let remaining = Some(self.waiters().miss_claim(waiter, Instant::now()));
        self.changed.notify_one();
        Queued { remaining, first: true, foreign: false }
    }

    /// Wakes this client's waiters in the field `w` of a release's reply.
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

    /// Reads each contended lock at its scheduled time. Runs until the future is dropped.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            let (changed, due_at) = (self.changed.notified(), self.waiters().next_due_at());
            match due_at.map(|at| Instant::now().until(at)) {
                None => changed.await,
                // One late reply must not delay the next read beyond the time for a claim.
                Some(Duration::ZERO) => {
                    _ = timeout(READ_INTERVAL, tokio::spawn(self.clone().read_due_locks())).await
                }
                Some(left) => timeout(left, changed).await.unwrap_or_default(),
            }
        }
    }

    async fn read_due_locks(self: Arc<Self>) {
        let now = Instant::now();
        // While secondaries lag, an early claim would delay the one that can succeed.
        let may_claim = self.claims_early && self.store.latency.recent(now) < MAX_FIRST_INTERVAL;
        let Due { claims, reads: due } = self.waiters().take_due(now, may_claim);
        claims.into_iter().for_each(|owner| self.events.on_lock_changed(owner));
        for reads in due.chunks(MAX_NAMES_PER_READ) {
            let reading = self.read_queues(reads).map_err(|it| self.store.translate_error(&it));
            let reply = reply_within(self.request_timeout, &self.store.deployment, reading).await;
            let mut snapshots = match reply {
                Ok(snapshots) => snapshots,
                Err(error) => {
                    tracing::debug!(%error, "cannot read the queues");
                    // Only their own requests tell waiters of an outage. The pause limits those.
                    due.iter().for_each(|read| self.wake(&read.name, read.owners.clone()));
                    return sleep(READ_INTERVAL).await;
                }
            };
            for read in reads {
                let snapshot = snapshots.remove(read.name.as_str()).unwrap_or_default();
                let to_wake = self.waiters().finish_read(read, &snapshot, Instant::now());
                self.wake(&read.name, to_wake);
            }
        }
    }

    async fn read_queues(
        &self,
        reads: &[Read],
    ) -> Result<HashMap<String, LockSnapshot>, RequestError> {
        let clients = doc! { "$map": { "input": entries("$q"), "in": "$$this.v.c" } };
        let ahead = doc! { "$indexOfArray": [clients, self.client.to_string()] };
        let fields = rawdoc! {
            "u": 1, "d": 1, "z": "$$NOW", "ahead": to_raw_document(&ahead), "own": self.own_keys("$q"),
        };
        let rows = self.read(reads.iter().map(|read| read.name.as_str()).collect(), fields).await?;
        Ok(rows.iter().filter_map(parse_row).collect())
    }

    /// Returns an expression for the keys of this client's entries in a field, in their order.
    pub(super) fn own_keys(&self, field: &str) -> RawDocumentBuf {
        to_raw_document(&doc! { "$map": { "in": "$$this.k", "input": { "$filter": {
            "input": entries(field), "cond": { "$eq": ["$$this.v.c", self.client.to_string()] },
        } } } })
    }

    /// Returns these fields of the locks that have a document.
    pub(super) async fn read(
        &self,
        names: Vec<&str>,
        fields: RawDocumentBuf,
    ) -> Result<Vec<Document>, RequestError> {
        let command = rawdoc! {
            "aggregate": self.store.collection.as_str(),
            // A full batch would leave the cursor open.
            "cursor": { "batchSize": names.len() as i64 + 1 },
            "pipeline": [
                { "$match": { "_id": { "$in": RawArrayBuf::from_iter(names) } } },
                { "$project": fields },
            ],
            "maxTimeMS": to_millis(self.request_timeout).max(1),
        };
        let reply = self.store.run_command(command).await?;
        let rows = reply.get_document("cursor").and_then(|cursor| cursor.get_array("firstBatch"));
        Ok(rows.into_iter().flatten().filter_map(Bson::as_document).cloned().collect())
    }
}

/// Returns the owner ids in a row's field `own`. The keys of cooldowns have another prefix.
pub(super) fn owners_in(row: &Document) -> impl Iterator<Item = OwnerId> {
    let keys = row.get_array("own").into_iter().flatten();
    keys.filter_map(|key| key.as_str()?.strip_prefix('o')?.parse().ok())
}

fn parse_row(row: &Document) -> Option<(String, LockSnapshot)> {
    let (queued, position) = (owners_in(row).collect(), document::parse_position(row)?);
    Some((row.get_str("_id").ok()?.to_owned(), LockSnapshot { queued, position }))
}

//! Reads the documents of contended locks, and wakes a waiter when its poll can succeed. A read is
//! cheaper than a poll, which is a write. Reads are only hints, because a majority may not have the
//! data yet.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mongodb::bson::{Bson, Document, RawArrayBuf, RawBson, rawdoc};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::document;
use super::error::RequestError;
use super::store::Store;
use super::waiters::{LockSnapshot, WaiterTable};
use crate::backend::EventSink;
use crate::name::Name;
use crate::protocol::owner::{ClientId, OwnerId};
use crate::runtime::clock::Instant;

/// The bounds of the interval between reads while no change stream reports handovers.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(5);
const MAX_READ_INTERVAL: Duration = Duration::from_millis(100);
/// The delay after a failed read.
const READ_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of names in one command.
const MAX_NAMES_PER_READ: usize = 1000;

/// Decides with reads when the waiters of this client should poll.
pub(super) struct LockMonitor {
    pub(super) store: Arc<Store>,
    pub(super) waiters: Arc<WaiterTable>,
    pub(super) events: Arc<dyn EventSink>,
    pub(super) client: ClientId,
    pub(super) request_timeout: Duration,
    /// True while no change stream reports handovers, so reads have to find them.
    pub(super) polling: AtomicBool,
    read_all_requested: AtomicBool,
    rescheduled: Notify,
}

impl LockMonitor {
    pub(super) fn new(
        store: Arc<Store>,
        waiters: Arc<WaiterTable>,
        events: Arc<dyn EventSink>,
        client: ClientId,
        request_timeout: Duration,
    ) -> Self {
        LockMonitor {
            store,
            waiters,
            events,
            client,
            request_timeout,
            polling: AtomicBool::new(false),
            read_all_requested: AtomicBool::new(false),
            rescheduled: Notify::new(),
        }
    }

    /// Reads all names with waiters, because the change stream may have missed handovers.
    pub(super) fn read_all(&self) {
        self.read_all_requested.store(true, Ordering::Release);
        self.rescheduled.notify_one();
    }

    /// Recalculates when the next read is due.
    pub(super) fn reschedule(&self) {
        self.rescheduled.notify_one();
    }

    /// Reads names when they are due. Never returns, so the caller has to cancel it.
    pub(super) async fn run(&self) {
        let mut interval = MIN_READ_INTERVAL;
        loop {
            let polling = self.polling.load(Ordering::Acquire);
            let wait =
                if polling { interval } else { Instant::now().until(self.waiters.next_read_at()) };
            tokio::select! {
                () = sleep(wait) => interval = (interval * 3 / 2).min(MAX_READ_INTERVAL),
                () = self.rescheduled.notified() => {
                    interval = MIN_READ_INTERVAL;
                    // A new waiter only changes the schedule, and needs no read yet.
                    if !self.read_all_requested.load(Ordering::Acquire) {
                        continue;
                    }
                }
            }
            let all = self.read_all_requested.swap(false, Ordering::AcqRel) || polling;
            let names = self.waiters.names_to_read((!all).then(Instant::now));
            for names in names.chunks(MAX_NAMES_PER_READ) {
                if self.read_and_wake(names).await {
                    interval = MIN_READ_INTERVAL;
                }
            }
        }
    }

    /// Reads these names, and wakes the waiters that must poll. Returns true if there are any.
    async fn read_and_wake(&self, names: &[Name]) -> bool {
        let rows = match timeout(self.request_timeout, self.read(names)).await {
            Ok(Ok(rows)) => rows,
            Ok(Err(error)) => {
                tracing::debug!(error = %self.store.explain(&error), "cannot read the holders");
                self.waiters.postpone(names, Instant::now().plus(READ_RETRY_DELAY));
                return false;
            }
            Err(_) => {
                self.waiters.postpone(names, Instant::now().plus(READ_RETRY_DELAY));
                return false;
            }
        };
        let to_wake = self.waiters.select_to_wake(names, &rows, Instant::now());
        for &owner in &to_wake {
            self.events.on_changed(owner);
        }
        !to_wake.is_empty()
    }

    async fn read(&self, names: &[Name]) -> Result<HashMap<String, LockSnapshot>, RequestError> {
        let ids: RawArrayBuf = names.iter().map(Name::as_str).collect();
        let is_date = rawdoc! { "$and": [
            { "$eq": [{ "$type": "$u" }, "date"] },
            { "$eq": [{ "$type": "$d" }, "date"] },
        ] };
        let has_holders = rawdoc! { "$eq": [{ "$type": "$h" }, "object"] };
        let of_client = rawdoc! { "$filter": {
            "input": { "$objectToArray": "$h" },
            "as": "h",
            "cond": { "$eq": ["$$h.v.c", self.client.to_string()] },
        } };
        let reply = self
            .store
            .run(rawdoc! {
                "aggregate": self.store.collection.as_str(),
                "pipeline": [
                    { "$match": { "_id": { "$in": ids } } },
                    { "$project": {
                        "n": 1,
                        // A document of another program can have any type here.
                        "holders": { "$cond": [has_holders, of_client, RawBson::Null] },
                        "left": { "$cond": [
                            is_date,
                            { "$subtract": [{ "$min": ["$u", "$d"] }, "$$NOW"] },
                            RawBson::Null,
                        ] },
                    } },
                ],
                "cursor": { "batchSize": MAX_NAMES_PER_READ as i32 },
                "maxTimeMS": super::pipeline::millis(self.request_timeout).max(1),
            })
            .await?;
        let rows = reply.get_document("cursor").and_then(|cursor| cursor.get_array("firstBatch"));
        Ok(rows.map_or_else(
            |_| HashMap::new(),
            |rows| {
                rows.iter()
                    .filter_map(Bson::as_document)
                    .filter_map(|row| self.parse_row(row))
                    .collect()
            },
        ))
    }

    fn parse_row(&self, row: &Document) -> Option<(String, LockSnapshot)> {
        let name = row.get_str("_id").ok()?.to_owned();
        let first =
            row.get_str("n").ok().and_then(|text| document::parse_waiter_ref(text, self.client));
        let snapshot = LockSnapshot {
            holders: row.get_array("holders").map_or_else(
                |_| Vec::new(),
                |holders| holders.iter().filter_map(holder_owner_id).collect(),
            ),
            first: first.map(|(owner, _)| owner),
            left_ms: row.get_i64("left").unwrap_or(i64::MIN / 2),
        };
        Some((name, snapshot))
    }
}

/// Returns the owner id in an entry of the holders.
fn holder_owner_id(holder: &Bson) -> Option<OwnerId> {
    holder.as_document()?.get_str("k").ok()?.strip_prefix('o')?.parse().ok()
}

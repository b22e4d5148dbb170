//! Reads the documents of contended locks, and wakes a waiter when its next attempt is likely to
//! succeed. This saves attempts, which are writes and cost more than reads. A read never grants a
//! lock, because it may return data that a failover later rolls back.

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

/// The shortest and longest intervals between reads if the server rejects change streams.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(5);
const MAX_READ_INTERVAL: Duration = Duration::from_millis(100);
/// The delay after a failed read.
const READ_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of locks that one command reads.
const MAX_NAMES_PER_READ: usize = 1000;

/// Reads contended locks to decide when this client's waiters should poll the server.
pub(super) struct LockMonitor {
    pub(super) store: Arc<Store>,
    pub(super) waiters: Arc<WaiterTable>,
    pub(super) events: Arc<dyn EventSink>,
    pub(super) client: ClientId,
    pub(super) request_timeout: Duration,
    /// True if the server has rejected the change stream. The monitor then detects handovers by
    /// reading the locks frequently.
    pub(super) is_stream_rejected: AtomicBool,
    should_read_all_locks: AtomicBool,
    schedule_changed: Notify,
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
            is_stream_rejected: AtomicBool::new(false),
            should_read_all_locks: AtomicBool::new(false),
            schedule_changed: Notify::new(),
        }
    }

    /// Requests a read of every lock with waiters, to find handovers that the change stream missed.
    pub(super) fn request_read_of_all_locks(&self) {
        self.should_read_all_locks.store(true, Ordering::Release);
        self.schedule_changed.notify_one();
    }

    /// Wakes the monitor so that it recalculates when to read a lock next.
    pub(super) fn reschedule(&self) {
        self.schedule_changed.notify_one();
    }

    /// Reads each contended lock at its scheduled time. Runs until the future is dropped.
    pub(super) async fn run(&self) {
        let mut interval = MIN_READ_INTERVAL;
        loop {
            let is_stream_rejected = self.is_stream_rejected.load(Ordering::Acquire);
            let wait = if is_stream_rejected {
                interval
            } else {
                Instant::now().until(self.waiters.next_read_at())
            };
            tokio::select! {
                () = sleep(wait) => interval = (interval * 3 / 2).min(MAX_READ_INTERVAL),
                () = self.schedule_changed.notified() => {
                    interval = MIN_READ_INTERVAL;
                    // Unless all locks must be read now, only recalculate how long to sleep.
                    if !self.should_read_all_locks.load(Ordering::Acquire) {
                        continue;
                    }
                }
            }
            let all =
                self.should_read_all_locks.swap(false, Ordering::AcqRel) || is_stream_rejected;
            let names = self.waiters.locks_due_for_read((!all).then(Instant::now));
            for names in names.chunks(MAX_NAMES_PER_READ) {
                if self.read_locks_and_wake_waiters(names).await {
                    interval = MIN_READ_INTERVAL;
                }
            }
        }
    }

    /// Reads these locks, and wakes the waiters that should poll. Returns true if it woke any.
    async fn read_locks_and_wake_waiters(&self, names: &[Name]) -> bool {
        let rows = match timeout(self.request_timeout, self.read_snapshots(names)).await {
            Ok(Ok(rows)) => rows,
            Ok(Err(error)) => {
                tracing::debug!(error = %self.store.translate_error(&error), "cannot read the holders");
                self.waiters.postpone_reads(names, Instant::now().plus(READ_RETRY_DELAY));
                return false;
            }
            Err(_) => {
                self.waiters.postpone_reads(names, Instant::now().plus(READ_RETRY_DELAY));
                return false;
            }
        };
        let to_wake = self.waiters.select_waiters_to_wake(names, &rows, Instant::now());
        for &owner in &to_wake {
            self.events.on_lock_changed(owner);
        }
        !to_wake.is_empty()
    }

    async fn read_snapshots(
        &self,
        names: &[Name],
    ) -> Result<HashMap<String, LockSnapshot>, RequestError> {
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
            .run_command(rawdoc! {
                "aggregate": self.store.collection.as_str(),
                "pipeline": [
                    { "$match": { "_id": { "$in": ids } } },
                    { "$project": {
                        "n": 1,
                        // In another program's document, these fields can have any type.
                        "holders": { "$cond": [has_holders, of_client, RawBson::Null] },
                        "left": { "$cond": [
                            is_date,
                            { "$subtract": [{ "$min": ["$u", "$d"] }, "$$NOW"] },
                            RawBson::Null,
                        ] },
                    } },
                ],
                "cursor": { "batchSize": MAX_NAMES_PER_READ as i32 },
                "maxTimeMS": super::pipeline::to_millis(self.request_timeout).max(1),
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
        let first = row
            .get_str("n")
            .ok()
            .and_then(|text| document::parse_waiter_reference(text, self.client));
        let snapshot = LockSnapshot {
            holders: row.get_array("holders").map_or_else(
                |_| Vec::new(),
                |holders| holders.iter().filter_map(parse_holder_id).collect(),
            ),
            first_waiter: first.map(|(owner, _)| owner),
            expires_in_ms: row.get_i64("left").unwrap_or(i64::MIN / 2),
        };
        Some((name, snapshot))
    }
}

/// Returns a holder's owner id, or `None` for a lease in its cooldown or a malformed entry.
fn parse_holder_id(holder: &Bson) -> Option<OwnerId> {
    holder.as_document()?.get_str("k").ok()?.strip_prefix('o')?.parse().ok()
}

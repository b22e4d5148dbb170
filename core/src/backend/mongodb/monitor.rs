//! Reads that show when a look is worth its write. They are only hints, because a majority may not
//! have the data yet.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mongodb::bson::{Bson, Document, RawArrayBuf, RawBson, rawdoc};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::document;
use super::error::Fault;
use super::store::Store;
use super::waiters::{Peeked, Waiting};
use crate::backend::EventSink;
use crate::name::Name;
use crate::protocol::owner::{ClientId, OwnerId};
use crate::runtime::clock::Instant;

/// The shortest and the longest pause between reads while no change stream reports handovers.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(100));
/// The pause after a failed read.
const AFTER_FAULT: Duration = Duration::from_millis(250);
/// The maximum number of names in one command.
const NAMES: usize = 1000;

pub(super) struct Peeker {
    pub(super) store: Arc<Store>,
    pub(super) waiting: Arc<Waiting>,
    pub(super) events: Arc<dyn EventSink>,
    pub(super) client: ClientId,
    pub(super) limit: Duration,
    /// True while no change stream reports handovers, so reads have to find them.
    pub(super) polling: AtomicBool,
    all_wanted: AtomicBool,
    changed: Notify,
}

impl Peeker {
    pub(super) fn new(
        store: Arc<Store>,
        waiting: Arc<Waiting>,
        events: Arc<dyn EventSink>,
        client: ClientId,
        limit: Duration,
    ) -> Self {
        Peeker {
            store,
            waiting,
            events,
            client,
            limit,
            polling: AtomicBool::new(false),
            all_wanted: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    /// Reads all names with waiters, because the change stream may have missed handovers.
    pub(super) fn peek_all(&self) {
        self.all_wanted.store(true, Ordering::Release);
        self.changed.notify_one();
    }

    /// Recalculates when the next read is due.
    pub(super) fn reschedule(&self) {
        self.changed.notify_one();
    }

    /// Reads names when they are due. Never returns, so the caller has to cancel it.
    pub(super) async fn run(&self) {
        let mut pause = PAUSES.0;
        loop {
            let polling = self.polling.load(Ordering::Acquire);
            let wait =
                if polling { pause } else { Instant::now().until(self.waiting.next_check()) };
            tokio::select! {
                () = sleep(wait) => pause = (pause * 3 / 2).min(PAUSES.1),
                () = self.changed.notified() => {
                    pause = PAUSES.0;
                    // A new waiter only changes the schedule, and needs no read yet.
                    if !self.all_wanted.load(Ordering::Acquire) {
                        continue;
                    }
                }
            }
            let all = self.all_wanted.swap(false, Ordering::AcqRel) || polling;
            let names = self.waiting.names((!all).then(Instant::now));
            for names in names.chunks(NAMES) {
                if self.peek(names).await {
                    pause = PAUSES.0;
                }
            }
        }
    }

    /// Reads these names, and wakes the waiters that must look. Returns true if there are any.
    async fn peek(&self, names: &[Name]) -> bool {
        let rows = match timeout(self.limit, self.read(names)).await {
            Ok(Ok(rows)) => rows,
            Ok(Err(fault)) => {
                tracing::debug!(error = %self.store.explain(&fault), "cannot read the holders");
                self.waiting.postpone(names, Instant::now().plus(AFTER_FAULT));
                return false;
            }
            Err(_) => {
                self.waiting.postpone(names, Instant::now().plus(AFTER_FAULT));
                return false;
            }
        };
        let looks = self.waiting.judge(names, &rows, Instant::now());
        for &owner in &looks {
            self.events.changed(owner);
        }
        !looks.is_empty()
    }

    async fn read(&self, names: &[Name]) -> Result<HashMap<String, Peeked>, Fault> {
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
        let answer = self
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
                "cursor": { "batchSize": NAMES as i32 },
                "maxTimeMS": super::pipeline::millis(self.limit).max(1),
            })
            .await?;
        let rows = answer.get_document("cursor").and_then(|cursor| cursor.get_array("firstBatch"));
        Ok(rows.map_or_else(
            |_| HashMap::new(),
            |rows| {
                rows.iter().filter_map(Bson::as_document).filter_map(|row| self.row(row)).collect()
            },
        ))
    }

    fn row(&self, row: &Document) -> Option<(String, Peeked)> {
        let name = row.get_str("_id").ok()?.to_owned();
        let first = row.get_str("n").ok().and_then(|text| document::word(text, self.client));
        let peeked = Peeked {
            holders: row.get_array("holders").map_or_else(
                |_| Vec::new(),
                |holders| holders.iter().filter_map(owner_in).collect(),
            ),
            first: first.map(|(owner, _)| owner),
            left: row.get_i64("left").unwrap_or(i64::MIN / 2),
        };
        Some((name, peeked))
    }
}

/// Returns the owner id in an entry of the holders.
fn owner_in(holder: &Bson) -> Option<OwnerId> {
    holder.as_document()?.get_str("k").ok()?.strip_prefix('o')?.parse().ok()
}

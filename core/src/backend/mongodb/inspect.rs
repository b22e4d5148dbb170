//! Administrative operations: listing, inspecting and force-releasing locks.

use std::time::Duration;

use futures_util::{TryFutureExt, TryStreamExt};
use mongodb::bson::{Bson, DateTime, Document, RawArrayBuf, RawDocumentBuf, doc, rawdoc};

use super::document::{self, SCHEMA_VERSION};
use super::error::RequestError;
use super::{MongoDbInner, pipeline};
use crate::backend::reply_within;
use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::protocol::messages::reported_limit;
use crate::protocol::timing::PollSchedule;
use crate::token::Token;

/// The length at which another program's document is truncated for display.
const MAX_FOREIGN_DOCUMENT_CHARS: usize = 1024;
const MAX_SHOWN_WAITERS: usize = 1000;
const LIST_BATCH_SIZE: i32 = 500;

/// A document, and the server's time when it was read.
struct DocumentWithServerTime<'a> {
    document: &'a Document,
    now: i64,
}

impl MongoDbInner {
    pub(super) async fn inspect(&self, name: &Name) -> Result<LockInfo> {
        let Some(row) = self.find_document(name).await? else {
            return Ok(LockInfo::new(name.as_str(), Vec::new(), Vec::new()));
        };
        let timed = self.parse_row(&row)?;
        match document::check_all_fields(timed.document, name.as_str()) {
            Ok(()) => Ok(timed.lock_info(name.as_str())),
            Err(error) if error.kind() == ErrorKind::Unsupported => Err(error),
            Err(_) => Ok(timed.foreign_lock_info(name.as_str())),
        }
    }

    /// Returns all locks that have holders or waiters.
    pub(super) async fn list(&self) -> Result<Vec<LockInfo>> {
        let command = rawdoc! {
            "aggregate": self.store.collection.as_str(),
            "pipeline": [
                { "$match": {
                    "v": SCHEMA_VERSION,
                    "_id": { "$type": "string" },
                    "$or": [{ "h": { "$ne": {} } }, { "n": { "$ne": "" } }],
                } },
                server_time_stage(),
            ],
            "cursor": { "batchSize": LIST_BATCH_SIZE },
            "readConcern": { "level": "majority" },
        };
        let mut infos = Vec::new();
        let translate_error =
            |error: mongodb::error::Error| self.store.translate_error(&RequestError::from(error));
        let listing = self.store.login.run(|database| {
            let command = command.clone();
            async move { database.run_raw_cursor_command(command).await }
        });
        let listing = listing.map_err(|error| self.store.translate_error(&error));
        let (timeout, server) = (self.request_timeout, &self.store.deployment);
        let mut rows = reply_within(timeout, server, listing).await?;
        while let Some(row) =
            reply_within(timeout, server, rows.try_next().map_err(translate_error)).await?
        {
            let timed = self.parse_row(&row)?;
            let Ok(name) = timed.document.get_str("_id") else { continue };
            if document::check_all_fields(timed.document, name).is_err() {
                continue;
            }
            let info = timed.lock_info(name);
            if info.is_in_use() {
                infos.push(info);
            }
        }
        Ok(infos)
    }

    pub(super) async fn force_release(&self, name: &Name) -> Result<bool> {
        // Try twice, because the lock may change hands between the read and the update.
        for _ in 0..2 {
            let Some(row) = self.find_document(name).await? else {
                return Ok(false);
            };
            let timed = self.parse_row(&row)?;
            document::check_all_fields(timed.document, name.as_str())?;
            let holders = timed.holders();
            let Some(newest) = holders.iter().filter_map(|holder| holder.token).max() else {
                return Ok(false);
            };
            if self.revoke_leases(name, newest).await? {
                return Ok(true);
            }
        }
        Err(Error::unavailable(
            "the lock changed hands meanwhile, so nothing was released; inspect it again",
        ))
    }

    /// Revokes the leases with a token up to `newest`. Returns false if there are none.
    pub(super) async fn revoke_leases(&self, name: &Name, newest: Token) -> Result<bool> {
        let newest = newest.get() as i64;
        let is_revoked = rawdoc! { "$map": {
            "input": { "$objectToArray": "$h" }, "as": "h", "in": { "$lte": ["$$h.v.t", newest] },
        } };
        let filter = rawdoc! {
            "_id": name.as_str(),
            "v": SCHEMA_VERSION,
            "$expr": { "$anyElementTrue": is_revoked },
        };
        self.revoke(filter, pipeline::force_release(self.client, newest)).await
    }

    pub(super) async fn force_release_lease(&self, name: &Name, token: Token) -> Result<bool> {
        let holders = self.inspect(name).await?.holders;
        let Some(holder) = holders.iter().find(|holder| holder.token == Some(token)) else {
            return Ok(false);
        };
        // A cooldown has another key, so the filter never matches it.
        let (lease, token) = (format!("h.o{}", holder.owner), token.get() as i64);
        let filter = doc! {
            "_id": name.as_str(),
            "v": SCHEMA_VERSION,
            format!("{lease}.t"): token,
            "$expr": { "$gt": [format!("${lease}.u"), "$$NOW"] },
        };
        let pipeline = pipeline::force_release_lease(self.client, token);
        self.revoke(pipeline::to_raw_document(&filter), pipeline).await
    }

    /// Runs a pipeline that revokes leases. Returns false if the filter doesn't match.
    async fn revoke(&self, filter: RawDocumentBuf, pipeline: RawArrayBuf) -> Result<bool> {
        let fields = rawdoc! { "_id": 1 };
        let update =
            self.store.find_and_modify(filter, pipeline, false, fields, self.request_timeout);
        Ok(update.await.map_err(|error| self.store.translate_error(&error))?.is_some())
    }

    async fn find_document(&self, name: &Name) -> Result<Option<Document>> {
        let command = rawdoc! {
            "aggregate": self.store.collection.as_str(),
            "pipeline": [{ "$match": { "_id": name.as_str() } }, server_time_stage()],
            "cursor": {},
            "readConcern": { "level": "majority" },
            "maxTimeMS": pipeline::to_millis(self.request_timeout).max(1),
        };
        let reply = self
            .store
            .run_command(command)
            .await
            .map_err(|error| self.store.translate_error(&error))?;
        let batch = reply.get_document("cursor").and_then(|c| c.get_array("firstBatch"));
        let rows = batch.map_err(|_| self.store.deployment.unexpected_reply("an inspection"))?;
        Ok(rows.first().and_then(Bson::as_document).cloned())
    }

    fn parse_row<'a>(&self, row: &'a Document) -> Result<DocumentWithServerTime<'a>> {
        match (row.get_document("document"), row.get_datetime("now")) {
            (Ok(document), Ok(now)) => {
                Ok(DocumentWithServerTime { document, now: now.timestamp_millis() })
            }
            _ => Err(self.store.deployment.unexpected_reply("an inspection")),
        }
    }
}

/// Returns a stage that outputs each document together with the server's current time. The client
/// computes durations from these, because doing so on the server could fail on a document that
/// another program wrote.
fn server_time_stage() -> RawDocumentBuf {
    rawdoc! { "$project": { "document": "$$ROOT", "now": "$$NOW" } }
}

impl DocumentWithServerTime<'_> {
    fn lock_info(&self, name: &str) -> LockInfo {
        LockInfo::new(name, self.holders(), self.waiters())
    }

    /// Returns the unexpired leases, sorted by token.
    fn holders(&self) -> Vec<HolderInfo> {
        let holder = |(key, lease): (&String, &Bson)| {
            let lease = lease.as_document()?;
            let left = lease.get_datetime("u").ok()?.timestamp_millis() - self.now;
            let (state, owner) = match key.split_at_checked(1)? {
                ("r", owner) => (LockState::Cooldown, owner),
                (_, owner) => (LockState::Held, owner),
            };
            (left > 0).then(|| HolderInfo {
                state,
                owner: owner.to_owned(),
                token: lease.get_i64("t").ok().and_then(|t| Token::new(u64::try_from(t).ok()?)),
                held: self.elapsed_since(lease.get_datetime("a").ok()),
                ttl_left: Some(duration_from_millis(left)),
                limit: lease.get_i64("n").ok().and_then(|n| reported_limit(u32::try_from(n).ok()?)),
                metadata: string_field(lease, "m"),
                ..HolderInfo::default()
            })
        };
        let holders = self.document.get_document("h").into_iter().flatten();
        let mut holders: Vec<_> = holders.filter_map(holder).collect();
        holders.sort_by_key(|holder| holder.token);
        holders
    }

    fn foreign_lock_info(&self, name: &str) -> LockInfo {
        let holder = HolderInfo {
            state: LockState::Foreign,
            owner: self.document.to_string().chars().take(MAX_FOREIGN_DOCUMENT_CHARS).collect(),
            limit: Some(1),
            ..HolderInfo::default()
        };
        LockInfo::new(name, vec![holder], Vec::new())
    }

    /// Returns the queue without the expired entries, which stay until the next handover.
    fn waiters(&self) -> Vec<WaiterInfo> {
        let Ok(queue) = self.document.get_document("q") else {
            return Vec::new();
        };
        let waiter = |(key, entry): (&String, &Bson)| {
            let entry = entry.as_document()?;
            let ttl = duration_from_millis(entry.get_i64("ttl").ok()?);
            if self.elapsed_since(entry.get_datetime("s").ok())?
                >= PollSchedule::SLOW.waiter_ttl(ttl)
            {
                return None;
            }
            Some(WaiterInfo {
                owner: key.strip_prefix('o')?.to_owned(),
                waiting: self.elapsed_since(entry.get_datetime("e").ok())?,
                metadata: string_field(entry, "m"),
                ..WaiterInfo::default()
            })
        };
        queue.iter().filter_map(waiter).take(MAX_SHOWN_WAITERS).collect()
    }

    fn elapsed_since(&self, at: Option<&DateTime>) -> Option<Duration> {
        at.map(|at| duration_from_millis(self.now - at.timestamp_millis()))
    }
}

fn string_field(document: &Document, field: &str) -> Option<String> {
    document.get_str(field).ok().map(str::to_owned)
}

fn duration_from_millis(millis: i64) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

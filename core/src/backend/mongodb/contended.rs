//! Short updates for an exclusive lock that passes from waiter to waiter.
//!
//! The server spends most of the full pipeline's time on parsing it. These updates only cover the
//! commonest case, and the client falls back to the full pipeline if their filters match nothing.

use mongodb::bson::{Document, RawArrayBuf, doc, rawdoc};

use super::MongoDbInner;
use super::document::{self, SCHEMA_VERSION};
use super::error::RequestError;
use super::pipeline::{
    MAX_WAITERS, claim_window, next_token, owner_key, single_set_stage_pipeline, to_millis,
    to_raw_document, waiter_expiry, waiter_reference,
};
use super::renew::lease_filter;
use crate::protocol::messages::LockRequest;
use crate::token::Token;

impl MongoDbInner {
    /// Appends a new waiter to the queue of an exclusive lease, and returns the updated document.
    pub(super) async fn fast_enqueue(
        &self,
        waiter: &LockRequest,
    ) -> Result<Option<Document>, RequestError> {
        let key = owner_key(waiter.owner);
        let is_exclusive =
            doc! { "$and": [{ "$eq": ["$$first.v.n", 1] }, { "$gt": ["$$first.v.u", "$$NOW"] }] };
        let filter = to_raw_document(&doc! {
            "_id": waiter.name.as_str(),
            "v": SCHEMA_VERSION,
            format!("h.{key}"): { "$exists": false },
            format!("q.{key}"): { "$exists": false },
            "x.o": { "$ne": waiter.owner.to_string() },
            "$expr": { "$and": [
                document::with_first_entry("$h", is_exclusive),
                { "$lt": [{ "$size": document::entries("$q") }, MAX_WAITERS] },
            ] },
        });
        let pipeline = single_set_stage_pipeline(doc! {
            format!("q.{key}"): { "$mergeObjects": [{
                "c": self.client.to_string(),
                "ttl": to_millis(waiter.ttl),
                "s": "$$NOW",
                "e": "$$NOW",
                "m": { "$literal": waiter.metadata.to_string() },
                "n": i64::from(waiter.limit),
                "w": claim_window(waiter),
            }] },
            "n": { "$cond": [{ "$eq": ["$n", ""] }, format!("{}:{}", self.client, waiter.owner), "$n"] },
            "w": "",
            "z": "$$NOW",
        });
        let fields = document::projection_for_acquire(waiter.owner, self.client);
        let timeout = self.request_timeout_for(waiter.ttl);
        let found = self.store.find_and_modify(filter, pipeline, false, fields, timeout).await?;
        self.uncontended.set_has_queue(&waiter.name, found.is_some());
        Ok(found)
    }

    /// Reserves the lock of this exclusive lease for the first waiter. Returns false if the lease has
    /// ended, or unless that waiter is alive and exclusive too.
    pub(super) async fn fast_handover(
        &self,
        waiter: &LockRequest,
        token: Token,
    ) -> Result<bool, RequestError> {
        let can_enter = doc! { "$and": [
            { "$eq": ["$$first.v.n", 1] }, { "$gt": [waiter_expiry("$$first.v"), "$$NOW"] },
        ] };
        let mut filter = lease_filter(waiter, token);
        filter.insert("$and", vec![doc! { "$expr": document::with_first_entry("$q", can_enter) }]);
        let (filter, fields) = (to_raw_document(&filter), rawdoc! { "n": 1, "w": 1 });
        let timeout = self.request_timeout_for(waiter.ttl);
        let found =
            self.store.find_and_modify(filter, handover_pipeline(), false, fields, timeout).await?;
        let has_queue =
            found.as_ref().is_some_and(|it| it.get_str("n").is_ok_and(|n| !n.is_empty()));
        self.uncontended.set_has_queue(&waiter.name, has_queue);
        Ok(found.inspect(|it| self.monitor.wake_announced(&waiter.name, it)).is_some())
    }
}

/// Returns the pipeline that replaces the only lease by a reservation for the first waiter.
fn handover_pipeline() -> RawArrayBuf {
    // As in the full pipeline, the claim window starts no earlier than the waiter's last heartbeat.
    let until = doc! { "$add": [
        { "$max": ["$$NOW", "$$first.v.s"] }, { "$min": ["$$first.v.ttl", "$$first.v.w"] },
    ] };
    let reservation = doc! {
        "c": "$$first.v.c", "ttl": "$$first.v.ttl", "a": "$$NOW", "k": "hand",
        "m": "$$first.v.m", "n": "$$first.v.n", "t": "$$token", "u": &until,
    };
    let changes = doc! {
        "t": "$$token",
        "h": { "$arrayToObject": [[{ "k": "$$first.k", "v": reservation }]] },
        "u": until,
        "q": { "$arrayToObject": { "$slice": ["$$queue", 1, { "$size": "$$queue" }] } },
        "n": { "$ifNull": [waiter_reference("$$second"), ""] },
        "w": { "$concat": [" ", waiter_reference("$$first")] },
        "z": "$$NOW",
    };
    let variables = doc! {
        "first": { "$arrayElemAt": ["$$queue", 0] },
        "second": { "$arrayElemAt": ["$$queue", 1] },
        "token": next_token(),
    };
    let stage = doc! { "$replaceWith": { "$let": {
        "vars": { "queue": { "$objectToArray": "$q" } },
        "in": { "$let": { "vars": variables, "in": { "$mergeObjects": ["$$ROOT", changes] } } },
    } } };
    RawArrayBuf::from_iter([to_raw_document(&stage)])
}

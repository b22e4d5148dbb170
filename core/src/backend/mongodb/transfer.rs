//! Gives an exclusive lease to a new owner, in one update that leaves the queue alone.

use mongodb::bson::{Document, RawArrayBuf, doc, rawdoc};

use super::MongoDbInner;
use super::document::{SCHEMA_VERSION, foreign_document_error};
use super::pipeline::{TOMBSTONE_TTL_MS, next_token, owner_key, to_millis, to_raw_document};
use super::renew::extension_pipeline;
use crate::error::Result;
use crate::protocol::messages::{AcquireReply, LockRequest, Predecessor};
use crate::protocol::owner::ClientId;
use crate::protocol::timing::Validity;
use crate::token::Token;

impl MongoDbInner {
    pub(super) async fn transfer(
        &self,
        from: Predecessor,
        to: &LockRequest,
    ) -> Result<AcquireReply> {
        let (filter, pipeline) =
            (to_raw_document(&filter(from, to)), pipeline(from, to, self.client));
        let (fields, timeout) = (rawdoc! { "t": 1 }, self.request_timeout_for(to.ttl));
        let found = self.store.find_and_modify(filter, pipeline, false, fields, timeout).await;
        let Some(found) = found.map_err(|error| self.store.translate_error(&error))? else {
            return Ok(AcquireReply::Busy);
        };
        let token = found.get_i64("t").ok().and_then(|token| Token::new(token.try_into().ok()?));
        Ok(AcquireReply::Granted(token.ok_or_else(foreign_document_error)?, Validity::FullTtl))
    }
}

/// Matches while either owner has the lease, unless the new owner has withdrawn.
fn filter(from: Predecessor, to: &LockRequest) -> Document {
    let (old, new) = (owner_key(from.owner), owner_key(to.owner));
    doc! {
        "_id": to.name.as_str(),
        "v": SCHEMA_VERSION,
        "x.o": { "$ne": to.owner.to_string() },
        "$or": [{ format!("h.{old}.t"): from.token.get() as i64 }, { format!("h.{new}.k"): "own" }],
        "$expr": { "$gt": ["$u", "$$NOW"] },
    }
}

fn pipeline(from: Predecessor, to: &LockRequest, client: ClientId) -> RawArrayBuf {
    let key = owner_key(to.owner);
    let token = doc! { "$ifNull": [format!("$h.{key}.t"), next_token()] };
    let lease = doc! {
        "c": client.to_string(),
        "ttl": to_millis(to.ttl),
        "a": { "$ifNull": [format!("$h.{key}.a"), "$$NOW"] },
        "k": "own",
        "m": { "$literal": to.metadata.to_string() },
        "n": 1_i64,
        "t": token.clone(),
        "u": { "$max": [format!("$h.{key}.u"), { "$add": ["$$NOW", to_millis(to.ttl)] }] },
    };
    // `$set` would merge a plain document into the holders, and so keep the old lease.
    let mut fields = doc! { "t": token, "h": { "$mergeObjects": [{ key: lease }] }, "z": "$$NOW" };
    if from.needs_tombstone {
        let expiry = doc! { "$add": ["$$NOW", TOMBSTONE_TTL_MS] };
        let tombstone = doc! { "o": from.owner.to_string(), "e": expiry };
        fields.insert("x", doc! { "$concatArrays": ["$x", [tombstone]] });
    }
    extension_pipeline(fields)
}

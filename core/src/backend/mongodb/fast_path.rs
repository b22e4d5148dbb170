//! The fast path for uncontended locks and for claims, where a filter replaces most of the pipeline.
//!
//! If the filter matches nothing, the client falls back to the full pipeline. If the reply to a
//! fast-path grant is lost, the retry also falls back, and finds the granted lease.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use mongodb::bson::{Bson, Document, RawArrayBuf, RawDocumentBuf, doc, rawdoc};

use super::document::SCHEMA_VERSION;
use super::error::RequestError;
use super::pipeline::{
    MAX_CLAIM_WINDOW_MS, epoch, next_token, owner_key, purge_date, single_set_stage_pipeline,
    to_millis, to_raw_document,
};
use super::renew::{extension_pipeline, lease_filter};
use super::{MongoDbInner, document};
use crate::error::Result;
use crate::name::Name;
use crate::protocol::messages::LockRequest;
use crate::protocol::owner::ClientId;
use crate::token::Token;

/// The number of cache entries. If two lock names hash to the same entry, the evicted one just
/// misses the fast path.
const CACHE_SIZE: usize = 4096;
/// The bit of a cache entry that is set if the lock was contended.
const CONTENDED_BIT: u64 = 1;
/// The bit that is also set if the updates of `contended.rs` will probably match.
const QUEUE_BIT: u64 = 2;

/// A cache of exclusive locks that recently had no contention, and so can try the fast path. A
/// stale entry only costs one extra command.
pub(super) struct UncontendedCache {
    hasher: RandomState,
    entries: Box<[AtomicU64]>,
}

impl UncontendedCache {
    pub(super) fn new() -> Self {
        let entries = (0..CACHE_SIZE).map(|_| AtomicU64::new(0)).collect();
        UncontendedCache { hasher: RandomState::new(), entries }
    }

    pub(super) fn contains(&self, name: &Name) -> bool {
        let (entry, fingerprint) = self.entry_and_fingerprint(name);
        entry.load(Ordering::Relaxed) == fingerprint
    }

    /// Returns true if the lock was contended, and no release has found it without waiters since.
    pub(super) fn is_contended(&self, name: &Name) -> bool {
        let (entry, fingerprint) = self.entry_and_fingerprint(name);
        entry.load(Ordering::Relaxed) & !QUEUE_BIT == fingerprint | CONTENDED_BIT
    }

    /// Returns true if the last claim or handover of this lock has left a waiter in its queue.
    pub(super) fn has_queue(&self, name: &Name) -> bool {
        let (entry, fingerprint) = self.entry_and_fingerprint(name);
        entry.load(Ordering::Relaxed) == fingerprint | CONTENDED_BIT | QUEUE_BIT
    }

    /// Marks a lock as contended, and records if it has a queue.
    pub(super) fn set_has_queue(&self, name: &Name, has_queue: bool) {
        let (entry, fingerprint) = self.entry_and_fingerprint(name);
        let queue_bit = if has_queue { QUEUE_BIT } else { 0 };
        entry.store(fingerprint | CONTENDED_BIT | queue_bit, Ordering::Relaxed);
    }

    /// Disables the fast path for a lock that is contended.
    pub(super) fn mark_contended(&self, name: &Name) {
        self.set_has_queue(name, self.has_queue(name));
    }

    /// Records a release that left no waiters, which enables the fast path for this lock. After
    /// contention, it takes two such releases to enable it again.
    pub(super) fn record_uncontended_release(&self, name: &Name) {
        let (entry, fingerprint) = self.entry_and_fingerprint(name);
        entry.store(if self.is_contended(name) { 0 } else { fingerprint }, Ordering::Relaxed);
    }

    fn entry_and_fingerprint(&self, name: &Name) -> (&AtomicU64, u64) {
        let hash = self.hasher.hash_one(name);
        // Set the top bit so that a fingerprint is never zero, which means an empty entry. Clear
        // the lowest bits, which are reserved for the flags.
        (&self.entries[hash as usize % CACHE_SIZE], (hash | 1 << 63) & !(CONTENDED_BIT | QUEUE_BIT))
    }
}

impl MongoDbInner {
    /// Takes the lock if it is free and its document has no waiters and no tombstones.
    pub(super) async fn fast_grant(
        &self,
        waiter: &LockRequest,
    ) -> Result<Option<Token>, RequestError> {
        let filter = free_filter(&waiter.name);
        let pipeline = RawArrayBuf::from_iter([grant_stage(waiter, self.client)]);
        let fields = rawdoc! { "v": 1, "t": 1 };
        let timeout = self.request_timeout_for(waiter.ttl);
        let Some(found) =
            self.store.find_and_modify(filter, pipeline, false, fields, timeout).await?
        else {
            return Ok(None);
        };
        // If the collection has a collation, the filter may have matched a different lock name.
        // Fall back to the full pipeline, which reports that as an error.
        if document::check_version_and_name(&found, waiter.name.as_str()).is_err() {
            return Ok(None);
        }
        let token = found.get_i64("t").ok().and_then(|token| u64::try_from(token).ok());
        Ok(token.and_then(Token::new))
    }

    /// Takes the lock for a full ttl if it is reserved for this waiter.
    pub(super) async fn fast_claim(
        &self,
        waiter: &LockRequest,
    ) -> Result<Option<Token>, RequestError> {
        let key = owner_key(waiter.owner);
        let filter = to_raw_document(&doc! {
            "_id": waiter.name.as_str(),
            "v": SCHEMA_VERSION,
            format!("h.{key}.k"): "hand",
            "$expr": { "$gt": [format!("$h.{key}.u"), "$$NOW"] },
        });
        let next_limit = to_raw_document(&document::with_first_entry("$q", "$$first.v.n"));
        let fields = rawdoc! { "token": format!("$h.{key}.t"), "next_limit": next_limit };
        let timeout = self.request_timeout_for(waiter.ttl);
        let pipeline = match waiter.limit {
            1 => exclusive_claim_pipeline(&key, waiter),
            _ => claim_pipeline(&key),
        };
        let found = self.store.find_and_modify(filter, pipeline, false, fields, timeout).await?;
        if let Some(found) = &found {
            let is_next_exclusive = found.get_i64("next_limit").is_ok_and(|limit| limit == 1);
            self.uncontended.set_has_queue(&waiter.name, waiter.limit == 1 && is_next_exclusive);
        }
        let token = found.and_then(|found| u64::try_from(found.get_i64("token").ok()?).ok());
        Ok(token.and_then(Token::new))
    }

    /// Releases this exclusive lease if it is still held and has no waiter. Returns false
    /// otherwise, so that the caller must fall back to the full pipeline.
    pub(super) async fn fast_release(
        &self,
        waiter: &LockRequest,
        token: Token,
    ) -> Result<bool, RequestError> {
        let mut filter = lease_filter(waiter, token);
        filter.insert("q", doc! {});
        let statement = rawdoc! { "q": to_raw_document(&filter), "u": release_pipeline() };
        let timeout = self.request_timeout_for(waiter.ttl);
        let write = self.store.update_batch(RawArrayBuf::from_iter([statement]), timeout).await?;
        if write.matched == 0 {
            self.uncontended.mark_contended(&waiter.name);
        }
        Ok(write.matched == 1)
    }
}

/// Returns a filter that matches a lock's document only if it has no holders, waiters or tombstones.
pub(super) fn free_filter(name: &Name) -> RawDocumentBuf {
    rawdoc! {
        "_id": name.as_str(),
        "v": SCHEMA_VERSION,
        "h": {},
        "q": {},
        "x": [],
        "t": { "$type": "long", "$gt": 0_i64 },
        "u": { "$type": "date" },
    }
}

/// Returns a stage that grants the lock unconditionally. The caller must use [`free_filter`].
pub(super) fn grant_stage(waiter: &LockRequest, client: ClientId) -> RawDocumentBuf {
    let until = doc! { "$add": ["$$NOW", to_millis(waiter.ttl)] };
    let mut holders = Document::new();
    holders.insert(
        owner_key(waiter.owner),
        doc! {
            "c": client.to_string(),
            "ttl": to_millis(waiter.ttl),
            "a": "$$NOW",
            "k": "own",
            "m": { "$literal": waiter.metadata.to_string() },
            "n": i64::from(waiter.limit),
            "t": next_token(),
            "u": until.clone(),
        },
    );
    to_raw_document(&doc! { "$set": {
        "t": next_token(),
        // `$set` would merge a plain document into the existing holders (`h`). Wrapping the
        // document in `$cond` makes `$set` replace them.
        "h": { "$cond": [true, holders, null] },
        "u": until.clone(),
        "z": "$$NOW",
        "purge": purge_date(until.into()),
    } })
}

/// Returns a single stage that claims a reservation which is the lock's only lease.
fn exclusive_claim_pipeline(key: &str, waiter: &LockRequest) -> RawArrayBuf {
    let end = doc! { "$add": ["$$NOW", to_millis(waiter.ttl)] };
    let until = doc! { "$max": [format!("$h.{key}.u"), end] };
    single_set_stage_pipeline(doc! {
        format!("h.{key}.k"): "own",
        format!("h.{key}.u"): &until,
        "u": &until,
        "w": "",
        "z": "$$NOW",
        "purge": purge_date(until.into()),
    })
}

/// Returns a short pipeline that claims a reservation. It also restarts the claim window of the
/// waiters that were admitted with this one, because the server runs their claims one at a time.
fn claim_pipeline(key: &str) -> RawArrayBuf {
    let extended = |kind: &str, millis: Bson| {
        let until = doc! { "$max": ["$$this.v.u", { "$add": ["$$NOW", millis] }] };
        doc! { "k": "$$this.k", "v": { "$mergeObjects": ["$$this.v", { "k": kind, "u": until }] } }
    };
    let is_of_same_handover = doc! { "$and": [
        { "$eq": ["$$this.v.k", "hand"] },
        { "$eq": ["$$this.v.a", format!("$h.{key}.a")] },
    ] };
    let window = doc! { "$min": ["$$this.v.ttl", MAX_CLAIM_WINDOW_MS] };
    let holders = doc! { "$map": { "input": { "$objectToArray": "$h" }, "in": { "$cond": [
        { "$eq": ["$$this.k", key] },
        extended("own", "$$this.v.ttl".into()),
        { "$cond": [is_of_same_handover, extended("hand", window.into()), "$$this"] },
    ] } } };
    extension_pipeline(doc! { "h": { "$arrayToObject": holders }, "w": "", "z": "$$NOW" })
}

/// Returns a short pipeline that removes all leases. The caller's filter must match only if the
/// caller holds the lock and the queue is empty.
pub(super) fn release_pipeline() -> RawArrayBuf {
    single_set_stage_pipeline(doc! { "h": { "$literal": {} }, "u": epoch(), "z": "$$NOW" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g5_the_fast_path_is_for_names_without_other_waiters() {
        let uncontended = UncontendedCache::new();
        let name = Name::new("n").unwrap();
        assert!(!uncontended.contains(&name));
        uncontended.record_uncontended_release(&name);
        assert!(uncontended.contains(&name));
        uncontended.mark_contended(&name);
        assert!(!uncontended.contains(&name));
        uncontended.record_uncontended_release(&name);
        assert!(!uncontended.contains(&name), "it was contended since the last release");
        uncontended.record_uncontended_release(&name);
        assert!(uncontended.contains(&name));
        assert!(!uncontended.contains(&Name::new("m").unwrap()));
    }
}

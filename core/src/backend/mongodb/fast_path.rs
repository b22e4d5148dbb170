//! The fast path for an uncontended lock: a filter replaces most of the pipeline.
//!
//! If the filter matches nothing, the full pipeline follows. The full pipeline also finds a grant
//! if the reply to the fast path was lost.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use mongodb::bson::{RawArrayBuf, cstr, rawdoc};

use super::document::SCHEMA_VERSION;
use super::error::RequestError;
use super::renew::lease_filter;
use super::{MongoDbInner, document, pipeline};
use crate::error::Result;
use crate::name::Name;
use crate::protocol::messages::LockRequest;
use crate::token::Token;

/// The number of entries in the cache. A name that loses its entry to another name takes the full
/// pipeline once.
const CACHE_SIZE: usize = 4096;
/// The bit of a cache entry that is set if the lock was contended.
const CONTENDED_BIT: u64 = 1;

/// Remembers the names that only this client used lately, for exclusive locks. A wrong entry costs
/// one command that matches nothing.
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
        let (entry, fingerprint) = self.entry(name);
        entry.load(Ordering::Relaxed) == fingerprint
    }

    /// Removes a name because another waiter uses it.
    pub(super) fn remove(&self, name: &Name) {
        let (entry, fingerprint) = self.entry(name);
        entry.store(fingerprint | CONTENDED_BIT, Ordering::Relaxed);
    }

    /// Adds a name after a release that left no waiter. A name that was removed needs two such
    /// releases.
    pub(super) fn add(&self, name: &Name) {
        let (entry, fingerprint) = self.entry(name);
        let next = if entry.load(Ordering::Relaxed) == fingerprint | CONTENDED_BIT {
            0
        } else {
            fingerprint
        };
        entry.store(next, Ordering::Relaxed);
    }

    fn entry(&self, name: &Name) -> (&AtomicU64, u64) {
        let hash = self.hasher.hash_one(name);
        // Zero is an empty entry, and the lowest bit is `CONTENDED_BIT`.
        (&self.entries[hash as usize % CACHE_SIZE], (hash | 1 << 63) & !CONTENDED_BIT)
    }
}

impl MongoDbInner {
    /// Takes the lock if it is free and its document has no waiters and no tombstones.
    pub(super) async fn fast_grant(
        &self,
        waiter: &LockRequest,
    ) -> Result<Option<Token>, RequestError> {
        let filter = rawdoc! {
            "_id": waiter.name.as_str(),
            "v": SCHEMA_VERSION,
            "h": {},
            "q": {},
            "x": [],
            "t": { "$gt": 0_i64 },
        };
        let pipeline = pipeline::fast_grant(waiter, self.client);
        let fields = rawdoc! { "v": 1, "t": 1 };
        let timeout = self.timeout_for(waiter.ttl);
        let Some(found) =
            self.store.find_and_modify(filter, pipeline, false, fields, timeout).await?
        else {
            return Ok(None);
        };
        // A collation can match another name. The full pipeline returns that error.
        if document::check(&found, waiter.name.as_str()).is_err() {
            return Ok(None);
        }
        let token = found.get_i64("t").ok().and_then(|token| u64::try_from(token).ok());
        Ok(token.and_then(Token::new))
    }

    /// Releases the lease if it is still held and has no waiters. Returns false if the full
    /// pipeline is necessary.
    pub(super) async fn fast_release(
        &self,
        waiter: &LockRequest,
        token: Token,
    ) -> Result<bool, RequestError> {
        let mut statements = RawArrayBuf::new();
        let mut filter = lease_filter(waiter, token);
        filter.append(cstr!("q"), rawdoc! {});
        statements.push(rawdoc! { "q": filter, "u": pipeline::fast_release() });
        Ok(self.store.update(statements, self.timeout_for(waiter.ttl)).await? == 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g5_the_fast_path_is_for_names_without_other_waiters() {
        let uncontended = UncontendedCache::new();
        let name = Name::new("n").unwrap();
        assert!(!uncontended.contains(&name));
        uncontended.add(&name);
        assert!(uncontended.contains(&name));
        uncontended.remove(&name);
        assert!(!uncontended.contains(&name));
        uncontended.add(&name);
        assert!(!uncontended.contains(&name), "it was contended since the last release");
        uncontended.add(&name);
        assert!(uncontended.contains(&name));
        assert!(!uncontended.contains(&Name::new("m").unwrap()));
    }
}

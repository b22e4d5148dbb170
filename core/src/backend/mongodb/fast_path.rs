//! The short form of the steps, for an uncontended lock: a filter replaces most of the pipeline.
//!
//! If the filter matches nothing, the full step follows. The full step also finds a grant if the
//! answer to a short form was lost.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use mongodb::bson::{RawArrayBuf, cstr, rawdoc};

use super::document::LAYOUT;
use super::error::Fault;
use super::renew::of_lease;
use super::{Shared, document, pipeline};
use crate::error::Result;
use crate::name::Name;
use crate::protocol::messages::LockRequest;
use crate::token::Token;

/// The number of entries in the cache. A name that loses its entry to another name takes the full
/// step once.
const NAMES: usize = 4096;
/// The last bit of an entry: the lock was contended.
const CONTENDED: u64 = 1;

/// Remembers the names that only this client used lately, for exclusive locks. A wrong entry costs
/// one command that matches nothing.
pub(super) struct UncontendedCache {
    hasher: RandomState,
    entries: Box<[AtomicU64]>,
}

impl UncontendedCache {
    pub(super) fn new() -> Self {
        let entries = (0..NAMES).map(|_| AtomicU64::new(0)).collect();
        UncontendedCache { hasher: RandomState::new(), entries }
    }

    pub(super) fn contains(&self, name: &Name) -> bool {
        let (entry, mark) = self.entry(name);
        entry.load(Ordering::Relaxed) == mark
    }

    /// Removes a name because another waiter uses it.
    pub(super) fn remove(&self, name: &Name) {
        let (entry, mark) = self.entry(name);
        entry.store(mark | CONTENDED, Ordering::Relaxed);
    }

    /// Adds a name after a release that left no waiter. A name that was removed needs two such
    /// releases.
    pub(super) fn add(&self, name: &Name) {
        let (entry, mark) = self.entry(name);
        let next = if entry.load(Ordering::Relaxed) == mark | CONTENDED { 0 } else { mark };
        entry.store(next, Ordering::Relaxed);
    }

    fn entry(&self, name: &Name) -> (&AtomicU64, u64) {
        let hash = self.hasher.hash_one(name);
        // Zero is an empty entry, and the last bit has a meaning of its own.
        (&self.entries[hash as usize % NAMES], (hash | 1 << 63) & !CONTENDED)
    }
}

impl Shared {
    /// Takes the lock if it is free and its document has no waiters and no tombstones.
    pub(super) async fn short_grant(&self, waiter: &LockRequest) -> Result<Option<Token>, Fault> {
        let filter = rawdoc! {
            "_id": waiter.name.as_str(),
            "v": LAYOUT,
            "h": {},
            "q": {},
            "x": [],
            "t": { "$gt": 0_i64 },
        };
        let pipeline = pipeline::short_grant(waiter, self.client);
        let fields = rawdoc! { "v": 1, "t": 1 };
        let limit = self.limit(waiter.ttl);
        let Some(found) = self.store.step(filter, pipeline, false, fields, limit).await? else {
            return Ok(None);
        };
        // A collation can match another name. The full step returns that error.
        if document::check(&found, waiter.name.as_str()).is_err() {
            return Ok(None);
        }
        let token = found.get_i64("t").ok().and_then(|token| u64::try_from(token).ok());
        Ok(token.and_then(Token::new))
    }

    /// Releases the lease if it is still held and has no waiters. Returns false if the full step
    /// is necessary.
    pub(super) async fn short_release(
        &self,
        waiter: &LockRequest,
        token: Token,
    ) -> Result<bool, Fault> {
        let mut statements = RawArrayBuf::new();
        let mut filter = of_lease(waiter, token);
        filter.append(cstr!("q"), rawdoc! {});
        statements.push(rawdoc! { "q": filter, "u": pipeline::short_release() });
        Ok(self.store.update(statements, self.limit(waiter.ttl)).await? == 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g5_the_short_form_is_for_names_without_other_waiters() {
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

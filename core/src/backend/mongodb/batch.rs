//! Acquires a run of free names with one write and one read, and releases many with one write.
//!
//! Each grant is the fast path's update, as an upsert. If a document exists but isn't plainly free,
//! its upsert fails with a duplicate key, which ends the ordered batch. The reply only counts the
//! grants, so the read finds their tokens.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mongodb::bson::{Bson, Document, RawArrayBuf, bson, doc, rawdoc};

use super::MongoDbInner;
use super::backlog::USUAL_BATCH_SIZE;
use super::document::{self, SCHEMA_VERSION};
use super::fast_path::{free_filter, grant_stage, release_pipeline};
use super::pipeline::{self, next_token, owner_key, to_raw_document};
use crate::error::Result;
use crate::name::Name;
use crate::protocol::messages::{AcquireMode, AcquireReply, FollowerGrants, LockRequest};
use crate::protocol::timing::Validity;
use crate::token::Token;

/// The most followers of one request. The server runs their updates one after another.
const MAX_FOLLOWERS: usize = 249;
/// The share of the request timeout for each follower, which shortens the batches of a short ttl.
const MILLIS_PER_FOLLOWER: usize = 4;

impl MongoDbInner {
    pub(super) fn max_followers(&self, waiter: &LockRequest, next: &[Name]) -> usize {
        // A batch that ends at its first or second name saves no command.
        let is_contended = |name| self.uncontended.is_contended(name);
        if is_contended(&waiter.name) || next.first().is_some_and(is_contended) {
            return 0;
        }
        let millis = self.request_timeout_for(waiter.ttl).as_millis() as usize;
        next.len().min(MAX_FOLLOWERS).min(millis / MILLIS_PER_FOLLOWER)
    }

    /// Acquires for the waiter, which is the first of `all`, and for the followers after it.
    pub(super) async fn acquire_batch(
        &self,
        all: &[Arc<LockRequest>],
        mode: AcquireMode,
    ) -> Result<(AcquireReply, FollowerGrants)> {
        let tokens = self.grant_free_names(all).await?;
        if let Some(busy) = all.get(tokens.len()) {
            self.uncontended.mark_contended(&busy.name);
        }
        if let Some((first, rest)) = tokens.split_first() {
            self.needless_batches.store(0, Ordering::Relaxed);
            let grants = rest.iter().map(|token| (*token, Validity::FullTtl)).collect();
            return Ok((AcquireReply::Granted(*first, Validity::FullTtl), grants));
        }
        let reply = self.acquire(&all[0], mode).await?;
        if matches!(reply, AcquireReply::Granted(..)) {
            // A dead holder may have left an expired lease on each name. So each further batch that
            // grants nothing doubles the number of names that go alone.
            let needless = self.needless_batches.fetch_add(1, Ordering::Relaxed);
            let alone = all.iter().take(2_usize.saturating_pow(needless));
            alone.for_each(|it| self.uncontended.mark_contended(&it.name));
        }
        Ok((reply, Vec::new()))
    }

    /// Grants the locks up to the first that isn't plainly free, and returns their tokens.
    async fn grant_free_names(&self, all: &[Arc<LockRequest>]) -> Result<Vec<Token>> {
        // Even a permanent error can follow the grants of earlier statements.
        let translate = |error| self.store.translate_error(&error).mark_request_applied();
        self.ensure_ttl_index(&all[0]).await;
        let mut fresh = document::fresh_document();
        // As in the full pipeline, a new document records all lower tokens as lost.
        fresh.insert("l", doc! { "$subtract": [next_token(), 1_i64] });
        let initialize =
            to_raw_document(&doc! { "$replaceWith": { "$mergeObjects": [fresh, "$$ROOT"] } });
        let statements = all.iter().map(|it| {
            let update = RawArrayBuf::from_iter([initialize.clone(), grant_stage(it, self.client)]);
            rawdoc! { "q": free_filter(&it.name), "u": update, "upsert": true }
        });
        let timeout = self.request_timeout_for(all[0].ttl);
        let write = self.store.upsert_in_order(statements.collect(), timeout).await;
        let write = write.map_err(translate)?;
        let granted = &all[..write.matched.min(all.len())];
        if granted.is_empty() {
            return Ok(Vec::new());
        }
        let names = granted.iter().map(|it| it.name.as_str()).collect();
        let found = self.store.read_after(&write, names, rawdoc! { "h": 1 }, timeout).await;
        let found = found.map_err(translate)?.unwrap_or_default();
        let token = |it: &Arc<LockRequest>| document::token_of(found.get(it.name.as_str())?, it);
        // A reply can't leave a gap, so the caller has to withdraw the other leases.
        granted.iter().map(token).collect::<Option<_>>().ok_or_else(|| {
            self.store.deployment.unavailable("dropped a lease before its token was read")
        })
    }

    /// Releases each of these exclusive leases that is still held. Returns true if all were.
    ///
    /// The first statement frees the locks without waiters, and the second hands the others over.
    pub(super) async fn release_held(&self, leases: &[(Arc<LockRequest>, Token)]) -> Result<bool> {
        if leases.is_empty() {
            return Ok(true);
        }
        let held = holders_filter(leases);
        let mut without_waiters = held.clone();
        without_waiters.insert("q", doc! {});
        let handover = pipeline::release_holder(self.client, leases.len() > USUAL_BATCH_SIZE);
        let statements = [(without_waiters, release_pipeline()), (held, handover)]
            .map(|(filter, it)| rawdoc! { "q": to_raw_document(&filter), "u": it, "multi": true });
        let write = self.store.update_batch(statements.into_iter().collect(), self.request_timeout);
        let write = write.await.map_err(|error| self.store.translate_error(&error))?;
        Ok(write.matched == leases.len())
    }
}

/// Returns a filter that matches each lock's document only while its exclusive lease is unexpired.
fn holders_filter(leases: &[(Arc<LockRequest>, Token)]) -> Document {
    let names: Vec<_> = leases.iter().map(|(waiter, _)| waiter.name.as_str()).collect();
    let ids = leases.iter().map(|(waiter, token)| {
        bson!([waiter.name.as_str(), owner_key(waiter.owner), token.get() as i64])
    });
    // Unlike `$in`, `$indexOfArray` turns a constant array into a hash table.
    let index = doc! { "$indexOfArray": [
        { "$literal": ids.collect::<Bson>() }, ["$_id", "$$lease.k", "$$lease.v.t"],
    ] };
    doc! {
        "_id": { "$in": names },
        "v": SCHEMA_VERSION,
        "$expr": { "$let": { "vars": { "lease": document::first_holder() }, "in": {
            "$and": [{ "$gt": ["$$lease.v.u", "$$NOW"] }, { "$gte": [index, 0] }],
        } } },
    }
}

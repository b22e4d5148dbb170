//! Renews many leases in one command.

use std::collections::HashSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use futures_util::{StreamExt, stream};
use mongodb::bson::{Document, RawArrayBuf, RawDocumentBuf, doc, rawdoc};

use super::MongoDbInner;
use super::document::SCHEMA_VERSION;
use super::pipeline::{
    owner_key, purge_date, single_set_stage_pipeline, to_millis, to_raw_document,
};
use crate::error::Result;
use crate::protocol::messages::{LockRequest, RenewReply, Renewal};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::Validity;
use crate::token::Token;

/// The maximum number of leases in one command.
pub(super) const MAX_BATCH_SIZE: usize = 500;
/// The maximum number of renewal batches in flight. The limit leaves connections free for acquires.
const MAX_CONCURRENT_BATCHES: usize = 16;
/// The number of smaller batches that a partly failed batch is split into, to find the lost leases.
const BATCH_SPLIT_FACTOR: usize = 8;

type RenewFuture = Pin<Box<dyn Future<Output = Vec<Result<RenewReply>>> + Send>>;

impl MongoDbInner {
    /// Renews the leases, and returns a result for each.
    ///
    /// The server reports only how many leases matched, not which ones. If some are missing, the
    /// batch is split and retried until each lost lease is identified. Renewing a lease twice is
    /// harmless.
    pub(super) fn renew(self: Arc<Self>, leases: Vec<Renewal>) -> RenewFuture {
        Box::pin(async move {
            if leases.len() > MAX_BATCH_SIZE {
                return self.renew_in_batches(&leases, MAX_BATCH_SIZE).await;
            }
            let statements: RawArrayBuf = leases.iter().map(build_renew_statement).collect();
            let shortest = leases.iter().map(|lease| lease.waiter.ttl).min().unwrap_or_default();
            let timeout = self.request_timeout_for(shortest);
            match self.store.update_batch(statements, timeout).await {
                Ok(found) if found >= leases.len() => {
                    leases.iter().map(|_| Ok(RenewReply::Renewed(Validity::FullTtl))).collect()
                }
                Ok(0) => leases.iter().map(|_| Ok(RenewReply::Lost)).collect(),
                Ok(_) => self.renew_apart(leases, timeout).await,
                Err(error) => {
                    leases.iter().map(|_| Err(self.store.translate_error(&error))).collect()
                }
            }
        })
    }

    /// Splits a batch that has lost leases, and renews its parts.
    ///
    /// Each split waits for a majority again, which a lagging secondary can make last for seconds.
    /// So a read suggests the split, although only the writes decide.
    async fn renew_apart(
        self: Arc<Self>,
        leases: Vec<Renewal>,
        timeout: Duration,
    ) -> Vec<Result<RenewReply>> {
        let holders = self.read_holder_keys(&leases, timeout).await.unwrap_or_default();
        let is_stored = |lease: &Renewal| holders.contains(&owner_key(lease.waiter.owner));
        let (stored, missing): (Vec<_>, Vec<_>) = leases.iter().cloned().partition(is_stored);
        if stored.is_empty() || missing.is_empty() {
            return self.renew_in_batches(&leases, leases.len().div_ceil(BATCH_SPLIT_FACTOR)).await;
        }
        let (stored, missing) = join(self.clone().renew(stored), self.renew(missing)).await;
        let (mut stored, mut missing) = (stored.into_iter(), missing.into_iter());
        let result = |lease| if is_stored(lease) { stored.next() } else { missing.next() };
        leases.iter().filter_map(result).collect()
    }

    /// Returns the owner keys of all holders of these locks, or `None` if the read fails.
    async fn read_holder_keys(
        &self,
        leases: &[Renewal],
        timeout: Duration,
    ) -> Option<HashSet<String>> {
        let names: RawArrayBuf = leases.iter().map(|lease| lease.waiter.name.as_str()).collect();
        let command = rawdoc! {
            "distinct": self.store.collection.as_str(),
            "key": "h",
            "query": { "_id": { "$in": names } },
            "maxTimeMS": to_millis(timeout).max(1),
        };
        let reply = self.store.run_command(command).await.ok()?;
        let holders = reply.get_array("values").ok()?.iter().filter_map(|it| it.as_document());
        Some(holders.flat_map(Document::keys).cloned().collect())
    }

    async fn renew_in_batches(
        self: Arc<Self>,
        leases: &[Renewal],
        size: usize,
    ) -> Vec<Result<RenewReply>> {
        let batches: Vec<_> = leases.chunks(size).map(<[Renewal]>::to_vec).collect();
        let results = stream::iter(batches)
            .map(|batch| self.clone().renew(batch))
            .buffered(MAX_CONCURRENT_BATCHES);
        results.flat_map(stream::iter).collect().await
    }
}

/// Returns the update for one lease. It changes nothing if the lease has ended.
fn build_renew_statement(lease: &Renewal) -> RawDocumentBuf {
    let Renewal { waiter, token, ttl, .. } = lease;
    let filter = to_raw_document(&lease_filter(waiter, *token));
    rawdoc! { "q": filter, "u": renew_pipeline(waiter.owner, *ttl) }
}

/// Returns the pipeline that renews this owner's lease. The caller's filter must check that the
/// lease is still held.
fn renew_pipeline(owner: OwnerId, ttl: Duration) -> RawArrayBuf {
    let key = owner_key(owner);
    let until = doc! { "$max": [format!("$h.{key}.u"), { "$add": ["$$NOW", to_millis(ttl)] }] };
    let mut renewed = Document::new();
    renewed.insert(format!("h.{key}.u"), until);
    renewed.insert("z", "$$NOW");
    extension_pipeline(renewed)
}

/// Returns a pipeline that sets `fields` to extend leases, and then updates the document's dates.
pub(super) fn extension_pipeline(fields: Document) -> RawArrayBuf {
    let mut pipeline = single_set_stage_pipeline(fields);
    let ends = doc! { "$map": {
        "input": { "$objectToArray": "$h" }, "as": "h", "in": "$$h.v.u",
    } };
    pipeline.push(to_raw_document(&doc! { "$set": {
        "u": { "$min": ends.clone() },
        "purge": { "$let": {
            "vars": { "until": { "$max": ends } }, "in": purge_date("$$until".into()),
        } },
    } }));
    pipeline
}

/// Returns a filter that matches the lock's document only while this lease is unexpired.
pub(super) fn lease_filter(waiter: &LockRequest, token: Token) -> Document {
    let lease = format!("h.{}", owner_key(waiter.owner));
    doc! {
        "_id": waiter.name.as_str(),
        "v": SCHEMA_VERSION,
        "$expr": { "$gt": [format!("${lease}.u"), "$$NOW"] },
        format!("{lease}.t"): token.get() as i64,
    }
}

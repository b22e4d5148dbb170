//! Merges the releases that would wait for a connection, so that no renewal waits behind them.
//!
//! A batch is one write and one read. The write runs each lease's usual pipeline, and the read shows
//! the documents that decide the replies, as they do for a repeated release.

use std::iter::{from_fn, once};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mongodb::bson::{Bson, Document, RawArrayBuf, rawdoc};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::error::RequestError;
use super::{MongoDbInner, document, pipeline};
use crate::error::Result;
use crate::protocol::messages::{LockRequest, ReleaseReply};
use crate::token::Token;

/// The most releases in one batch. The server runs them one after another.
const MAX_BATCH_SIZE: usize = 100;
/// A batch waits for the previous one, but at most this time divided by the size of the pool. While
/// replication stalls, releases must still reach the primary, or their cooldowns would never start.
const PAUSE_PER_CONNECTION: Duration = Duration::from_secs(25);

/// One attempt to release a lease.
#[derive(Clone)]
pub(super) struct Release {
    pub(super) waiter: Arc<LockRequest>,
    pub(super) token: Token,
    pub(super) tombstone: bool,
    pub(super) cooldown: Duration,
}

/// A release and its caller. If the sender is dropped, the caller sends its release alone.
pub(super) type Entry = (Release, oneshot::Sender<Result<ReleaseReply>>);

/// Returns the most releases that travel alone at once, which leaves a tenth of the pool to batches.
pub(super) fn max_lone_releases(pool_size: u32) -> usize {
    // In a smaller pool, the reads of batches would take the connections that renewals need.
    if pool_size < 10 { Semaphore::MAX_PERMITS } else { pool_size as usize * 9 / 10 }
}

impl MongoDbInner {
    /// Sends the release alone, unless other releases fill most of the pool.
    pub(super) async fn release_or_merge(self: Arc<Self>, it: Release) -> Result<ReleaseReply> {
        let slot = self.lone_releases.try_acquire();
        if slot.is_err() {
            let (caller, reply) = oneshot::channel();
            let _ = self.backlog.send((it.clone(), caller));
            if let Ok(reply) = reply.await {
                return reply;
            }
        }
        self.release(&it.waiter, Some(it.token), it.tombstone, it.cooldown).await
    }

    /// Sends the backlog in batches. Runs until the future is dropped.
    pub(super) async fn send_backlog(self: Arc<Self>, mut backlog: mpsc::UnboundedReceiver<Entry>) {
        while let Some(first) = backlog.recv().await {
            let entries = once(first).chain(from_fn(|| backlog.try_recv().ok()));
            let batch = entries.filter(|(_, caller)| !caller.is_closed()).take(MAX_BATCH_SIZE);
            let sending = tokio::spawn(self.clone().answer_batch(batch.collect()));
            let _ = timeout(PAUSE_PER_CONNECTION / self.pool_size, sending).await;
        }
    }

    async fn answer_batch(self: Arc<Self>, batch: Vec<Entry>) {
        let (releases, mut callers): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let found = tokio::select! {
            biased;
            // Dropping the request closes its connection, which may be dead.
            _ = join_all(callers.iter_mut().map(oneshot::Sender::closed)) => return,
            found = self.write_and_read(&releases) => found,
        };
        let found = found.map_err(|error| self.store.translate_error(&error));
        for (Release { waiter, token, .. }, caller) in releases.into_iter().zip(callers) {
            let is_own =
                |it: &&Document| it.get_str("_id").is_ok_and(|id| id == waiter.name.as_str());
            let _ = caller.send(match &found {
                Ok(Some(all)) => self.finish_release(&waiter, Some(token), all.iter().find(is_own)),
                Err(error) if error.is_transient() => Err(error.duplicate()),
                // The fault may concern only one of the documents.
                _ => return,
            });
        }
    }

    /// Returns the documents after the releases, or `None` if the reply may lack one.
    async fn write_and_read(&self, all: &[Release]) -> Result<Option<Vec<Document>>, RequestError> {
        let statements = all.iter().map(|Release { waiter, tombstone, cooldown, .. }| {
            let update = pipeline::release(waiter, self.client, *tombstone, *cooldown, true);
            rawdoc! { "q": { "_id": waiter.name.as_str() }, "u": update, "upsert": *tombstone }
        });
        let write = self.store.update_batch(statements.collect(), self.request_timeout).await?;
        let read_concern = match write.time {
            Some(time) => rawdoc! { "level": "majority", "afterClusterTime": time },
            None => rawdoc! { "level": "majority" },
        };
        let names: RawArrayBuf = all.iter().map(|it| it.waiter.name.as_str()).collect();
        let read = rawdoc! {
            "find": self.store.collection.as_str(),
            "filter": { "_id": { "$in": names } },
            "projection": document::release_fields(rawdoc! { "t": 1 }),
            "readConcern": read_concern,
            "batchSize": MAX_BATCH_SIZE as i32 + 1,
            "maxTimeMS": pipeline::to_millis(self.request_timeout).max(1),
        };
        let reply = self.store.run_command(read).await?;
        let cursor =
            reply.get_document("cursor").ok().filter(|it| it.get_i64("id").ok() == Some(0));
        let rows = cursor.and_then(|cursor| cursor.get_array("firstBatch").ok());
        Ok(rows.map(|rows| rows.iter().filter_map(Bson::as_document).cloned().collect()))
    }
}

//! The TTL index that lets the server delete a lock's document after a day without use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mongodb::bson::rawdoc;
use tokio::time::timeout;

use super::document::SCHEMA_VERSION;
use super::store::Store;

/// Creates the TTL index once per client. This runs in the background, because locks work without
/// the index, and creating it can fail for lack of permissions or block while a replica is down.
#[derive(Default)]
pub(super) struct TtlIndex {
    started: Arc<AtomicBool>,
}

impl TtlIndex {
    /// Starts the creation, and waits up to `limit` so that even a short-lived process sends it.
    pub(super) async fn ensure(&self, store: &Arc<Store>, limit: Duration) {
        if self.started.swap(true, Ordering::Relaxed) {
            return;
        }
        let (store, started) = (store.clone(), self.started.clone());
        let task = tokio::spawn(async move {
            let created = store.run_command(rawdoc! {
                "createIndexes": store.collection.as_str(),
                "indexes": [{
                    "key": { "purge": 1 },
                    "name": "fencelock_purge",
                    "expireAfterSeconds": 0,
                    // Keeps the server from deleting other programs' documents that happen to have
                    // a `purge` field.
                    "partialFilterExpression": { "v": SCHEMA_VERSION, "t": { "$type": "long" } },
                }],
                "writeConcern": { "w": 1 },
            });
            if let Err(error) = created.await {
                let error = store.translate_error(&error);
                tracing::debug!(%error, "cannot create the TTL index");
                started.store(!error.is_transient(), Ordering::Relaxed);
            }
        });
        let _ = timeout(limit, task).await;
    }
}

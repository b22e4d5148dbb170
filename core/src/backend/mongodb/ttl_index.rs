//! The TTL index that lets the server delete a lock's document after a day without use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mongodb::bson::rawdoc;

use super::document::SCHEMA_VERSION;
use super::store::Store;

/// Creates the TTL index once per client. This runs in the background, because locks work without
/// the index, and creating it can fail for lack of permissions or block while a replica is down.
#[derive(Default)]
pub(super) struct TtlIndex {
    started: AtomicBool,
}

impl TtlIndex {
    pub(super) fn start(&self, store: &Arc<Store>) {
        if self.started.swap(true, Ordering::Relaxed) {
            return;
        }
        let store = store.clone();
        drop(tokio::spawn(async move {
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
            });
            if let Err(error) = created.await {
                tracing::debug!(error = %store.translate_error(&error), "no index for the purge date");
            }
        }));
    }
}

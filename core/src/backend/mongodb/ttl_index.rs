//! The TTL index that lets the server delete documents that were unused for a day.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mongodb::bson::rawdoc;

use super::document::SCHEMA_VERSION;
use super::store::Store;

/// Creates the index once per client, in the background. Nothing depends on the index. Creating it
/// may fail because a permission is missing, or wait for a member that is down.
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
            let created = store.run(rawdoc! {
                "createIndexes": store.collection.as_str(),
                "indexes": [{
                    "key": { "purge": 1 },
                    "name": "fencelock_purge",
                    "expireAfterSeconds": 0,
                    // Leaves documents of other programs alone, even if they have a date with this
                    // name.
                    "partialFilterExpression": { "v": SCHEMA_VERSION, "t": { "$type": "long" } },
                }],
            });
            if let Err(error) = created.await {
                tracing::debug!(error = %store.explain(&error), "no index for the purge date");
            }
        }));
    }
}

//! Sends the releases of one name that wait for the throttle as one update, and likewise withdrawals.
//!
//! Each update rewrites the entries of all holders. One by one, the releases of a thousand readers
//! would outlast their leases.

use std::sync::Arc;

use futures_util::future::join_all;
use mongodb::bson::rawdoc;
use tokio::sync::oneshot;

use super::backlog::Entry;
use super::error::RequestError;
use super::throttle::Permit;
use super::{MongoDbInner, document, pipeline};
use crate::error::Result;
use crate::protocol::messages::{Release, ReleaseReply};

impl MongoDbInner {
    /// Sends the release with the next permit of its name.
    pub(super) async fn release_in_group(self: Arc<Self>, it: Release) -> Result<ReleaseReply> {
        let throttle = if it.token.is_some() { &self.releases } else { &self.acquires };
        let updates = throttle.updates(&it.waiter.name);
        let (caller, mut reply) = oneshot::channel();
        updates.waiting().push((it, caller));
        let reply = tokio::select! {
            biased;
            reply = &mut reply => reply,
            permit = updates.clone().permit() => {
                let mut group = std::mem::take(&mut *updates.waiting());
                group.retain(|(_, caller)| !caller.is_closed());
                // The group's other callers still need their replies if this one gives up.
                tokio::spawn(self.clone().answer_group(group, permit));
                reply.await
            }
        };
        reply.unwrap_or_else(|_| Err(self.store.translate_error(&RequestError::NoReply)))
    }

    async fn answer_group(self: Arc<Self>, group: Vec<Entry>, _permit: Permit) {
        let (releases, mut callers): (Vec<_>, Vec<_>) = group.into_iter().unzip();
        let replies = tokio::select! {
            biased;
            // Dropping the request closes its connection, which may be dead.
            _ = join_all(callers.iter_mut().map(oneshot::Sender::closed)) => return,
            replies = self.release_group(&releases) => replies,
        };
        for (caller, reply) in callers.into_iter().zip(replies) {
            let _ = caller.send(reply);
        }
    }

    async fn release_group(self: Arc<Self>, all: &[Release]) -> Vec<Result<ReleaseReply>> {
        let Some((first, others)) = all.split_first() else { return Vec::new() };
        let slots = match first.token {
            Some(_) if others.is_empty() => {
                return vec![self.release_or_merge(first.clone()).await];
            }
            Some(_) => &self.lone_releases,
            None => &self.ordinary_requests,
        };
        let _slot = slots.acquire().await;
        if others.is_empty() {
            return vec![self.release(first).await];
        }
        let pipeline = || pipeline::release(all, self.client, false);
        let upsert = all.iter().any(|it| it.tombstone);
        let fields = document::release_fields(rawdoc! { "t": 1 });
        // A short ttl would shorten the timeout for all.
        let longest = all.iter().max_by_key(|it| it.waiter.ttl).unwrap_or(first);
        let found = match self.run_pipeline(&longest.waiter, pipeline, upsert, fields).await {
            Ok(found) => found,
            Err(error) => {
                return all.iter().map(|_| Err(self.store.translate_error(&error))).collect();
            }
        };
        let outcome = |it: &Release| {
            Ok(document::release_outcome(found.as_ref(), it.waiter.name.as_str(), it.token)?.reply)
        };
        // The next waiters are only woken once.
        let reply = self.finish_release(&first.waiter, first.token, found.as_ref());
        std::iter::once(reply).chain(others.iter().map(outcome)).collect()
    }
}

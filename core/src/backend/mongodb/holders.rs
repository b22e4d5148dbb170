//! Gives holders a hint when the server drops a long lease.
//!
//! The change stream reports forced releases and deleted documents. It misses earlier ones, so the
//! client also reads each lease once, as soon as the stream covers the name of that lease.

use mongodb::bson::{RawArrayBuf, RawDocumentBuf, rawdoc};

use super::MongoDbInner;
use super::renew::MAX_BATCH_SIZE;
use crate::name::Name;
use crate::protocol::messages::RenewReply;
use crate::runtime::clock::with_timeout;

/// The most watched leases whose names are part of the stream's filter. Each new name costs a new
/// cursor, so a client with more leases receives all deletions.
pub(super) const MAX_FILTERED_LEASES: usize = 16;

/// The deleted documents that a cursor reports.
#[derive(Clone)]
pub(super) enum Deletions {
    Of(Vec<Name>),
    All,
}

impl Default for Deletions {
    fn default() -> Self {
        Deletions::Of(Vec::new())
    }
}

impl Deletions {
    pub(super) fn includes(&self, name: &Name) -> bool {
        match self {
            Deletions::Of(names) => names.contains(name),
            Deletions::All => true,
        }
    }

    /// Returns true if a cursor with this filter can stay. A released name costs no new cursor.
    pub(super) fn can_serve_as(&self, wanted: &Deletions) -> bool {
        match (self, wanted) {
            (Deletions::Of(_), Deletions::Of(names)) => names.iter().all(|it| self.includes(it)),
            (Deletions::All, Deletions::All) => true,
            _ => false,
        }
    }

    /// Returns the filter for these events, or `None` if there are none.
    pub(super) fn filter(&self) -> Option<RawDocumentBuf> {
        match self {
            Deletions::Of(names) if names.is_empty() => None,
            Deletions::Of(names) => {
                let names = RawArrayBuf::from_iter(names.iter().map(Name::as_str));
                Some(rawdoc! { "operationType": "delete", "documentKey._id": { "$in": names } })
            }
            Deletions::All => Some(rawdoc! { "operationType": "delete" }),
        }
    }
}

impl MongoDbInner {
    /// Reads the watched leases when they are due. Runs until the future is dropped.
    pub(super) async fn read_watched_leases(&self) {
        let (monitor, timeout) = (&self.monitor, self.request_timeout);
        loop {
            let mut names = monitor.holders.next_reads().await;
            // The other names are due again once a cursor covers them.
            let (deletions, opened_at) = monitor.coverage().clone();
            names.retain(|name| deletions.includes(name));
            let leases =
                Vec::from_iter(names.iter().flat_map(|name| monitor.holders.take_unread(name).0));
            for batch in leases.chunks(MAX_BATCH_SIZE) {
                // The permit keeps this read from taking the connection of a renewal.
                let _permit = self.ordinary_requests.acquire().await;
                // After a failure, the next renewal finds a loss.
                let read = with_timeout(timeout, self.read_leases(batch, opened_at, timeout)).await;
                for (lease, reply) in batch.iter().zip(read.into_iter().flatten().flatten()) {
                    if reply == RenewReply::Lost {
                        monitor.events.on_loss_suspected(lease.waiter.owner);
                    }
                }
            }
        }
    }
}

//! Reads the client's long leases once a second, and gives a holder a hint if its lease is gone.

use std::collections::{BTreeSet, HashSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use mongodb::bson::rawdoc;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::MongoDbInner;
use super::monitor::owners_in;
use crate::backend::Watch;
use crate::name::Name;
use crate::protocol::messages::LockRequest;
use crate::protocol::owner::OwnerId;

const READ_INTERVAL: Duration = Duration::from_secs(1);
/// The most leases of one read. Further ones follow in the next seconds, which limits the server's work.
pub(super) const MAX_LEASES_PER_READ: usize = 2000;

type Lease = (Name, OwnerId);

/// The watched leases of a client.
#[derive(Default)]
pub(super) struct Holders(Arc<watch::Sender<BTreeSet<Lease>>>);

/// Ends the watch of a lease when it is dropped.
struct Listed(Holders, Lease);

impl Drop for Listed {
    fn drop(&mut self) {
        self.0.0.send_modify(|leases| _ = leases.remove(&self.1));
    }
}

impl Holders {
    pub(super) fn add(&self, holder: &LockRequest) -> Watch {
        let lease = (holder.name.clone(), holder.owner);
        self.0.send_modify(|leases| _ = leases.insert(lease.clone()));
        Box::new(Listed(Holders(self.0.clone()), lease))
    }

    /// Returns the leases of the next read, which continues after the `last` one.
    pub(super) fn next_read(&self, last: Option<Lease>) -> Vec<Lease> {
        let leases = self.0.borrow();
        let later = leases.range((last.map_or(Unbounded, Excluded), Unbounded));
        later.chain(leases.iter()).take(leases.len().min(MAX_LEASES_PER_READ)).cloned().collect()
    }
}

impl MongoDbInner {
    /// Reads the watched leases. Runs until the future is dropped.
    pub(super) async fn read_watched_leases(&self) {
        let (mut changes, mut last) = (self.holders.0.subscribe(), None);
        while changes.wait_for(|leases| !leases.is_empty()).await.is_ok() {
            sleep(READ_INTERVAL).await;
            // The permit keeps this read from taking the connection of a renewal.
            let _permit = self.ordinary_requests.acquire().await;
            let leases = self.holders.next_read(last);
            last = leases.last().cloned();
            if leases.is_empty() {
                continue;
            }
            let names = leases.iter().map(|(name, _)| name.as_str()).collect();
            let fields = rawdoc! { "_id": 0, "own": self.monitor.own_keys("$h") };
            let read = self.monitor.read(names, fields);
            // After a failure, the next read or renewal finds a loss.
            let Ok(Ok(rows)) = timeout(self.monitor.request_timeout, read).await else { continue };
            let stored: HashSet<_> = rows.iter().flat_map(owners_in).collect();
            for (_, owner) in leases.iter().filter(|(_, owner)| !stored.contains(owner)) {
                self.monitor.events.on_loss_suspected(*owner);
            }
        }
    }
}

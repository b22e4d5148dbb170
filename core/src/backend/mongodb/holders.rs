//! Gives holders a hint when the server drops a long lease.
//!
//! The change stream reports forced releases and deleted documents. It misses earlier ones, so the
//! client also reads each lease when its watch begins, and again after each new stream.

use super::MongoDbInner;
use super::renew::MAX_BATCH_SIZE;
use crate::protocol::messages::RenewReply;
use crate::runtime::clock::with_timeout;

impl MongoDbInner {
    /// Reads the watched leases when they are due. Runs until the future is dropped.
    pub(super) async fn read_watched_leases(&self) {
        let (monitor, timeout) = (&self.monitor, self.request_timeout);
        loop {
            let names = monitor.holders.next_reads().await;
            if !monitor.waiters().has_stream {
                continue;
            }
            let leases = Vec::from_iter(names.iter().flat_map(|name| monitor.holders.leases(name)));
            for batch in leases.chunks(MAX_BATCH_SIZE) {
                // After a failure, the next renewal finds a loss.
                let read = with_timeout(timeout, self.read_leases(batch, None, timeout)).await;
                for (lease, reply) in batch.iter().zip(read.into_iter().flatten().flatten()) {
                    if reply == RenewReply::Lost {
                        monitor.events.on_loss_suspected(lease.waiter.owner);
                    }
                }
            }
        }
    }
}

//! The calls of `suite.rs`, which all go to one lock.

use super::*;
use crate::backend::testing::{expect_granted, expect_queued};
use crate::protocol::messages::ReleaseReply;

pub(super) type Waiter = Arc<LockRequest>;

/// A client's backend on an empty store.
pub(super) struct Fixture {
    store: Store,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) name: Name,
}

impl Fixture {
    pub(super) async fn new(kind: BackendKind) -> Self {
        let store = Store::new(kind);
        Fixture { backend: store.connect().await, store, name: Name::new("n").unwrap() }
    }

    /// Creates a waiter that accepts this many leases at the same time.
    pub(super) fn waiter(&self, limit: u32) -> Waiter {
        let owner = OwnerId::random();
        Arc::new(LockRequest {
            owner,
            name: self.name.clone(),
            ttl: TTL,
            limit,
            metadata: format!("host={owner} pid=1 lang=rust").as_str().into(),
            // The longer claim window outlasts the steps of a test on a busy machine.
            missed_claim: true,
            history: Default::default(),
        })
    }

    /// Sends a request. MongoDB gets it again after a transient error, because a replica set can
    /// lose its primary on a busy machine.
    pub(super) async fn send<T>(&self, request: impl Fn(&dyn Backend) -> ReplyFuture<T>) -> T {
        let start = std::time::Instant::now();
        loop {
            let may_retry = self.store.kind == MongoDb && start.elapsed() < HANG_TIMEOUT;
            match request(&*self.backend).await {
                Err(error) if may_retry && error.is_transient() => tokio::time::sleep(ms(10)).await,
                reply => return reply.unwrap(),
            }
        }
    }

    pub(super) async fn acquire(&self, waiter: &Waiter, mode: AcquireMode) -> AcquireReply {
        self.send(|backend| backend.acquire_one(waiter, mode)).await
    }

    pub(super) async fn hold(&self, limit: u32) -> (Waiter, Token) {
        let waiter = self.waiter(limit);
        let (token, _) = expect_granted(self.acquire(&waiter, Enqueue).await);
        (waiter, token)
    }

    pub(super) async fn enqueue(&self, limit: u32) -> Waiter {
        let waiter = self.waiter(limit);
        expect_queued(self.acquire(&waiter, Enqueue).await);
        waiter
    }

    pub(super) async fn release(&self, waiter: &Waiter, token: Token) -> ReleaseReply {
        self.send(|backend| backend.release(Release::new(waiter, Some(token), false))).await
    }

    pub(super) async fn renew(&self, waiter: &Waiter, token: Token) -> RenewReply {
        self.send(|backend| {
            let replies = backend.renew(vec![Renewal::new(waiter.clone(), token)]);
            Box::pin(async { replies.await?.remove(0) })
        })
        .await
    }

    pub(super) async fn expire(&self, waiter: &Waiter) {
        self.store.expire(&self.name, waiter.owner).await;
    }

    pub(super) async fn inspect(&self) -> LockInfo {
        self.backend.inspect(&self.name).await.unwrap()
    }

    /// Returns the owner ids of the holders, oldest first.
    pub(super) async fn holders(&self) -> Vec<String> {
        self.inspect().await.holders.into_iter().map(|holder| holder.owner).collect()
    }

    /// Returns the owner ids of the waiters, in order.
    pub(super) async fn queue(&self) -> Vec<String> {
        self.inspect().await.queue.into_iter().map(|waiter| waiter.owner).collect()
    }
}

pub(super) fn owners<const N: usize>(waiters: [&Waiter; N]) -> [String; N] {
    waiters.map(|waiter| waiter.owner.to_string())
}

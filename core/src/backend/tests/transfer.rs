//! G12: repeated and late transfers, on real servers.

use super::*;
use crate::protocol::messages::AcquireReply::{Busy, Granted};
use crate::protocol::messages::Predecessor;

const LONG_TTL: Duration = ms(600_000);

fn request(name: &str) -> Arc<LockRequest> {
    Arc::new(LockRequest {
        owner: OwnerId::random(),
        name: Name::new(name).unwrap(),
        ttl: LONG_TTL,
        limit: 1,
        metadata: "$h".into(),
        missed_claim: false,
        history: Default::default(),
    })
}

fn token(reply: crate::Result<AcquireReply>) -> Token {
    let Ok(Granted(token, _)) = reply else { panic!("{reply:?}") };
    token
}

async fn acquire(backend: &dyn Backend, request: &Arc<LockRequest>) -> Predecessor {
    let token = token(backend.acquire_one(request, Try).await);
    Predecessor { owner: request.owner, token, needs_tombstone: true }
}

async fn a_repeated_transfer_has_no_further_effect(backend: &dyn Backend) {
    let (old, new) = (request("repeated"), request("repeated"));
    let lease = acquire(backend, &old).await;
    let first = token(backend.transfer(lease, &new).await);
    let renewal = Renewal { ttl: LONG_TTL * 2, ..Renewal::new(new.clone(), first) };
    backend.renew(vec![renewal]).await.unwrap();
    assert_eq!(token(backend.transfer(lease, &new).await), first);
    assert!(backend.inspect(&new.name).await.unwrap().holders[0].ttl_left > Some(LONG_TTL));
    let reply = backend
        .release(Release { cooldown: LONG_TTL, ..Release::new(&new, Some(first), false) })
        .await;
    assert_eq!(reply.unwrap(), Released);
    assert_eq!(backend.transfer(lease, &new).await.unwrap(), Busy);
}

async fn late_requests_take_no_lock(backend: &dyn Backend) {
    let [old, withdrawn, new] = ["late"; 3].map(request);
    let lease = acquire(backend, &old).await;
    backend.release(Release::new(&withdrawn, None, true)).await.unwrap();
    assert_eq!(backend.transfer(lease, &withdrawn).await.unwrap(), Busy);
    let token = token(backend.transfer(lease, &new).await);
    assert_eq!(backend.transfer(lease, &old).await.unwrap(), Busy);
    assert_eq!(backend.release(Release::new(&new, Some(token), false)).await.unwrap(), Released);
    backend.acquire_one(&old, Enqueue).await.unwrap();
    assert!(!backend.inspect(&old.name).await.unwrap().is_in_use());
}

async fn a_second_lease_of_the_old_owner_is_not_transferred(backend: &dyn Backend) {
    let (old, new) = (request("second"), request("second"));
    let lease = acquire(backend, &old).await;
    backend.force_release(&old.name, None).await.unwrap();
    acquire(backend, &old).await;
    assert_eq!(backend.transfer(lease, &new).await.unwrap(), Busy);
}

async fn check_transfers(kind: BackendKind) {
    let backend = Store::new(kind).connect().await;
    a_repeated_transfer_has_no_further_effect(&*backend).await;
    late_requests_take_no_lock(&*backend).await;
    a_second_lease_of_the_old_owner_is_not_transferred(&*backend).await;
}

#[cfg(feature = "redis")]
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g12_redis_tolerates_repeated_and_late_transfers() {
    expect_soon("the replies", check_transfers(Redis)).await;
}

#[cfg(feature = "mongodb")]
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g12_mongodb_tolerates_repeated_and_late_transfers() {
    expect_soon("the replies", check_transfers(MongoDb)).await;
}

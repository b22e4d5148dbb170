//! Tests of every branch of `renew.lua`, and of the separate results in a batch.

use super::*;
use crate::protocol::messages::{RenewReply, Renewal};
use crate::protocol::timing::Validity;
use crate::{ErrorKind, Result};

impl Fixture {
    async fn renew(&self, waiter: &Arc<LockRequest>, token: Token) -> RenewReply {
        let mut results = self.renew_all(vec![Renewal::new(waiter.clone(), token)]).await;
        assert_eq!(results.len(), 1);
        results.remove(0).unwrap()
    }

    async fn renew_all(&self, leases: Vec<Renewal>) -> Vec<Result<RenewReply>> {
        self.redis.renew(leases).await.unwrap()
    }

    /// Acquires many locks at once.
    async fn hold_many(&self, count: usize) -> Vec<Renewal> {
        let waiters: Vec<_> = (0..count).map(|n| waiter(&format!("n{n}"), TTL)).collect();
        let replies =
            waiters.iter().map(|waiter| self.redis.acquire_one(waiter, AcquireMode::Enqueue));
        let replies = futures_util::future::join_all(replies).await;
        let renewal = |(waiter, reply): (Arc<LockRequest>, Result<AcquireReply>)| {
            Renewal::new(waiter, expect_granted(reply.unwrap()))
        };
        waiters.into_iter().zip(replies).map(renewal).collect()
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_renewal_sets_lease_and_record_to_their_full_time() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    let names = keys("n");
    let record = fixture.record();
    for key in [&names.lock, &names.record] {
        let () = fixture.command(&["PEXPIRE", key, "20000"]);
    }
    assert_eq!(fixture.renew(&waiter, token).await, RenewReply::Renewed(Validity::FullTtl));
    assert_just_below(fixture.pttl(&names.lock), TTL);
    assert_just_below(fixture.pttl(&names.record), ms(600_000) + TTL);
    assert_eq!(fixture.record(), record);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_renewal_never_creates_the_lock_again() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    fixture.expire_lock();
    let before = fixture.all_keys();
    assert_eq!(fixture.renew(&waiter, token).await, RenewReply::Lost);
    assert_eq!(fixture.all_keys(), before);
    let (other, _) = fixture.hold(TTL).await;
    let () = fixture.command(&["PEXPIRE", &keys("n").lock, "20000"]);
    assert_eq!(fixture.renew(&waiter, token).await, RenewReply::Lost);
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&other, &fixture.redis)));
    assert!(fixture.pttl(&keys("n").lock) <= 20_000);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_renewal_does_not_touch_a_foreign_holder() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    fixture.set(keys("n").lock, "foreign");
    assert_eq!(fixture.renew(&waiter, token).await, RenewReply::Lost);
    assert_eq!(fixture.pttl(&keys("n").lock), -1);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_a_renewal_restores_a_record_that_was_lost() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    let () = fixture.command(&["DEL", &keys("n").record]);
    assert_eq!(fixture.renew(&waiter, token).await, RenewReply::Renewed(Validity::FullTtl));
    assert_eq!(fixture.record(), Some((token.get(), "H".to_owned(), token.get() - 1)));
    assert_just_below(fixture.pttl(&keys("n").record), ms(600_000) + TTL);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_each_lease_of_a_batch_has_its_own_result() {
    let mut fixture = Fixture::new().await;
    // This makes three pipelines, and the last one isn't full.
    let leases = fixture.hold_many(1100).await;
    for n in [0, 499, 500, 1099] {
        let () = fixture.command(&["DEL", &format!("{PREFIX}n{n}")]);
    }
    for n in [7, 1000] {
        let () = fixture.command(&["DEL", &format!("{PREFIX}n{n}")]);
        let () = fixture.command(&["LPUSH", &format!("{PREFIX}n{n}"), "x"]);
    }
    let results = fixture.renew_all(leases).await;
    assert_eq!(results.len(), 1100);
    for (n, result) in results.into_iter().enumerate() {
        match n {
            0 | 499 | 500 | 1099 => assert_eq!(result.unwrap(), RenewReply::Lost, "{n}"),
            7 | 1000 => assert_eq!(result.unwrap_err().kind(), ErrorKind::Conflict, "{n}"),
            _ => assert_eq!(result.unwrap(), RenewReply::Renewed(Validity::FullTtl), "{n}"),
        }
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_server_that_forgot_the_scripts_gets_them_again() {
    let mut fixture = Fixture::new().await;
    let leases = fixture.hold_many(700).await;
    for _ in 0..2 {
        let () = fixture.command(&["SCRIPT", "FLUSH"]);
        let results = fixture.renew_all(leases.clone()).await;
        assert!(
            results
                .into_iter()
                .all(|result| result.unwrap() == RenewReply::Renewed(Validity::FullTtl))
        );
    }
    let () = fixture.command(&["SCRIPT", "FLUSH"]);
    let (held, token) = fixture.hold(TTL).await;
    let () = fixture.command(&["SCRIPT", "FLUSH"]);
    assert_eq!(
        fixture.redis.release(Release::new(&held, Some(token), false)).await.unwrap(),
        crate::protocol::messages::ReleaseReply::Released
    );
    // The server knows the script from here on, so one call is one command.
    let calls = |fixture: &mut Fixture| {
        let stats: String = fixture.command(&["INFO", "commandstats"]);
        let calls = stats.lines().find_map(|l| l.strip_prefix("cmdstat_eval:calls=")).unwrap();
        calls.split(',').next().unwrap().parse::<u64>().unwrap()
    };
    let other = waiter("m", TTL);
    let mut before = 0;
    for round in 0..2 {
        before = calls(&mut fixture);
        fixture.enqueue(&other).await;
        assert_eq!(fixture.renew_all(leases.clone()).await.len(), 700, "{round}");
    }
    assert_eq!(calls(&mut fixture), before);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_batch_without_a_reply_fails_lease_by_lease() {
    let mut fixture = Fixture::new().await;
    let leases = fixture.hold_many(3).await;
    assert!(fixture.renew_all(Vec::new()).await.is_empty());
    fixture.server.kill();
    let results = fixture.renew_all(leases).await;
    assert_eq!(results.len(), 3);
    for result in results {
        let error = result.unwrap_err();
        assert!(error.is_transient(), "{error}");
    }
}

/// Each shard has its own cache of scripts, so the source of one call doesn't help the next.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g2_a_batch_is_renewed_behind_a_proxy_whose_shards_lack_the_script() {
    use fencelock_testkit::redis::CommandProxy;
    let mut fixture = Fixture::new().await;
    let proxy = CommandProxy::to(fixture.server.port(), |words| {
        let unknown = CommandProxy::rejection("NOSCRIPT No matching script.");
        Some(if words[0] == "EVALSHA" { unknown } else { words })
    });
    fixture.redis = connect(&proxy.url()).await.0;
    for reply in fixture.renew_all(fixture.hold_many(5).await).await {
        assert_eq!(reply.unwrap(), RenewReply::Renewed(Validity::FullTtl));
    }
}

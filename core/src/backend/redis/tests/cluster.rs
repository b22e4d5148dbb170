//! Tests of the key layout on a real cluster of three nodes. Every script runs on the node of the
//! lock key. These tests use one client per node, and not the cluster client.

use super::super::keys::slot;
use super::*;
use crate::protocol::messages::{ReleaseReply, RenewReply, Renewal};
use crate::protocol::timing::Validity;
use crate::{ErrorKind, LockState};

/// The number of slots per node. The last node has slightly fewer.
const SLOTS_PER_NODE: u16 = 5_462;

fn start_cluster() -> Vec<RedisServer> {
    let nodes: Vec<_> =
        (0..3).map(|_| RedisServer::start_with(&["--cluster-enabled", "yes"])).collect();
    for (n, node) in (0..).zip(&nodes) {
        let mut raw = raw(node.port());
        let range = n * SLOTS_PER_NODE..(n * SLOTS_PER_NODE + SLOTS_PER_NODE).min(16_384);
        let () = redis::cmd("CLUSTER")
            .arg("ADDSLOTS")
            .arg(range.map(|slot| slot.to_string()).collect::<Vec<_>>())
            .query(&mut raw)
            .unwrap();
        let () = redis::cmd("CLUSTER").arg("SET-CONFIG-EPOCH").arg(n + 1).query(&mut raw).unwrap();
        let first = nodes[0].port();
        let () =
            redis::cmd("CLUSTER").arg("MEET").arg("127.0.0.1").arg(first).query(&mut raw).unwrap();
    }
    nodes
}

fn clients(nodes: &[RedisServer], prefix: &str) -> Vec<Redis> {
    let client = |node: &RedisServer| {
        Redis::new(&target(&node.url()), &settings(prefix), Arc::<Registry>::default()).unwrap()
    };
    nodes.iter().map(client).collect()
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g1_every_script_runs_on_the_node_of_its_lock_key_whatever_the_name_slow() {
    let nodes = start_cluster();
    for node in &nodes {
        let mut raw = raw(node.port());
        wait_until("the cluster", || {
            let info: String = redis::cmd("CLUSTER").arg("INFO").query(&mut raw).unwrap();
            std::future::ready(info.contains("cluster_state:ok"))
        })
        .await;
    }
    // A single node can't serve a name of another node.
    let clients = clients(&nodes, PREFIX);
    let waiter = waiter("n", TTL);
    let node = usize::from(slot(keys("n").lock.as_bytes()) / SLOTS_PER_NODE);
    let error =
        clients[(node + 1) % 3].acquire_one(&waiter, AcquireMode::Enqueue).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");

    for prefix in ["", "fencelock:", "app{7}:"] {
        let clients = self::clients(&nodes, prefix);
        let run_key = format!("{prefix}~fl1:r");
        let node = &nodes[usize::from(slot(run_key.as_bytes()) / SLOTS_PER_NODE)];
        node.skip_grace_period(&run_key).unwrap();
        // 400 names for all prefixes together.
        for name in super::keys::tricky_names().iter().step_by(14) {
            let key = format!("{prefix}{}", name.as_str());
            let redis = &clients[usize::from(slot(key.as_bytes()) / SLOTS_PER_NODE)];
            skip_the_question_for_the_run(redis).await;
            run_every_script(redis, name.as_str()).await;
        }
    }
}

/// A client of a single server asks with a fixed key, which only one of the nodes has.
async fn skip_the_question_for_the_run(redis: &Redis) {
    let session = redis.inner.router.known_node(0).unwrap().session().await.unwrap();
    *session.primary.lock() = Some(Arc::default());
}

/// Runs every script once, with keys of every kind.
async fn run_every_script(redis: &Redis, name: &str) {
    let [holder, waiting, late] = [waiter(name, TTL), waiter(name, TTL), waiter(name, TTL)];
    let token = expect_granted(redis.acquire_one(&holder, AcquireMode::Enqueue).await.unwrap());
    // The client has asked again if the node lacked the script.
    skip_the_question_for_the_run(redis).await;
    expect_queued(redis.acquire_one(&waiting, AcquireMode::Enqueue).await.unwrap());
    expect_queued(redis.acquire_one(&waiting, AcquireMode::Poll).await.unwrap());
    redis.release(Release::new(&late, None, true)).await.unwrap();
    assert_eq!(redis.acquire_one(&late, AcquireMode::Enqueue).await.unwrap(), AcquireReply::Gone);
    let lease = Renewal::new(holder.clone(), token);
    let renewed = redis.renew(vec![lease]).await.unwrap().remove(0).unwrap();
    assert_eq!(renewed, RenewReply::Renewed(Validity::FullTtl), "{name:?}");
    let info = redis.inspect(&holder.name).await.unwrap();
    assert_eq!((info.state, info.queue.len()), (LockState::Held, 1), "{name:?}");
    let reply = redis.release(Release::new(&holder, Some(token), true)).await.unwrap();
    assert_eq!(reply, ReleaseReply::Released, "{name:?}");
    expect_granted(redis.acquire_one(&waiting, AcquireMode::Poll).await.unwrap());
    assert!(redis.force_release(&holder.name, None).await.unwrap(), "{name:?}");
}

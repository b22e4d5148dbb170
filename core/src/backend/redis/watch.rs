//! The background work that spans the nodes: it tells each one what to probe and to track.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::RedisInner;
use super::node::context::Supervisor;
use super::node::run::Runs;
use super::router::Router;
use crate::protocol::timing::WATCH_DELAY;
use crate::runtime::clock::{sleep, with_timeout};

impl Supervisor for RedisInner {
    fn ask_for_run(self: Arc<Self>, key: String) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let question = Runs::plain_question(&key);
            let reply =
                with_timeout(self.context.request_timeout, self.router.run(&question)).await;
            reply.is_some_and(|reply| !reply.is_err_and(|error| error.is_transient()))
        })
    }

    fn on_new_run(self: Arc<Self>) {
        self.restore_cooldowns();
    }

    fn on_silence(&self) {
        self.router.cluster().inspect(|cluster| cluster.refresh_in_background());
    }
}

/// Keeps probes running on each node that has a long lease. Without such a node, this sets no timer.
pub(super) async fn assign_probes(router: Arc<Router>) {
    let probed = &router.context.probed;
    loop {
        let slots = Vec::from_iter(probed.marks().keys().copied());
        let slots = BTreeMap::from_iter(slots.into_iter().map(|slot| (router.shard(slot), slot)));
        for (shard, node) in router.known_nodes().iter().enumerate() {
            let serves =
                |slot: &u16| router.known_node(*slot).is_some_and(|it| Arc::ptr_eq(&it, node));
            let wanted = slots.get(&shard).copied().filter(serves);
            node.set_probes(wanted.map(|slot| node.probed_slot().filter(serves).unwrap_or(slot)));
        }
        match slots.is_empty() {
            true => probed.added.notified().await,
            false => sleep(WATCH_DELAY).await,
        }
    }
}

/// Passes each read of a long lease to its node. If that is unknown, another node redirects the read.
pub(super) async fn route_reads(router: Arc<Router>) {
    loop {
        for name in router.context.tracking.leases.next_reads().await {
            let node = router.known_node(router.slot(&name)).or_else(|| router.known_nodes().pop());
            node.inspect(|node| node.track(name));
        }
    }
}

//! Finds the node for a call: the only one, or that of its slot in a cluster.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redis::Value;

use self::cluster::{Cluster, NODE_REPLY_TIMEOUT};
use super::deployment::{Deployment, DeploymentKind, sentinel_settings};
use super::error::RequestError;
use super::keys::slot;
use super::node::context::Context;
use super::node::handshake::retry_until_reply;
use super::node::send::{Delivery, Outcome, Reply};
use super::node::session::Endpoint;
use super::node::{Node, OwnedNode};
use super::script::Call;
use super::sentinel::Sentinels;
use crate::config::settings::Settings;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::runtime::clock::{Instant, with_timeout};

mod cluster;

/// The nodes of one client. Dropping it ends their tasks.
pub(crate) struct Router {
    pub(crate) context: Arc<Context>,
    nodes: Nodes,
}

enum Nodes {
    One(OwnedNode),
    Cluster(Arc<Cluster>),
}

impl Router {
    pub(crate) fn new(
        context: Arc<Context>,
        deployment: Deployment,
        settings: &Settings,
    ) -> Result<Self> {
        let Deployment { kind, mut addresses, .. } = deployment;
        match kind {
            DeploymentKind::Sentinel(service) => {
                let connector =
                    context.connector.with_credentials(sentinel_settings(&settings.sentinel)?);
                let sentinels =
                    Sentinels::new(&service, addresses, connector, context.events.clone());
                Ok(Self::to_one(context, Endpoint::Primary(Arc::new(sentinels))))
            }
            _ if !settings.sentinel.is_empty() => {
                Err(Error::invalid("sentinel_* options are given, but the URL names no sentinels"))
            }
            DeploymentKind::Cluster => {
                let nodes = Nodes::Cluster(Arc::new(Cluster::new(context.clone(), &addresses)));
                Ok(Router { context, nodes })
            }
            _ => Ok(Self::to_one(context, Endpoint::Fixed(addresses.remove(0)))),
        }
    }

    pub(crate) fn to_one(context: Arc<Context>, endpoint: Endpoint) -> Self {
        Router { nodes: Nodes::One(OwnedNode::new(&context, endpoint)), context }
    }

    /// Connects, and checks each primary. The caller must apply a timeout.
    pub(crate) async fn handshake(&self) -> Result<()> {
        if let Nodes::One(node) = &self.nodes {
            let checked = node.handshake(None).await;
            // The URL is right if its sentinels name a primary, even a dead one.
            let is_named = node.endpoint.sentinels().is_some_and(Sentinels::has_named_primary);
            return checked.map_err(|it| if is_named { it.mark_failover() } else { it });
        }
        let primaries = retry_until_reply(|| self.primaries_of_prefix()).await;
        let primaries = primaries.map_err(|error| self.context.server.translate_error(&error))?;
        let mut checks =
            FuturesUnordered::from_iter(primaries.iter().map(|(node, slot)| node.handshake(*slot)));
        // One reachable node is enough, because a failover may soon replace an unavailable node.
        // Any other kind of error is permanent and fails the handshake.
        let (mut is_any_up, mut last_error, mut deadline) = (false, None, Instant::NEVER);
        while let Some(Some(result)) =
            with_timeout(Instant::now().until(deadline), checks.next()).await
        {
            match result {
                Ok(()) => (is_any_up, deadline) = (true, Instant::now().plus(NODE_REPLY_TIMEOUT)),
                Err(error) if error.kind() == ErrorKind::Unavailable => last_error = Some(error),
                Err(error) => return Err(error),
            }
        }
        last_error.filter(|_| !is_any_up).map_or(Ok(()), Err)
    }

    /// Runs calls of one script, each on the node of its first key. Each call has its own result.
    pub(crate) async fn send_all(&self, calls: &[&Call], delivery: Delivery<'_>) -> Vec<Outcome> {
        match &self.nodes {
            Nodes::One(node) => node.send(calls, delivery).await,
            // Boxed, so that the futures for a single server stay small.
            Nodes::Cluster(cluster) => Box::pin(cluster.send(calls, delivery)).await,
        }
    }

    /// Runs one call, and translates its error.
    pub(crate) async fn send(&self, call: &Call, delivery: Delivery<'_>) -> Result<Reply> {
        let reply = self.send_all(&[call], delivery).await.pop();
        let reply = reply.unwrap_or(Err(RequestError::NoNodeForSlot));
        reply.map_err(|error| self.context.translate_write_error(&error))
    }

    /// Runs one call that needs no proof, and returns the script's value.
    pub(crate) async fn run(&self, call: &Call) -> Result<Value> {
        Ok(self.send(call, Delivery::default()).await?.value)
    }

    /// Runs many calls that need no proof.
    pub(crate) async fn run_all(&self, calls: &[Call]) -> Vec<Outcome> {
        self.send_all(&Vec::from_iter(calls), Delivery::default()).await
    }

    /// Returns the cluster slot of a name, or 0 without a cluster.
    pub(crate) fn slot(&self, name: &Name) -> u16 {
        self.cluster().map_or(0, |_| slot(self.context.prefix.lock(name).as_bytes()))
    }

    /// Returns the index of a slot's node among the [`known_nodes`](Self::known_nodes), or 0 if the
    /// slot has no known node.
    pub(crate) fn shard(&self, slot: u16) -> usize {
        self.cluster().map_or(0, |cluster| cluster.shard(slot))
    }

    /// Returns the node of a slot, if it is known without a request.
    pub(crate) fn known_node(&self, slot: u16) -> Option<Arc<Node>> {
        match &self.nodes {
            Nodes::One(node) => Some(Arc::clone(node)),
            Nodes::Cluster(cluster) => cluster.known_node(slot),
        }
    }

    /// Returns all nodes that are known without a request, including a cluster's replicas.
    pub(crate) fn known_nodes(&self) -> Vec<Arc<Node>> {
        self.cluster().map_or_else(|| Vec::from_iter(self.known_node(0)), |it| it.known_nodes())
    }

    /// Returns a server for a subscription. A cluster's nodes take turns, since each gets all messages.
    pub(crate) fn any_endpoint(&self) -> Endpoint {
        match &self.nodes {
            Nodes::One(node) => node.endpoint.clone(),
            Nodes::Cluster(cluster) => cluster.next_endpoint(),
        }
    }

    /// Returns each node that stores locks, with its first slot in a cluster.
    pub(crate) async fn primaries(&self) -> Result<Vec<(Arc<Node>, Option<u16>)>, RequestError> {
        match &self.nodes {
            Nodes::One(node) => Ok(vec![(Arc::clone(node), None)]),
            Nodes::Cluster(cluster) => cluster.primaries().await,
        }
    }

    /// Works like [`primaries`](Self::primaries), unless the prefix puts all keys in one slot.
    pub(crate) async fn primaries_of_prefix(
        &self,
    ) -> Result<Vec<(Arc<Node>, Option<u16>)>, RequestError> {
        let prefix = &self.context.prefix;
        match self.cluster().filter(|_| prefix.has_hash_tag()) {
            Some(cluster) => {
                Ok(vec![(cluster.route(slot(prefix.run_key(None).as_bytes())).await?, None)])
            }
            None => self.primaries().await,
        }
    }

    pub(crate) fn cluster(&self) -> Option<&Arc<Cluster>> {
        if let Nodes::Cluster(cluster) = &self.nodes { Some(cluster) } else { None }
    }

    /// Closes all nodes permanently.
    pub(crate) fn close(&self) {
        match &self.nodes {
            Nodes::One(node) => node.close(),
            Nodes::Cluster(cluster) => cluster.close(),
        }
    }
}

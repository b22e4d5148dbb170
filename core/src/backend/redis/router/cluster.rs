//! Redis Cluster: routes each call to the node that serves its slot, and follows redirections.
//!
//! fencelock routes requests itself, because the driver's cluster client doesn't
//! guarantee three things that locks need:
//!
//! - Renewals go to each node in one pipeline.
//! - A WAIT follows on the same connection.
//! - A slow request is never resent automatically, because its waiter may have left the queue.
//!
//! A call is resent to another node only after a redirection. A node redirects before it runs
//! anything, so no call runs twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use redis::{ConnectionAddr, cmd};
use tokio::sync::watch;

use crate::backend::redis::error::{Redirection, RequestError};
use crate::backend::redis::node::context::Context;
use crate::backend::redis::node::send::{Delivery, Outcome};
use crate::backend::redis::node::session::Endpoint;
use crate::backend::redis::node::{Node, OwnedNode};
use crate::backend::redis::script::Call;
use crate::backend::redis::script::slots::{NodeAddress, SlotLayout};
use crate::mutex::Mutex;
use crate::protocol::link::Backoff;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::task::spawn;

/// The reply timeout for requests that can be retried on another cluster node.
pub(super) const NODE_REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for one node's layout, which must leave time for a distant node's TLS and login.
const LAYOUT_TIMEOUT: Duration = Duration::from_secs(2);
/// The range from which the initial `next_index` is drawn. It is a `Duration` only because
/// `OwnerId::jitter` supplies the random number.
const RANDOM_START_INDEX_BOUND: Duration = Duration::from_millis(1);

pub(crate) struct Cluster {
    seeds: Vec<NodeAddress>,
    context: Arc<Context>,
    table: Mutex<RoutingTable>,
    /// A round-robin counter that picks the node for the next refresh or subscription.
    next_index: AtomicUsize,
    /// True if a request was dropped without a reply. Its node may be dead, so the slot layout may
    /// be stale.
    may_be_stale: AtomicBool,
}

struct RoutingTable {
    layout: SlotLayout,
    /// The nodes in the order of the layout. Each only connects at its first request.
    nodes: Vec<OwnedNode>,
    refresh: Option<RefreshResult>,
    /// The earliest time of the next refresh.
    next_refresh_at: Instant,
    backoff: Backoff,
    is_closed: bool,
}

/// The result of a refresh, or `None` while the refresh runs.
type RefreshResult = watch::Receiver<Option<Result<(), RequestError>>>;

/// The indexes of the calls that share a pipeline to a node, and whether they need ASKING.
type Group = (Arc<Node>, Vec<usize>, bool);

impl Cluster {
    pub(super) fn new(context: Arc<Context>, seeds: &[ConnectionAddr]) -> Self {
        let address = |seed: &ConnectionAddr| match seed {
            ConnectionAddr::Tcp(host, port) => Some((host.clone(), *port)),
            _ => None,
        };
        let table = RoutingTable {
            layout: SlotLayout::default(),
            nodes: Vec::new(),
            refresh: None,
            next_refresh_at: Instant::now(),
            backoff: Backoff::LAYOUT,
            is_closed: false,
        };
        Cluster {
            seeds: seeds.iter().filter_map(address).collect(),
            context,
            table: Mutex::new(table),
            // Start at a random node, to spread the clients over the cluster.
            next_index: AtomicUsize::new(
                OwnerId::random().jitter(RANDOM_START_INDEX_BOUND).as_nanos() as usize,
            ),
            may_be_stale: AtomicBool::new(false),
        }
    }

    /// Runs calls with one pipeline per node, and follows at most one redirection of each call.
    pub(super) async fn send(
        self: &Arc<Self>,
        calls: &[&Call],
        delivery: Delivery<'_>,
    ) -> Vec<Outcome> {
        let mut results = vec![Err(RequestError::NoNodeForSlot); calls.len()];
        let (mut first, mut second) = (Vec::new(), Vec::new());
        for (index, call) in calls.iter().enumerate() {
            match self.route(call.slot()).await {
                Ok(node) => add_to_group(&mut first, node, index, false),
                Err(error) => results[index] = Err(error),
            }
        }
        self.send_groups(&first, calls, delivery, &mut results).await;
        for (from, indexes, _) in &first {
            for &index in indexes {
                if let Some(to) = results[index].as_ref().err().and_then(RequestError::redirection)
                {
                    let (node, is_asking) = self.follow(from, to, calls[index].slot());
                    add_to_group(&mut second, node, index, is_asking);
                }
            }
        }
        self.send_groups(&second, calls, delivery, &mut results).await;
        results
    }

    async fn send_groups(
        self: &Arc<Self>,
        groups: &[Group],
        calls: &[&Call],
        delivery: Delivery<'_>,
        results: &mut [Outcome],
    ) {
        let mut pipelines = Vec::new();
        for (node, indexes, is_asking) in groups {
            let calls = Vec::from_iter(indexes.iter().map(|index| calls[*index]));
            let delivery = Delivery { is_asking: *is_asking, ..delivery };
            pipelines.push(async move { node.send(&calls, delivery).await });
        }
        let guard = StaleLayoutGuard(&self.may_be_stale);
        let replies = join_all(pipelines).await;
        std::mem::forget(guard);
        if replies
            .iter()
            .flatten()
            .any(|it| it.as_ref().is_err_and(RequestError::suggests_dead_server))
        {
            self.refresh_in_background();
        }
        let indexes = groups.iter().flat_map(|(_, indexes, _)| indexes);
        indexes
            .zip(replies.into_iter().flatten())
            .for_each(|(index, reply)| results[*index] = reply);
    }

    /// Returns the node that a redirection names, and true if only this call goes there.
    fn follow(self: &Arc<Self>, from: &Node, to: Redirection, slot: u16) -> (Arc<Node>, bool) {
        let is_asking = matches!(to, Redirection::Ask(..));
        let (Redirection::Moved(host, port) | Redirection::Ask(host, port)) = to;
        let host = match &from.endpoint {
            Endpoint::Fixed(ConnectionAddr::Tcp(own, _)) if host.is_empty() => own.clone(),
            _ => host,
        };
        let mut table = self.table.lock();
        let index = table.layout.add_node((host.clone(), port));
        if index == table.nodes.len() {
            let node = self.new_node(&(host, port), table.is_closed);
            table.nodes.push(node);
        }
        let node = Arc::clone(&table.nodes[index]);
        if !is_asking {
            table.layout.set_primary(slot, index);
            drop(table);
            // Other slots may have moved too.
            self.refresh_in_background();
        }
        (node, is_asking)
    }

    /// Returns the index of the node that serves `slot`, or 0 if that node is unknown.
    pub(super) fn shard(&self, slot: u16) -> usize {
        self.table.lock().layout.primary_index(slot).unwrap_or_default()
    }

    pub(super) fn known_node(&self, slot: u16) -> Option<Arc<Node>> {
        let table = self.table.lock();
        table.layout.primary_index(slot).map(|index| Arc::clone(&table.nodes[index]))
    }

    pub(super) fn known_nodes(&self) -> Vec<Arc<Node>> {
        self.table.lock().nodes.iter().map(|node| Arc::clone(node)).collect()
    }

    /// Returns each primary with its first slot, once a layout is known.
    pub(super) async fn primaries(
        self: &Arc<Self>,
    ) -> Result<Vec<(Arc<Node>, Option<u16>)>, RequestError> {
        if self.table.lock().nodes.is_empty() {
            self.refresh_layout().await?;
        }
        let table = self.table.lock();
        let primaries = table.layout.primaries().into_iter();
        Ok(primaries.map(|(index, slot)| (Arc::clone(&table.nodes[index]), Some(slot))).collect())
    }

    /// Picks a node in round-robin order.
    pub(super) fn next_endpoint(&self) -> Endpoint {
        let table = self.table.lock();
        let nodes = table.layout.nodes();
        let nodes = if nodes.is_empty() { &self.seeds } else { nodes };
        let next_index = self.next_index.fetch_add(1, Ordering::Relaxed);
        endpoint(&nodes[next_index % nodes.len()])
    }

    pub(super) fn close(&self) {
        let mut table = self.table.lock();
        table.is_closed = true;
        table.nodes.iter().for_each(|node| node.close());
    }

    /// Returns the node that serves `slot`, and asks for the layout if it has none.
    pub(super) async fn route(self: &Arc<Self>, slot: u16) -> Result<Arc<Node>, RequestError> {
        if self.may_be_stale.swap(false, Ordering::AcqRel) {
            self.refresh_in_background();
        }
        for _ in 0..2 {
            if self.table.lock().is_closed {
                return Err(RequestError::Closed);
            }
            if let Some(node) = self.known_node(slot) {
                return Ok(node);
            }
            self.refresh_layout().await?;
        }
        Err(RequestError::NoNodeForSlot)
    }

    /// Refreshes the layout, unless a refresh has just ended. After an error or the `timeout`, the
    /// known layout stays in use.
    pub(crate) async fn try_refresh_layout(self: &Arc<Self>, timeout: Duration) {
        if self.table.lock().next_refresh_at <= Instant::now() {
            let _ = with_timeout(timeout, self.refresh_layout()).await;
        }
    }

    pub(crate) fn refresh_in_background(self: &Arc<Self>) {
        drop(self.start_refresh());
    }

    /// Refreshes the layout and waits for the result.
    async fn refresh_layout(self: &Arc<Self>) -> Result<(), RequestError> {
        let mut outcome = self.start_refresh();
        match outcome.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(result)) => result.clone(),
            _ => Err(RequestError::RuntimeShutDown),
        }
    }

    fn start_refresh(self: &Arc<Self>) -> RefreshResult {
        let mut table = self.table.lock();
        match &table.refresh {
            // Wait for the refresh in progress, unless its runtime has shut down and dropped the
            // sender.
            Some(outcome) if outcome.has_changed().is_ok() => outcome.clone(),
            _ => {
                let (result, outcome) = watch::channel(None);
                table.refresh = Some(outcome.clone());
                // Spawn a task, so that one caller's timeout can't cancel a refresh that other
                // callers are waiting for.
                spawn(self.clone().run_refresh(table.next_refresh_at, result));
                outcome
            }
        }
    }

    async fn run_refresh(
        self: Arc<Self>,
        next_refresh_at: Instant,
        result: watch::Sender<Option<Result<(), RequestError>>>,
    ) {
        sleep(Instant::now().until(next_refresh_at)).await;
        let fetched = self.fetch_layout().await;
        let mut table = self.table.lock();
        table.refresh = None;
        table.backoff =
            if fetched.is_ok() { Backoff::LAYOUT } else { table.backoff.after_failure() };
        table.next_refresh_at = Instant::now().plus(table.backoff.delay);
        let outcome = fetched.map(|layout| self.replace_layout(&mut table, layout));
        drop(table);
        result.send_replace(Some(outcome));
    }

    /// Replaces the layout. The nodes that are still there keep their connections and their tasks.
    fn replace_layout(&self, table: &mut RoutingTable, layout: SlotLayout) {
        let mut old = Vec::from_iter(table.nodes.drain(..).map(Some));
        for address in layout.nodes() {
            let node = table.layout.index_of(address).and_then(|index| old[index].take());
            table.nodes.push(node.unwrap_or_else(|| self.new_node(address, table.is_closed)));
        }
        table.layout = layout;
    }

    /// Asks the nodes for the slot layout, in turn, until one replies. Each refresh starts at
    /// a different node, so that a partitioned node can't keep supplying a stale layout.
    async fn fetch_layout(&self) -> Result<SlotLayout, RequestError> {
        let mut nodes = self.table.lock().layout.nodes().to_vec();
        nodes.extend(
            self.seeds.iter().filter(|seed| !nodes.contains(seed)).cloned().collect::<Vec<_>>(),
        );
        let next_index = self.next_index.fetch_add(1, Ordering::Relaxed) % nodes.len();
        nodes.rotate_left(next_index);
        let limit = LAYOUT_TIMEOUT.min(self.context.connector.timeout() / 2);
        let (mut last_error, mut has_timed_out) = (RequestError::NoNodeForSlot, false);
        let (mut nodes, mut pending) = (nodes.iter(), FuturesUnordered::new());
        loop {
            if let Some(node) = nodes.next() {
                pending.push(with_timeout(limit, self.fetch_layout_from(node)));
            }
            // A slow node may be frozen or only distant, so ask the next one, and await both.
            let Some(finished) = with_timeout(NODE_REPLY_TIMEOUT, pending.next()).await else {
                continue;
            };
            let Some(reply) = finished else { break };
            match reply {
                Some(Ok(layout)) => return Ok(layout),
                Some(Err(error)) => last_error = error,
                None => has_timed_out = true,
            }
        }
        // If any node timed out, report a timeout, so that callers retry. But if the last error
        // points to a wrong password or TLS setting, report that error.
        Err(if has_timed_out && last_error.is_outage() {
            RequestError::TimedOut(limit)
        } else {
            last_error
        })
    }

    async fn fetch_layout_from(&self, address: &NodeAddress) -> Result<SlotLayout, RequestError> {
        // A node outside the layout gets a temporary connection. For example, a seed's address may
        // differ from the one that the node announces.
        let node = {
            let table = self.table.lock();
            table.layout.index_of(address).map(|index| Arc::clone(&table.nodes[index]))
        };
        let node = node.unwrap_or_else(|| Arc::clone(&self.new_node(address, false)));
        let reply = node.command(cmd("CLUSTER").arg("SLOTS").clone()).await?;
        // A node that has just started knows no slots. Another node may know them.
        let layout = SlotLayout::parse(&reply, address).filter(|it| !it.nodes().is_empty());
        layout.ok_or(RequestError::NoNodeForSlot)
    }

    fn new_node(&self, address: &NodeAddress, is_closed: bool) -> OwnedNode {
        let node = OwnedNode::new(&self.context, endpoint(address));
        if is_closed {
            node.close();
        }
        node
    }
}

fn endpoint((host, port): &NodeAddress) -> Endpoint {
    Endpoint::Fixed(ConnectionAddr::Tcp(host.clone(), *port))
}

/// ASKING only covers the next command, so such a call stays alone.
fn add_to_group(groups: &mut Vec<Group>, node: Arc<Node>, index: usize, is_asking: bool) {
    match groups.iter_mut().find(|it| Arc::ptr_eq(&it.0, &node) && !it.2 && !is_asking) {
        Some(group) => group.1.push(index),
        None => groups.push((node, vec![index], is_asking)),
    }
}

/// Marks the layout as possibly stale if a request is dropped without a reply. The next request
/// then refreshes the layout.
struct StaleLayoutGuard<'a>(&'a AtomicBool);

impl Drop for StaleLayoutGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

//! Redis Cluster: routes each call to the node that serves its slot, and follows redirections.
//!
//! fencelock routes requests itself, over one [`ConnectionManager`] per node. The driver's cluster
//! client doesn't guarantee three things that locks need:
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
use redis::{Cmd, ConnectionAddr, Pipeline};
use tokio::sync::watch;

use super::endpoint::Endpoint;
use super::slots::{NodeAddress, SlotLayout};
use crate::backend::redis::error::{Redirection, RequestError};
use crate::backend::redis::script_runner::{ScriptReply, ScriptRunner};
use crate::backend::redis::transport::connector::Connector;
use crate::backend::redis::transport::manager::ConnectionManager;
use crate::mutex::Mutex;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::task::spawn;

/// The reply timeout for requests that can be retried on another cluster node.
pub(crate) const NODE_REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for one node's layout, which must leave time for a distant node's TLS and login.
const LAYOUT_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum interval between layout refreshes. The interval doubles after each failed refresh.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(100);
/// The range from which the initial `next_index` is drawn. It is a `Duration` only because
/// `OwnerId::jitter` supplies the random number.
const RANDOM_START_INDEX_BOUND: Duration = Duration::from_millis(1);
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Cluster {
    seeds: Vec<NodeAddress>,
    connector: Connector,
    table: Mutex<RoutingTable>,
    /// A round-robin counter that picks the node for the next refresh or subscription.
    next_index: AtomicUsize,
    /// True if a request was dropped without a reply. Its node may be dead, so the slot layout may
    /// be stale.
    may_be_stale: AtomicBool,
}

struct RoutingTable {
    layout: SlotLayout,
    /// One connection manager per node, in the order of the layout. Each is created at its first
    /// use.
    managers: Vec<Option<ConnectionManager>>,
    refresh: Option<RefreshResult>,
    /// The earliest time of the next refresh.
    next_refresh_at: Instant,
    refresh_interval: Duration,
    is_closed: bool,
}

/// The result of a refresh, or `None` while the refresh runs.
type RefreshResult = watch::Receiver<Option<Result<(), RequestError>>>;

impl Cluster {
    pub(crate) fn new(seeds: &[ConnectionAddr], connector: Connector) -> Self {
        let address = |seed: &ConnectionAddr| match seed {
            ConnectionAddr::Tcp(host, port) => Some((host.clone(), *port)),
            _ => None,
        };
        let table = RoutingTable {
            layout: SlotLayout::default(),
            managers: Vec::new(),
            refresh: None,
            next_refresh_at: Instant::now(),
            refresh_interval: MIN_REFRESH_INTERVAL,
            is_closed: false,
        };
        Cluster {
            seeds: seeds.iter().filter_map(address).collect(),
            connector,
            table: Mutex::new(table),
            // Start at a random node, to spread the clients over the cluster.
            next_index: AtomicUsize::new(
                OwnerId::random().jitter(RANDOM_START_INDEX_BOUND).as_nanos() as usize,
            ),
            may_be_stale: AtomicBool::new(false),
        }
    }

    /// Runs one call on the node that serves `slot`, and follows at most one redirection.
    pub(in crate::backend::redis) async fn run(
        self: &Arc<Self>,
        slot: u16,
        runner: ScriptRunner<'_>,
        call: &Cmd,
    ) -> Result<ScriptReply, RequestError> {
        let (node, manager) = self.route(slot).await?;
        let guard = StaleLayoutGuard(&self.may_be_stale);
        let reply = runner.run(&manager, call, false).await;
        guard.disarm();
        let Err(error) = reply else {
            return reply;
        };
        match error.redirection() {
            Some(Redirection::Moved(host, port)) => {
                let manager = self.record_slot_move(slot, self.redirect_address(&node, host, port));
                runner.run(&manager, call, false).await
            }
            Some(Redirection::Ask(host, port)) => {
                let manager = self.manager(&self.redirect_address(&node, host, port));
                runner.run(&manager, call, true).await
            }
            None => {
                if error.suggests_dead_server() {
                    self.refresh_in_background();
                }
                Err(error)
            }
        }
    }

    /// Runs many calls, with one pipeline per node. Each call has its own result.
    pub(in crate::backend::redis) async fn run_all(
        self: &Arc<Self>,
        slots: &[u16],
        runner: ScriptRunner<'_>,
        calls: &Pipeline,
    ) -> Vec<Result<ScriptReply, RequestError>> {
        let calls: Vec<&Cmd> = calls.cmd_iter().collect();
        let mut results = vec![Err(RequestError::NoNodeForSlot); calls.len()];
        let all: Vec<usize> = (0..calls.len()).collect();
        let mut moved = Vec::new();
        let mut ask_redirects = Vec::new();
        for (i, node, result) in self.run_grouped_by_node(&all, slots, runner, &calls).await {
            match result.as_ref().err().and_then(RequestError::redirection) {
                Some(Redirection::Moved(host, port)) => {
                    self.record_slot_move(slots[i], self.redirect_address(&node, host, port));
                    moved.push(i);
                }
                Some(Redirection::Ask(host, port)) => {
                    ask_redirects
                        .push((i, self.manager(&self.redirect_address(&node, host, port))));
                }
                None => {}
            }
            results[i] = result;
        }
        if !moved.is_empty() {
            for (i, _, result) in self.run_grouped_by_node(&moved, slots, runner, &calls).await {
                results[i] = result;
            }
        }
        let redirected =
            ask_redirects.iter().map(|(i, manager)| runner.run(manager, calls[*i], true));
        let replies = join_all(redirected).await;
        for ((i, _), reply) in ask_redirects.into_iter().zip(replies) {
            results[i] = reply;
        }
        if results.iter().any(|result| matches!(result, Err(error) if error.suggests_dead_server()))
        {
            self.refresh_in_background();
        }
        results
    }

    /// Runs the calls at these indexes, with one pipeline per node.
    async fn run_grouped_by_node(
        self: &Arc<Self>,
        indexes: &[usize],
        slots: &[u16],
        runner: ScriptRunner<'_>,
        calls: &[&Cmd],
    ) -> Vec<(usize, NodeAddress, Result<ScriptReply, RequestError>)> {
        let mut groups: Vec<(NodeAddress, ConnectionManager, Vec<usize>)> = Vec::new();
        let mut results = Vec::with_capacity(indexes.len());
        for &i in indexes {
            match self.route(slots[i]).await {
                Ok((node, manager)) => {
                    match groups.iter_mut().find(|group| group.1.shares_connection_with(&manager)) {
                        Some(group) => group.2.push(i),
                        None => groups.push((node, manager, vec![i])),
                    }
                }
                Err(error) => results.push((i, NodeAddress::default(), Err(error))),
            }
        }
        let guard = StaleLayoutGuard(&self.may_be_stale);
        let pipelines = groups.iter().map(|(_, manager, indexes)| async move {
            let mut pipeline = Pipeline::with_capacity(indexes.len() + 1);
            for &i in indexes {
                pipeline.add_command(calls[i].clone());
            }
            runner.run_all(manager, &pipeline).await
        });
        let replies = join_all(pipelines).await;
        guard.disarm();
        for ((node, _, indexes), replies) in groups.iter().zip(replies) {
            let replies = indexes.iter().zip(replies);
            results.extend(replies.map(|(&i, reply)| (i, node.clone(), reply)));
        }
        results
    }

    /// Returns the index of the node that serves `slot`, or 0 if that node is unknown.
    pub(crate) fn shard(&self, slot: u16) -> usize {
        self.table.lock().layout.primary_index(slot).unwrap_or_default()
    }

    /// Returns each primary's connection manager, along with one slot that the primary serves.
    pub(crate) async fn primaries(
        self: &Arc<Self>,
    ) -> Result<Vec<(ConnectionManager, u16)>, RequestError> {
        self.ensure_layout().await?;
        let mut table = self.table.lock();
        let primaries = table.layout.primaries();
        Ok(primaries
            .into_iter()
            .map(|(node, slot)| (table.manager(node, &self.connector), slot))
            .collect())
    }

    /// Returns the connection manager for the node that serves `slot`.
    pub(crate) async fn manager_for_slot(
        self: &Arc<Self>,
        slot: u16,
    ) -> Result<ConnectionManager, RequestError> {
        Ok(self.route(slot).await?.1)
    }

    /// Returns the connection manager for `slot`, if the current layout has a node for it.
    pub(crate) fn known_manager(&self, slot: u16) -> Option<ConnectionManager> {
        let mut table = self.table.lock();
        let node = table.layout.primary_index(slot).filter(|_| !table.is_closed)?;
        Some(table.manager(node, &self.connector))
    }

    /// Returns the address of the node that serves `slot`, or of any node if that one is unknown.
    pub(crate) fn node(&self, slot: u16) -> ConnectionAddr {
        let table = self.table.lock();
        let known = table.layout.primary_index(slot).map(|node| &table.layout.nodes()[node]);
        let (host, port) = known.unwrap_or(&self.seeds[0]).clone();
        ConnectionAddr::Tcp(host, port)
    }

    /// Picks a node for the subscription in round-robin order, and returns its address.
    pub(crate) fn next_node(&self) -> ConnectionAddr {
        let table = self.table.lock();
        let nodes = table.layout.nodes();
        let nodes = if nodes.is_empty() { &self.seeds } else { nodes };
        let next_index = self.next_index.fetch_add(1, Ordering::Relaxed);
        let (host, port) = nodes[next_index % nodes.len()].clone();
        ConnectionAddr::Tcp(host, port)
    }

    /// Closes all connections permanently.
    pub(crate) fn close(&self) {
        let mut table = self.table.lock();
        table.is_closed = true;
        for manager in table.managers.iter().flatten() {
            manager.close();
        }
    }

    /// Returns the address and connection manager of the node that serves `slot`.
    async fn route(
        self: &Arc<Self>,
        slot: u16,
    ) -> Result<(NodeAddress, ConnectionManager), RequestError> {
        if self.may_be_stale.swap(false, Ordering::AcqRel) {
            self.refresh_in_background();
        }
        for _ in 0..2 {
            {
                let mut table = self.table.lock();
                if table.is_closed {
                    return Err(RequestError::Closed);
                }
                if let Some(node) = table.layout.primary_index(slot) {
                    return Ok((
                        table.layout.nodes()[node].clone(),
                        table.manager(node, &self.connector),
                    ));
                }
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

    /// Waits until a layout is known.
    async fn ensure_layout(self: &Arc<Self>) -> Result<(), RequestError> {
        if self.table.lock().layout.nodes().is_empty() {
            self.refresh_layout().await
        } else {
            Ok(())
        }
    }

    /// Returns the address in a redirection. An empty host means the host of the redirecting node.
    fn redirect_address(&self, node: &NodeAddress, host: String, port: u16) -> NodeAddress {
        (if host.is_empty() { node.0.clone() } else { host }, port)
    }

    /// Records that `slot` has moved to `address`, and returns that node's connection manager.
    /// Other slots may have moved too, so this also starts a layout refresh.
    fn record_slot_move(self: &Arc<Self>, slot: u16, address: NodeAddress) -> ConnectionManager {
        let manager = {
            let mut table = self.table.lock();
            let node = table.layout.add_node(address);
            table.layout.set_primary(slot, node);
            table.manager(node, &self.connector)
        };
        self.refresh_in_background();
        manager
    }

    fn manager(&self, address: &NodeAddress) -> ConnectionManager {
        let mut table = self.table.lock();
        let node = table.layout.add_node(address.clone());
        table.manager(node, &self.connector)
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
        table.refresh_interval = if fetched.is_ok() {
            MIN_REFRESH_INTERVAL
        } else {
            (table.refresh_interval * 2).min(MAX_REFRESH_INTERVAL)
        };
        table.next_refresh_at = Instant::now().plus(table.refresh_interval);
        let outcome = fetched.map(|layout| table.replace_layout(layout));
        drop(table);
        result.send_replace(Some(outcome));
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
        let limit = LAYOUT_TIMEOUT.min(self.connector.timeout() / 2);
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

    async fn fetch_layout_from(&self, node: &NodeAddress) -> Result<SlotLayout, RequestError> {
        // A node outside the layout gets a temporary connection. For example, a seed's address may
        // differ from the one that the node announces.
        let manager = {
            let mut table = self.table.lock();
            match table.layout.index_of(node) {
                Some(index) => table.manager(index, &self.connector),
                None => new_manager(node, &self.connector),
            }
        };
        let mut command = redis::cmd("CLUSTER");
        command.arg("SLOTS");
        let reply = manager.send(&command).await?;
        let layout = SlotLayout::parse(&reply, node).ok_or(RequestError::NoNodeForSlot)?;
        // A node that has just started knows no slots. Another node may know them.
        if layout.nodes().is_empty() { Err(RequestError::NoNodeForSlot) } else { Ok(layout) }
    }
}

impl RoutingTable {
    fn manager(&mut self, node: usize, connector: &Connector) -> ConnectionManager {
        if self.managers.len() <= node {
            self.managers.resize(node + 1, None);
        }
        let manager = self.managers[node]
            .get_or_insert_with(|| new_manager(&self.layout.nodes()[node], connector))
            .clone();
        if self.is_closed {
            manager.close();
        }
        manager
    }

    /// Replaces the layout. Nodes that are still there keep their connections.
    fn replace_layout(&mut self, layout: SlotLayout) {
        let managers = layout.nodes().iter().map(|node| {
            self.layout.index_of(node).and_then(|old| self.managers.get(old).cloned().flatten())
        });
        self.managers = managers.collect();
        self.layout = layout;
    }
}

fn new_manager((host, port): &NodeAddress, connector: &Connector) -> ConnectionManager {
    ConnectionManager::new(
        Endpoint::Fixed(ConnectionAddr::Tcp(host.clone(), *port)),
        connector.clone(),
    )
}

/// Marks the layout as possibly stale if a request is dropped without a reply. The next request
/// then refreshes the layout.
struct StaleLayoutGuard<'a>(&'a AtomicBool);

impl StaleLayoutGuard<'_> {
    fn disarm(self) {
        std::mem::forget(self);
    }
}

impl Drop for StaleLayoutGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

//! Network partitions, made of one proxy for each route.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crate::proxy::{Connection, Direction, Filter, FilterAction, Flow, Proxy, listen};

/// A network between numbered nodes, which may be servers or clients.
///
/// A test can cut the link between two nodes. Then no data passes, and neither end notices.
#[derive(Default)]
pub struct Network {
    proxies: Mutex<Vec<Proxy>>,
    partitions: Arc<Mutex<Partitions>>,
}

/// The numbers of two nodes, in ascending order.
type Link = (usize, usize);

fn link(one: usize, other: usize) -> Link {
    (one.min(other), one.max(other))
}

#[derive(Default)]
struct Partitions {
    cut_links: BTreeSet<Link>,
    connections: Vec<(Link, Weak<Connection>)>,
}

/// Reads or changes the first data of a connection. It returns the sending node, if the data names
/// that node.
type HandshakeHook = dyn Fn(&mut [u8]) -> Option<usize> + Send + Sync;

impl Network {
    /// Creates a network without routes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the `HOST:PORT` at which node `from` reaches node `to`, which listens on `port`.
    pub fn route(&self, from: usize, to: usize, port: u16) -> String {
        self.route_with_hook(listen(), Some(from), to, port, Arc::new(|_| None))
    }

    /// Adds a route that passes the first data of each connection to `hook`.
    ///
    /// If neither `from` nor the hook names the sending node, no cut affects the connection.
    pub(crate) fn route_with_hook(
        &self,
        listener: TcpListener,
        from: Option<usize>,
        to: usize,
        port: u16,
        hook: Arc<HandshakeHook>,
    ) -> String {
        let partitions = self.partitions.clone();
        let proxy = Proxy::with_filter(listener, port, move |connection| {
            let filter = RouteFilter {
                partitions: partitions.clone(),
                connection: connection.clone(),
                to,
                hook: hook.clone(),
                saw_handshake: AtomicBool::new(false),
            };
            filter.register(from);
            filter
        });
        let host = proxy.host();
        self.proxies.lock().unwrap().push(proxy);
        host
    }

    /// Cuts the link between two nodes.
    pub fn cut(&self, one: usize, other: usize) {
        let mut partitions = self.partitions.lock().unwrap();
        partitions.cut_links.insert(link(one, other));
        partitions.set_flow(link(one, other), Flow::Paused);
    }

    /// Cuts a node off from the other nodes in `0..nodes`.
    pub fn isolate(&self, node: usize, nodes: usize) {
        (0..nodes).filter(|other| *other != node).for_each(|other| self.cut(node, other));
    }

    /// Restores one link, and closes the connections that were cut.
    pub fn restore(&self, one: usize, other: usize) {
        let mut partitions = self.partitions.lock().unwrap();
        if partitions.cut_links.remove(&link(one, other)) {
            partitions.set_flow(link(one, other), Flow::Closed);
        }
    }

    /// Restores all links, and closes the connections that were cut.
    pub fn heal(&self) {
        let mut partitions = self.partitions.lock().unwrap();
        while let Some(link) = partitions.cut_links.pop_first() {
            partitions.set_flow(link, Flow::Closed);
        }
    }
}

impl Partitions {
    fn set_flow(&self, link: Link, flow: Flow) {
        let on_link = self.connections.iter().filter(|(its_link, _)| *its_link == link);
        on_link.filter_map(|(_, connection)| connection.upgrade()).for_each(|c| c.set_flow(flow));
    }
}

/// The filter that assigns a connection to its link.
struct RouteFilter {
    partitions: Arc<Mutex<Partitions>>,
    connection: Arc<Connection>,
    to: usize,
    hook: Arc<HandshakeHook>,
    saw_handshake: AtomicBool,
}

impl RouteFilter {
    fn register(&self, from: Option<usize>) {
        let Some(link) = from.map(|from| link(from, self.to)) else { return };
        let mut partitions = self.partitions.lock().unwrap();
        partitions.connections.retain(|(_, connection)| connection.strong_count() > 0);
        partitions.connections.push((link, Arc::downgrade(&self.connection)));
        if partitions.cut_links.contains(&link) {
            self.connection.set_flow(Flow::Paused);
        }
    }
}

impl Filter for RouteFilter {
    fn on_frame(&self, direction: Direction, data: &mut [u8]) -> FilterAction {
        if direction == Direction::Requests && !self.saw_handshake.swap(true, Ordering::Relaxed) {
            self.register((self.hook)(data));
        }
        FilterAction::Pass
    }
}

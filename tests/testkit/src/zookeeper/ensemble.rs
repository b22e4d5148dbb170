//! A ZooKeeper ensemble.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ZooKeeperServer;
use crate::process::{EarlyExit, start_with_retries, wait_for};
use crate::proxy::listen;
use crate::{Network, Port};

/// A ZooKeeper ensemble.
pub struct ZooKeeperEnsemble {
    /// The members. A member's index is its node number in the network.
    pub members: Vec<ZooKeeperServer>,
    network: Network,
    _ports: Vec<PeerPorts>,
}

/// The ports on which a member listens to the other members.
struct PeerPorts {
    quorum: Port,
    election: Port,
}

impl PeerPorts {
    fn reserve(members: usize) -> Vec<Self> {
        let reserve = |_| PeerPorts { quorum: Port::reserve(), election: Port::reserve() };
        (0..members).map(reserve).collect()
    }

    fn config_line(&self, member: usize) -> String {
        format!("server.{}={}:{}", member + 1, self.quorum.host(), self.election.number())
    }
}

impl ZooKeeperEnsemble {
    /// Starts three members that detect failures quickly, on a network that a test can partition.
    pub fn start() -> Self {
        start_with_retries(|| {
            let (ports, network) = (PeerPorts::reserve(3), Network::new());
            Self::try_start(route_peers(&network, &ports), network, ports)
        })
    }

    /// Starts an ensemble that keeps its leader on a busy machine. Its members connect directly.
    pub fn start_stable(members: usize) -> Self {
        Self::start_with(members, &["initLimit=100", "syncLimit=50"])
    }

    /// Starts an ensemble with the times of ZooKeeper's `zoo_sample.cfg`.
    pub fn start_with_default_times(members: usize) -> Self {
        let config = [
            "tickTime=2000",
            "initLimit=10",
            "syncLimit=5",
            "minSessionTimeout=4000",
            "maxSessionTimeout=40000",
            "fastleader.maxNotificationInterval=60000",
        ];
        Self::start_with(members, &config)
    }

    /// Starts an ensemble with more lines in each `zoo.cfg`. Its members connect directly.
    pub fn start_with(members: usize, config: &[&str]) -> Self {
        Self::start_with_roles(&vec!["participant"; members], config)
    }

    /// Works like [`start_with`](Self::start_with). Each role is `participant` or `observer`.
    pub fn start_with_roles(roles: &[&str], config: &[&str]) -> Self {
        start_with_retries(|| {
            let ports = PeerPorts::reserve(roles.len());
            let line = |n: usize| format!("{}:{}", ports[n].config_line(n), roles[n]);
            let mut config = vec![config.join("\n")];
            config.extend((0..roles.len()).map(line));
            Self::try_start(vec![config; roles.len()], Network::new(), ports)
        })
    }

    fn try_start(
        configs: Vec<Vec<String>>,
        network: Network,
        ports: Vec<PeerPorts>,
    ) -> Result<Self, EarlyExit> {
        let mut members: Vec<_> =
            (1..).zip(&configs).map(|(id, config)| ZooKeeperServer::spawn(id, config)).collect();
        // A member that has exited would keep the others from serving, so each round checks all.
        wait_for("an ensemble that serves", || {
            match members.iter_mut().try_for_each(|member| member.process.check_alive()) {
                Ok(()) => members.iter().all(|member| member.mode().is_some()).then_some(Ok(())),
                Err(exit) => Some(Err(exit)),
            }
        })?;
        Ok(ZooKeeperEnsemble { members, network, _ports: ports })
    }

    /// Returns a URL with all members as seeds.
    pub fn url(&self) -> String {
        let hosts: Vec<_> = self.members.iter().map(ZooKeeperServer::host).collect();
        format!("zookeeper://{}/", hosts.join(","))
    }

    /// Waits until there is one leader, and all running members serve clients.
    pub fn wait_until_healthy(&self) {
        wait_for("a leader and its followers", || {
            let running = self.members.iter().filter(|member| member.process.is_running());
            let modes: Option<Vec<_>> = running.map(ZooKeeperServer::mode).collect();
            let leaders = modes?.iter().filter(|mode| *mode == "leader").count();
            (leaders == 1).then_some(())
        });
    }

    /// Waits until a running member is the leader, and returns its index.
    pub fn leader(&self) -> usize {
        self.leader_other_than(None)
    }

    /// Waits until another member than `old` is the leader, and returns its index.
    pub fn leader_after(&self, old: usize) -> usize {
        self.leader_other_than(Some(old))
    }

    fn leader_other_than(&self, old: Option<usize>) -> usize {
        let leads = |n: &usize| self.members[*n].mode().as_deref() == Some("leader");
        wait_for("a leader", || (0..self.members.len()).filter(|n| Some(*n) != old).find(leads))
    }

    /// Returns the indices of all members except the leader.
    pub fn followers(&self) -> Vec<usize> {
        let leader = self.leader();
        (0..self.members.len()).filter(|n| *n != leader).collect()
    }

    /// Returns the network between the members. Clients don't use it.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Cuts a member off from the others. It keeps serving clients until the sync limit passes.
    pub fn isolate(&self, member: usize) {
        self.network.isolate(member, self.members.len());
    }
}

/// Routes all traffic between members through the network. Returns each member's configuration.
fn route_peers(network: &Network, ports: &[PeerPorts]) -> Vec<Vec<String>> {
    let members = 0..ports.len();
    let pairs = members.clone().flat_map(|from| members.clone().map(move |to| (from, to)));
    let listeners: Vec<_> = pairs.filter(|(a, b)| a != b).map(|pair| (pair, listen())).collect();
    let election_routes: BTreeMap<_, _> =
        listeners.iter().map(|(pair, listener)| (*pair, listener.local_addr().unwrap())).collect();
    let own_config = |n: usize| vec!["cnxTimeout=1000".to_owned(), ports[n].config_line(n)];
    let mut configs: Vec<_> = members.map(own_config).collect();
    for ((from, to), listener) in listeners {
        // Only the member with the higher id may open an election connection. If the other member
        // connects, the receiver hangs up and connects to the address in the handshake. That
        // address must therefore be the route back. Both addresses have the same length.
        let (direct, routed) = (ports[from].election.host(), election_routes[&(to, from)]);
        let rewrite = Arc::new(move |handshake: &mut [u8]| {
            let start =
                handshake.windows(direct.len()).position(|part| part == direct.as_bytes())?;
            handshake[start..][..direct.len()].copy_from_slice(routed.to_string().as_bytes());
            None
        });
        network.route_with_hook(listener, Some(from), to, ports[to].election.number(), rewrite);
        let quorum = network.route(from, to, ports[to].quorum.number());
        let election = election_routes[&(from, to)].port();
        configs[from].push(format!("server.{}={quorum}:{election}", to + 1));
    }
    configs
}

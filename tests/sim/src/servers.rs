//! The servers of a history: their connections, clocks, restarts and replication.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;

use crate::executor::{Process, Time, chance, now, sleep_until, up_to};
use crate::host::EPOCH;
use crate::network::{self, Pipe, Socket};
use crate::plan::{Drift, Plan, Topology, random_clock_rate};
use crate::redis::{Data, Entry, Frame, Redis};
use crate::sentinels::{self, SentinelState};
use crate::tracking::{Hints, Tracking};
use crate::world::{World, trace};

/// The time after which `replicas=auto` stops waiting for a silent replica, on the fastest clock.
const SILENCE: Duration = Duration::from_millis(2_985);

pub(crate) struct Servers {
    /// With Sentinel, the first two store the locks, and the others are sentinels.
    pub(crate) nodes: Vec<Node>,
    /// The server that has the locks, except in a quorum.
    pub(crate) primary: usize,
    /// The stream from the primary to its replica, while it has one.
    pub(crate) replication: Option<Replication>,
    /// The time since which the replica is away, unless the primary has had none since its promotion.
    pub(crate) replica_lost_at: Option<Time>,
    /// The server that has a second replica, which Sentinel never promotes.
    pub(crate) second_replica_of: Option<usize>,
    /// The replication offset, which rises with each write.
    offset: u64,
    /// The number of promotions so far.
    pub(crate) epoch: u64,
    /// The time at which the replica has the first grant of each owner id, or at which
    /// `replicas=auto` may stop waiting for it. It is zero for a server without a replica.
    pub(crate) grants_replicated_at: BTreeMap<String, Time>,
    pub(crate) request_count: u64,
    pub(crate) probe_count: u64,
    pub(crate) script_count: u64,
}

pub(crate) struct Node {
    pub(crate) redis: Redis,
    pub(crate) process: Process,
    clock_rate: f64,
    /// The wall clock at the start of the history, in microseconds.
    clock_offset: i64,
    pub(crate) sentinel: SentinelState,
    /// The time since which the sentinels can't reach this node.
    pub(crate) unreachable_since: Option<Time>,
    /// The time until which the node serves no key, because it is loading its data.
    pub(crate) loading_until: Time,
    /// Earlier states of the data, from which the node can restart.
    pub(crate) snapshots: Vec<Data>,
    /// The states that the node had before each loss of data since its last vote.
    pub(crate) lost_states: Vec<Data>,
    subscribers: Vec<(String, Pipe)>,
    tracking: Tracking,
}

/// The primary's data after a write, on its way to the replica.
struct Update {
    sent: Time,
    arrival: Time,
    offset: u64,
    data: Data,
}

/// The stream from the primary to its replica.
#[derive(Default)]
pub(crate) struct Replication {
    updates: VecDeque<Update>,
    /// The offset of the data that the replica has.
    acknowledged: u64,
    pub(crate) stalled_until: Time,
}

impl Node {
    /// Returns the wall clock in microseconds.
    pub(crate) fn read_clock(&self) -> i64 {
        self.clock_offset + now().mul_f64(self.clock_rate).as_micros() as i64
    }

    /// Returns the true time at which the wall clock reaches `micros`, or now if it already has.
    pub(crate) fn time_of(&self, micros: i64) -> Time {
        let left = Duration::from_micros((micros - self.read_clock()).max(0) as u64);
        now() + left.div_f64(self.clock_rate)
    }

    pub(crate) fn step_clock(&mut self, micros: i64) {
        self.remove_expired_keys();
        // A clock that is set back would revive these deadlines, which the guarantees allow.
        let now_ms = (self.redis.now / 1000) as f64;
        self.redis.data.retain(|key, entry| {
            !key.contains("~fl1:d:") || entry.members.iter().any(|(end, _)| now_ms < *end)
        });
        self.clock_offset += micros;
    }

    pub(crate) fn remove_expired_keys(&mut self) {
        self.redis.set_clock(self.read_clock());
    }

    /// Tells the clients about the changes of their tracked keys.
    pub(crate) fn report_changes(&mut self, hints: Hints) {
        self.tracking.report_changes(&self.redis.data, hints);
    }

    /// Returns true if a server of a quorum remembers that it has been in service.
    pub(crate) fn has_status(&self) -> bool {
        self.redis.data.get("fencelock:~fl1:m").is_some_and(|status| status.text.starts_with("in "))
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.process.has_crashed()
    }
}

impl Servers {
    /// Creates servers that aren't running yet.
    pub(crate) fn new(plan: &Plan) -> Self {
        let new_node = |_| Node {
            redis: Redis::new(plan.may_evict),
            process: Process::new(1.0),
            clock_rate: if plan.drift == Drift::All { random_clock_rate() } else { 1.0 },
            clock_offset: (EPOCH + up_to(plan.clock_skew)).as_micros() as i64,
            sentinel: SentinelState::default(),
            unreachable_since: None,
            loading_until: Time::ZERO,
            snapshots: Vec::new(),
            lost_states: Vec::new(),
            subscribers: Vec::new(),
            tracking: Tracking::default(),
        };
        let nodes = (0..plan.servers).map(new_node).collect();
        let mut servers = Servers {
            nodes,
            primary: 0,
            replication: None,
            replica_lost_at: None,
            second_replica_of: None,
            offset: 1,
            epoch: 0,
            grants_replicated_at: BTreeMap::new(),
            request_count: 0,
            probe_count: 0,
            script_count: 0,
        };
        if plan.topology == Topology::Sentinel {
            servers.attach_replica();
        }
        servers
    }

    /// Returns the lowest reading of any server's clock.
    pub(crate) fn slowest_clock(&self) -> i64 {
        self.nodes.iter().map(Node::read_clock).min().unwrap_or_default()
    }

    /// Returns the largest difference between the clocks of two servers.
    pub(crate) fn clock_skew(&self) -> Duration {
        let fastest = self.nodes.iter().map(Node::read_clock).max().unwrap_or_default();
        Duration::from_micros(fastest.abs_diff(self.slowest_clock()))
    }

    /// Makes the other server a replica with all data of the primary.
    pub(crate) fn attach_replica(&mut self) {
        self.nodes[1 - self.primary].redis.is_replica = true;
        self.nodes[1 - self.primary].redis.replication_id =
            self.nodes[self.primary].redis.replication_id;
        self.nodes[1 - self.primary].redis.data = self.nodes[self.primary].redis.data.clone();
        self.replication = Some(Replication { acknowledged: self.offset, ..Default::default() });
        self.replica_lost_at = None;
    }

    /// Ends the connection of the replica, which the sentinels can't reach either.
    pub(crate) fn detach_replica(&mut self) {
        (self.replication, self.replica_lost_at) = (None, Some(now()));
    }

    /// Makes the replica the primary. The old primary doesn't know, and still accepts writes.
    pub(crate) fn promote_replica(&mut self) {
        self.apply_replicated_states();
        self.replication = None;
        self.primary = 1 - self.primary;
        self.epoch += 1;
        let redis = &mut self.nodes[self.primary].redis;
        (redis.is_replica, redis.previous_replication_id) = (false, self.epoch);
        redis.replication_id = self.epoch << 32;
    }

    /// Makes a sentinel name the current primary.
    pub(crate) fn announce_primary(&mut self, sentinel: usize) {
        self.nodes[sentinel].sentinel =
            SentinelState { named_primary: self.primary, epoch: self.epoch, ..Default::default() };
    }

    /// Makes the replica the primary at once, with all data and with a replica of its own.
    pub(crate) fn switch_primary(&mut self) {
        self.attach_replica();
        self.promote_replica();
        self.attach_replica();
        (2..self.nodes.len()).for_each(|sentinel| self.announce_primary(sentinel));
    }

    /// Sends the data of this server to its replica, if it has one. Returns the time of arrival.
    pub(crate) fn replicate(&mut self, index: usize, delay: Duration) -> Time {
        self.apply_replicated_states();
        let Some(replication) = self.replication.as_mut().filter(|_| index == self.primary) else {
            return Time::ZERO;
        };
        let previous = replication.updates.back().map_or(Time::ZERO, |update| update.arrival);
        let arrival = (now() + up_to(delay)).max(previous).max(replication.stalled_until);
        self.offset += 1;
        let (offset, data) = (self.offset, self.nodes[index].redis.data.clone());
        replication.updates.push_back(Update { sent: now(), arrival, offset, data });
        arrival
    }

    /// Returns the time at which the replica will have been silent for too long, if it ever is.
    fn end_of_patience(&self) -> Option<Time> {
        let mut updates = self.replication.iter().flat_map(|replication| &replication.updates);
        updates.find(|it| it.sent + SILENCE < it.arrival).map(|it| it.sent + SILENCE)
    }

    fn apply_replicated_states(&mut self) {
        let Some(Replication { updates, acknowledged, .. }) = &mut self.replication else { return };
        while let Some(Update { offset, data, .. }) = updates.pop_front_if(|it| it.arrival <= now())
        {
            *acknowledged = offset;
            self.nodes[1 - self.primary].redis.data = data;
        }
    }

    fn reply_to_role(&mut self, index: usize) -> Frame {
        if self.nodes[index].redis.is_replica {
            let text = |text: &str| Frame::Text(text.into());
            let (host, port) = (text(&format!("s{}", self.primary)), Frame::Integer(6379));
            let offset = Frame::Integer(self.offset as i64);
            return Frame::Array(vec![text("slave"), host, port, text("connected"), offset]);
        }
        self.apply_replicated_states();
        let first = self.replication.as_ref().filter(|_| index == self.primary);
        let first = first.map(|replication| replication.acknowledged);
        let second = (self.second_replica_of == Some(index)).then(|| first.unwrap_or(self.offset));
        let describe = |offset: u64| Frame::texts(["replica", "6379", &offset.to_string()]);
        let replicas = first.into_iter().chain(second).map(describe).collect();
        let offset = Frame::Integer(self.offset as i64);
        Frame::Array(vec![Frame::Text("master".into()), offset, Frame::Array(replicas)])
    }

    fn has_replica(&self, index: usize) -> bool {
        index == self.primary && self.replication.is_some() || self.second_replica_of == Some(index)
    }
}

/// Kills a server. Its data stays until [`start`].
pub(crate) fn stop(world: &World, index: usize) {
    world.servers().nodes[index].process.crash();
    world.servers().nodes[index].unreachable_since.get_or_insert(now());
    network::stop_listening(index);
}

/// Makes the port of a stopped server accept connections, and never reply.
pub(crate) fn listen_in_silence(index: usize) {
    let sockets = RefCell::new(Vec::new());
    network::listen(index, Rc::new(move |socket| sockets.borrow_mut().push(socket)));
}

/// Makes the primary evict each key that has an expiry with this probability.
pub(crate) fn evict(world: &World, probability: f64) {
    let servers = &mut *world.servers();
    let node = &mut servers.nodes[servers.primary];
    node.remove_expired_keys();
    let is_evicted = |_: &_, entry: &mut Arc<Entry>| entry.expiry.is_some() && chance(probability);
    let keys = Vec::from_iter(node.redis.data.extract_if(.., is_evicted).map(|(key, _)| key));
    trace!(world, "s{} evicts {keys:?}", servers.primary);
    node.redis.evicted_keys += keys.len();
    node.report_changes(world.plan.hints);
    servers.replicate(servers.primary, world.plan.round_trip);
}

/// Starts a new run of a server, with the data that it has.
pub(crate) fn start(world: &Rc<World>, index: usize) {
    let process = Process::new(1.0);
    let node = &mut world.servers().nodes[index];
    node.redis = node.redis.restarted(process.0 as u64, node.read_clock());
    (node.process, node.unreachable_since) = (process, None);
    // The subscribers stay, because a proxy subscribes again. All others have lost their connections.
    node.tracking = Tracking::default();
    let world = world.clone();
    let accept = move |socket| drop(process.spawn(serve(world.clone(), index, socket)));
    network::listen(index, Rc::new(accept));
}

/// Replies to the requests of one connection.
async fn serve(world: Rc<World>, index: usize, mut socket: Socket) {
    let mut buffer = Vec::with_capacity(1024);
    let (mut replicated_at, lag) = (Time::ZERO, world.plan.sentinels.lag(index));
    while socket.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
        while let Some(request) = Frame::take_request(&mut buffer) {
            let reply = reply(&world, index, &request, &socket.outgoing, &mut replicated_at).await;
            socket.outgoing.send_after(lag, reply.encode());
        }
    }
}

/// Runs one request of a connection whose last write reaches the replica at `replicated_at`.
pub(crate) async fn reply(
    world: &World,
    index: usize,
    request: &[String],
    connection: &Pipe,
    replicated_at: &mut Time,
) -> Frame {
    let reply = if request[0] == "WAIT" {
        wait(world, index, request, *replicated_at).await
    } else {
        execute(world, index, request, connection, replicated_at)
    };
    world.on_request(index, request, &reply);
    reply
}

/// Runs `WAIT` for a connection whose last write reaches the replica at `replicated_at`.
async fn wait(world: &World, index: usize, request: &[String], replicated_at: Time) -> Frame {
    if world.servers().nodes[index].redis.is_replica {
        return Frame::Error("ERR WAIT cannot be used with replica instances.".into());
    }
    let is_acknowledged = || world.servers().has_replica(index) && replicated_at <= now();
    if request[1] != "0" {
        let end = now() + Duration::from_millis(request[2].parse().expect("a number"));
        sleep_until(replicated_at.min(end)).await;
        if !is_acknowledged() {
            sleep_until(end).await;
        }
    }
    Frame::Integer(is_acknowledged().into())
}

fn execute(
    world: &World,
    index: usize,
    request: &[String],
    connection: &Pipe,
    replicated_at: &mut Time,
) -> Frame {
    let mut servers = world.servers();
    servers.request_count += 1;
    let is_probe = request.get(4).is_some_and(|mode| mode == "probe");
    servers.probe_count += u64::from(is_probe);
    servers.script_count += u64::from(request[0].starts_with("EVAL") && !is_probe);
    let node = &mut servers.nodes[index];
    let text = |text: &str| Frame::Text(text.into());
    match request[0].as_str() {
        "AUTH" | "HELLO" => return Frame::Status("OK".into()),
        "CLIENT" => return node.tracking.enable(connection, world.plan.hints),
        "SENTINEL" => return sentinels::reply(&servers, &world.plan.sentinels, index, &request[1]),
        "ROLE" => return servers.reply_to_role(index),
        "SUBSCRIBE" if node.redis.denied_command != Some("SUBSCRIBE") => {
            node.subscribers.retain(|(_, pipe)| !pipe.is_closed() && pipe != connection);
            node.subscribers.push((request[1].clone(), connection.clone()));
            return Frame::Array(vec![text("subscribe"), text(&request[1]), Frame::Integer(1)]);
        }
        command if command != "INFO" && now() < node.loading_until => {
            return Frame::Error("LOADING Redis is loading the dataset in memory".into());
        }
        _ => {}
    }
    node.remove_expired_keys();
    world.record(&node.redis, request);
    let write_count = node.redis.write_count;
    let before = node.tracking.is_enabled(connection).then(|| node.redis.data.clone());
    node.redis.reads = before.is_some().then(Default::default);
    let mut reply = node.redis.execute(request);
    if let Some((before, reads)) = before.zip(node.redis.reads.take()) {
        // The expiries until now aren't this request's changes.
        node.tracking.report_changes(&before, world.plan.hints);
        node.tracking.track(connection, reads, &before, &node.redis.data);
        let is_read = matches!(&*request[0], "GET" | "ZSCORE")
            || request[0] == "EVAL" && request[1].contains("those owner values");
        if is_read
            && !matches!(reply, Frame::Error(_))
            && world.plan.hints == Hints::Unreliable
            && chance(0.3)
        {
            reply = Frame::Nil;
        }
    }
    node.report_changes(world.plan.hints);
    if matches!(&reply, Frame::Array(reply) if reply.first() == Some(&text("granted"))) {
        node.lost_states.clear();
    }
    let published = std::mem::take(&mut node.redis.published);
    // A replica passes its primary's messages on, so a subscription works on a demoted server.
    for (other, node) in servers.nodes.iter().enumerate() {
        let is_reached = other == index || node.redis.is_replica && index == servers.primary;
        for (channel, message) in published.iter().filter(|_| is_reached) {
            for (_, pipe) in node.subscribers.iter().filter(|(it, _)| it == channel) {
                let frame = if node.tracking.is_enabled(pipe) { Frame::Push } else { Frame::Array };
                pipe.send(frame(["message", channel, message].map(text).into()).encode());
            }
        }
    }
    let node = &mut servers.nodes[index];
    if node.redis.write_count > write_count {
        if chance(0.2) {
            node.snapshots.push(node.redis.data.clone());
        }
        *replicated_at = servers.replicate(index, world.plan.round_trip);
        if let Some(owner) = granted_owner(request, &reply) {
            let patience = servers.end_of_patience().filter(|_| world.plan.has_auto_replicas);
            let first = servers.grants_replicated_at.entry(owner.into()).or_insert(Time::MAX);
            *first = (*first).min(*replicated_at).min(patience.unwrap_or(Time::MAX));
        }
    }
    reply
}

/// Returns the owner id of an acquire, if the reply grants it the lock.
fn granted_owner<'a>(request: &'a [String], reply: &Frame) -> Option<&'a str> {
    let is_grant = match reply {
        Frame::Text(token) => token.parse::<u64>().is_ok(),
        Frame::Array(reply) => reply.first() == Some(&Frame::Text("granted".into())),
        _ => false,
    };
    let owner = request.iter().find_map(|word| word.strip_prefix("fl1:")?.split(':').next());
    owner.filter(|_| is_grant)
}

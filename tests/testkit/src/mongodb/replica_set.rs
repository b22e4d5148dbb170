//! A MongoDB replica set.

use std::sync::Arc;
use std::time::Duration;

use mongodb::bson::oid::ObjectId;
use mongodb::bson::{Document, doc};

use super::{MongoServer, PASSWORD, USER};
use crate::Network;
use crate::process::{start_with_retries, wait_for};
use crate::proxy::listen;

const SET_NAME: &str = "rs0";

/// A MongoDB replica set.
pub struct MongoReplicaSet {
    /// The members. A member's index is its node number in the network.
    pub members: Vec<MongoServer>,
    /// The `HOST:PORT` of each member, as the set and its clients know it.
    hosts: Vec<String>,
    network: Option<Network>,
}

impl MongoReplicaSet {
    /// Starts three members that detect failures quickly.
    pub fn start() -> Self {
        Self::spawn(3, false).initiate()
    }

    /// Starts three members that require authentication. The URL contains [`USER`].
    pub fn start_with_auth() -> Self {
        let mut set = Self::spawn(3, true).initiate();
        let primary = set.primary();
        set.members[primary].create_root_user();
        set.members.iter_mut().for_each(|member| member.has_root_user = true);
        set
    }

    /// Starts three members on a network that a test can partition.
    pub fn start_with_network() -> Self {
        Self::spawn_with_network().initiate()
    }

    /// Starts three members on such a network, with the default election timeout of 10 s.
    pub fn start_with_network_and_default_times() -> Self {
        Self::spawn_with_network().initiate_with(doc! {})
    }

    fn spawn_with_network() -> Self {
        let mut set = Self::spawn(3, false);
        let network = set.network.insert(Network::new());
        let ports: Vec<_> = set.members.iter().map(MongoServer::port).collect();
        let find_sender = Arc::new(move |handshake: &mut [u8]| {
            let sender = port_in_handshake(handshake)?;
            ports.iter().position(|port| *port == sender)
        });
        for (n, member) in set.members.iter().enumerate() {
            set.hosts[n] =
                network.route_with_hook(listen(), None, n, member.port(), find_sender.clone());
        }
        set
    }

    /// Starts a set that keeps its primary on a busy machine, where a late member isn't dead.
    pub fn start_stable(members: usize) -> Self {
        // The first election waits for the election timeout, so the timeout only grows afterwards.
        let set = Self::spawn(members, false).initiate();
        let config = set.config(doc! { "electionTimeoutMillis": 60_000 });
        // `force` allows a reconfiguration without a new version.
        let command = doc! { "replSetReconfig": config, "force": true };
        wait_for("a longer election timeout", || {
            set.members[set.primary()].try_admin(command.clone()).ok()
        });
        set.wait_until_healthy();
        set
    }

    /// Starts a set with the default election timeout of 10 s.
    pub fn start_with_default_times(members: usize) -> Self {
        Self::spawn(members, false).initiate_with(doc! {})
    }

    fn spawn(members: usize, has_auth: bool) -> Self {
        let members = start_with_retries(|| {
            let spawn =
                |_| MongoServer::spawn(&["--replSet", SET_NAME, "--oplogSize", "50"], has_auth);
            let mut members: Vec<_> = (0..members).map(spawn).collect();
            members.iter_mut().try_for_each(MongoServer::wait_until_listening)?;
            Ok(members)
        });
        let hosts = members.iter().map(MongoServer::host).collect();
        MongoReplicaSet { members, hosts, network: None }
    }

    fn initiate(self) -> Self {
        // With the default timeout, each election would take ten seconds.
        self.initiate_with(doc! { "electionTimeoutMillis": 1500, "heartbeatIntervalMillis": 200 })
    }

    fn initiate_with(self, settings: Document) -> Self {
        let command = doc! { "replSetInitiate": self.config(settings) };
        // On a busy machine, the command fails if a member replies late.
        wait_for("an initiated replica set", || {
            let _ = self.members[0].try_admin(command.clone());
            hello(&self.members[0])?.contains_key("setName").then_some(())
        });
        self.wait_until_healthy();
        self
    }

    fn config(&self, settings: Document) -> Document {
        let members: Vec<_> =
            (0..).zip(&self.hosts).map(|(n, host)| doc! { "_id": n, "host": host }).collect();
        doc! { "_id": SET_NAME, "version": 1, "members": members, "settings": settings }
    }

    /// Returns a URL with all members as seeds, and with [`USER`] if they require authentication.
    pub fn url(&self) -> String {
        if self.members[0].has_root_user { self.url_as(USER, PASSWORD) } else { self.url_with("") }
    }

    /// Returns a URL with all members as seeds, for another user.
    pub fn url_as(&self, user: &str, password: &str) -> String {
        self.url_with(&format!("{user}:{password}@"))
    }

    fn url_with(&self, credentials: &str) -> String {
        format!("mongodb://{credentials}{}/?replicaSet={SET_NAME}", self.hosts.join(","))
    }

    /// Waits until a running member is the primary, and returns its index.
    pub fn primary(&self) -> usize {
        self.primary_other_than(None)
    }

    /// Waits until another member than `old` is the primary, and returns its index.
    pub fn primary_after(&self, old: usize) -> usize {
        self.primary_other_than(Some(old))
    }

    fn primary_other_than(&self, old: Option<usize>) -> usize {
        wait_for("a primary", || {
            let members = self.members.iter().enumerate();
            let primaries = members.filter_map(|(n, member)| Some((election_id(member)?, n)));
            // An isolated primary doesn't know yet that it was replaced, so the last election wins.
            primaries.max().map(|(_, n)| n).filter(|n| Some(*n) != old)
        })
    }

    /// Returns the indices of all members except the primary.
    pub fn secondaries(&self) -> Vec<usize> {
        let primary = self.primary();
        (0..self.members.len()).filter(|n| *n != primary).collect()
    }

    /// Waits until the set has a primary, and all other running members are secondaries.
    pub fn wait_until_healthy(&self) {
        wait_for("a primary and healthy secondaries", || {
            let running = self.members.iter().filter(|member| member.process.is_running());
            let replies: Vec<_> = running.map(hello).collect::<Option<_>>()?;
            let count = |role| replies.iter().filter(|r| r.get_bool(role).unwrap_or(false)).count();
            (count("isWritablePrimary") == 1 && count("secondary") == replies.len() - 1)
                .then_some(())
        });
    }

    /// Makes the primary step down, and returns the index of the next primary.
    pub fn step_down(&self) -> usize {
        let primary = self.primary();
        let command = doc! { "replSetStepDown": 5, "secondaryCatchUpPeriodSecs": 4 };
        self.members[primary].admin(command);
        self.primary_after(primary)
    }

    /// Makes all secondaries apply each write this much later, which delays all majority writes.
    pub fn delay_secondaries(&self, delay: Duration) {
        let primary = self.primary();
        let mut reply = self.members[primary].admin(doc! { "replSetGetConfig": 1 });
        let config = reply.get_document_mut("config").unwrap();
        config.insert("version", config.get_i32("version").unwrap() + 1);
        for (n, member) in config.get_array_mut("members").unwrap().iter_mut().enumerate() {
            let member = member.as_document_mut().unwrap();
            // MongoDB 5 has renamed the option.
            let names = ["secondaryDelaySecs", "slaveDelay"];
            let option = names.into_iter().find(|name| member.contains_key(name)).unwrap();
            if n != primary {
                member.extend(doc! { "priority": 0, option: delay.as_secs() as i64 });
            }
        }
        self.members[primary].admin(doc! { "replSetReconfig": config.clone(), "force": true });
        wait_for("a slow majority write", || {
            let start = std::time::Instant::now();
            let concern = doc! { "w": "majority" };
            let write = doc! { "insert": "writes", "documents": [{}], "writeConcern": concern };
            let _ = self.members[primary].try_admin(write);
            (start.elapsed() > delay / 2).then_some(())
        });
    }

    /// Cuts the primary off from the other members, and returns the old and the new primary.
    pub fn isolate_primary(&self) -> (usize, usize) {
        let primary = self.primary();
        self.network().isolate(primary, self.members.len());
        (primary, self.primary_after(primary))
    }

    /// Returns the network between the members. Its partitions don't affect clients.
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the set was started without a network")
    }
}

/// Returns a member's reply to `hello`, unless the member is frozen, dead or unreachable.
fn hello(member: &MongoServer) -> Option<Document> {
    member.process.is_running().then(|| member.try_admin(doc! { "hello": 1 }).ok())?
}

/// Returns the id of the election that a member won, if it is a primary.
fn election_id(member: &MongoServer) -> Option<ObjectId> {
    let hello = hello(member)?;
    hello.get_bool("isWritablePrimary").ok()?.then(|| hello.get_object_id("electionId").ok())?
}

/// Returns the port that a member names in its handshake. A client names none.
///
/// Members only name their port if test commands are enabled. MongoDB's own partition tests use it.
fn port_in_handshake(handshake: &[u8]) -> Option<u16> {
    const KEY: &[u8] = b"\x02hostInfo\0";
    let key = handshake.windows(KEY.len()).position(|part| part == KEY)?;
    // The value is four bytes of length, followed by a text that ends with NUL.
    let text = handshake.get(key + KEY.len() + 4..)?.split(|byte| *byte == 0).next()?;
    std::str::from_utf8(text).ok()?.rsplit(':').next()?.parse().ok()
}

//! Tests of the scripts for a quorum. `quorum/ballot/tests.rs` tests the client's rules.

use super::*;
use crate::backend::redis::{Prefix, Quorum};
use crate::protocol::owner::ClientId;

/// One server of a quorum, with the requests that a client sends for a ballot.
struct QuorumNode {
    server: RedisServer,
    raw: Connection,
    prefix: Prefix,
    client: ClientId,
}

impl QuorumNode {
    fn start() -> Self {
        let server = RedisServer::start();
        let (raw, prefix) = (raw(server.port()), Prefix::new(PREFIX).unwrap());
        let mut voter = QuorumNode { server, raw, prefix, client: ClientId::random() };
        voter.status("in", 0);
        voter
    }

    /// Returns the ms for which the server has been in service, or a negative number.
    fn status(&mut self, action: &str, out_ms: u64) -> i64 {
        let mut call = scripts::quorum::STATUS.call(1);
        call.arg(self.prefix.quorum_status_key()).arg(action).arg(out_ms);
        scripts::quorum::STATUS
            .to_eval_with_source(&call)
            .query::<(i64, u64)>(&mut self.raw)
            .unwrap()
            .0
    }

    fn run<T: redis::FromRedisValue>(&mut self, command: &[&str]) -> T {
        redis::Cmd::new().arg(command).query(&mut self.raw).unwrap()
    }

    fn restart_from_a_snapshot(&mut self) {
        self.run::<()>(&["SAVE"]);
        self.server.restart();
        self.raw = raw(self.server.port());
    }

    /// Returns the owner value of a waiter that began to wait at this time.
    fn owner_value(&self, ticket: u64) -> String {
        format!("fl1:{}:{}:30000:", OwnerId::with_ticket(ticket), self.client)
    }

    fn call(&self, script: &scripts::Script, owner: &str) -> redis::Cmd {
        let keys = self.prefix.keys(&Name::new("n").unwrap());
        let mut call = script.call(4);
        call.arg(&keys.lock)
            .arg(keys.queue())
            .arg(keys.record())
            .arg(self.prefix.quorum_status_key());
        call.arg(owner).arg(self.prefix.channel_prefix());
        call
    }

    fn request_vote(&mut self, owner: &str, mode: &str, min_token: u64) -> Vec<String> {
        let mut call = self.call(&scripts::quorum::ACQUIRE, owner);
        call.arg(30_000).arg(mode).arg(min_token).arg(30_000);
        scripts::quorum::ACQUIRE.to_eval_with_source(&call).query(&mut self.raw).unwrap()
    }

    /// Gives back the vote, unless its token is `min_token` or higher.
    fn forget(&mut self, owner: &str, min_token: u64) {
        let mut call = self.call(&scripts::quorum::RELEASE, owner);
        call.arg(0).arg(0).arg(0).arg(min_token);
        scripts::quorum::RELEASE.to_eval_with_source(&call).exec(&mut self.raw).unwrap();
    }

    /// Returns the token of the server's vote.
    #[track_caller]
    fn vote(&mut self, owner: &str, min_token: u64) -> u64 {
        let reply = self.request_vote(owner, "enqueue", min_token);
        assert_eq!(reply[0], "granted", "{reply:?}");
        reply[2].parse().unwrap()
    }

    #[track_caller]
    fn queue(&mut self, owner: &str, mode: &str, min_token: u64) {
        let reply = self.request_vote(owner, mode, min_token);
        assert_eq!(reply[0], "queued", "{reply:?}");
    }
}

#[test]
fn g1_a_vote_that_counts_stays_when_an_earlier_waiter_waits() {
    let mut server = QuorumNode::start();
    let (earlier, later) = (server.owner_value(1), server.owner_value(2));
    let token = server.vote(&later, 0);
    server.queue(&earlier, "enqueue", 0);
    // A late copy of the first request looks like this.
    assert_eq!(server.vote(&later, 0), token);
}

#[test]
fn g5_a_vote_that_is_given_back_goes_to_an_earlier_waiter() {
    let mut server = QuorumNode::start();
    let (earlier, later) = (server.owner_value(1), server.owner_value(2));
    let token = server.vote(&later, 0);
    server.queue(&earlier, "enqueue", 0);
    server.queue(&later, "poll", token + 1);
    assert!(server.vote(&earlier, 0) > token);
}

#[test]
fn g1_a_vote_that_no_earlier_waiter_takes_returns_with_a_new_token() {
    let mut server = QuorumNode::start();
    let owner = server.owner_value(1);
    let token = server.vote(&owner, 0);
    assert!(server.vote(&owner, token + 1) > token);
}

#[test]
fn g1_a_late_request_to_forget_a_waiter_takes_no_later_vote() {
    let mut server = QuorumNode::start();
    let (earlier, later) = (server.owner_value(1), server.owner_value(2));
    let old = server.vote(&earlier, 0);
    let new = server.vote(&earlier, old + 1);
    server.forget(&earlier, old + 1);
    server.queue(&later, "enqueue", 0);
    server.forget(&earlier, new + 1);
    assert!(server.vote(&later, 0) > new);
}

/// All servers have the same order, even if the requests arrive in another order.
#[test]
fn g5_the_queue_is_ordered_by_ticket() {
    let mut server = QuorumNode::start();
    let [holder, second, third] = [1, 2, 3].map(|ticket| server.owner_value(ticket));
    server.vote(&holder, 0);
    server.queue(&third, "enqueue", 0);
    let reply = server.request_vote(&second, "enqueue", 0);
    assert_eq!((&*reply[0], &*reply[4]), ("queued", "1"), "{reply:?}");
}

/// The waiter may be older than tokens that the server has forgotten.
#[test]
fn g3_without_a_record_a_token_comes_from_the_clock() {
    let mut server = QuorumNode::start();
    let owner = server.owner_value(1);
    let reply = server.request_vote(&owner, "enqueue", 0);
    let [time, token] = [1, 2].map(|field| reply[field].parse::<u64>().unwrap());
    assert!(token + 1_000_000 >= time, "{reply:?}");
}

#[test]
fn g1_a_restarted_server_neither_votes_nor_hands_over() {
    let mut server = QuorumNode::start();
    let [holder, waiter, late] = [1, 2, 3].map(|ticket| server.owner_value(ticket));
    let token = server.vote(&holder, 0);
    server.queue(&waiter, "enqueue", 0);
    server.restart_from_a_snapshot();
    server.forget(&holder, token + 1);
    assert!(!server.run::<bool>(&["EXISTS", &format!("{PREFIX}n")]), "the waiter got the vote");
    assert_eq!(server.status("in", 3_600_000), -2, "it was taken for a new server");
    assert_eq!(server.request_vote(&late, "enqueue", 0)[0], "out");
}

/// The process is the same, but a replica gets its data from another server.
#[test]
fn g1_a_promoted_replica_gives_no_votes() {
    let mut server = QuorumNode::start();
    server.run::<()>(&["REPLICAOF", "127.0.0.1", "1"]);
    server.run::<()>(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(server.request_vote(&server.owner_value(1), "enqueue", 0)[0], "out");
}

#[test]
fn g3_after_a_restart_a_token_comes_from_the_clock_despite_an_old_record() {
    let mut server = QuorumNode::start();
    let record = server.prefix.keys(&Name::new("n").unwrap()).record();
    redis::cmd("SET").arg(record).arg("7 R 6").exec(&mut server.raw).unwrap();
    let (seconds, _): (u64, u64) = server.run(&["TIME"]);
    server.restart_from_a_snapshot();
    server.status("read", 0);
    assert!(server.vote(&server.owner_value(1), 0) >= (seconds - 1) * 1_000_000);
}

#[test]
fn g4_a_server_returns_to_service_and_stays_there_while_it_is_used() {
    let mut server = QuorumNode::start();
    server.status("out", 0);
    assert!(server.status("read", 0) >= 0);
    let status = server.prefix.quorum_status_key();
    server.run::<()>(&["EXPIRE", &status, "3600"]);
    server.vote(&server.owner_value(1), 0);
    assert!(server.run::<u64>(&["TTL", &status]) > 3_600);
}

#[test]
fn g4_a_later_waiter_is_notified_of_an_earlier_one() {
    let mut server = QuorumNode::start();
    let (earlier, later) = (server.owner_value(1), server.owner_value(2));
    let channel = server.prefix.channel(server.client);
    let mut listener = raw(server.server.port());
    let mut listener = listener.as_pubsub();
    listener.subscribe(channel).unwrap();
    server.vote(&later, 0);
    server.queue(&earlier, "enqueue", 0);
    let message: String = listener.get_message().unwrap().get_payload().unwrap();
    assert_eq!(message, format!("poll {later}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_request_that_arrives_after_its_withdrawal_gets_no_vote_slow() {
    let servers = [0; 3].map(|_| RedisServer::start());
    let hosts = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port())).join(",");
    let settings = ClientOptions::new().into_settings(BackendKind::Quorum).unwrap();
    let target = target(&format!("redis-quorum://{hosts}/"));
    let quorum = Quorum::connect(&target, &settings, Arc::<Registry>::default()).await.unwrap();
    let new_waiter = || {
        let LockRequest { name, ttl, limit, metadata, .. } =
            Arc::into_inner(waiter("n", TTL)).unwrap();
        Arc::new(LockRequest { owner: quorum.new_owner_id(), name, ttl, limit, metadata })
    };
    let (ended, live) = (new_waiter(), new_waiter());
    quorum.release(&ended, None, true).await.unwrap();
    let reply = quorum.acquire(&ended, AcquireMode::Enqueue).await;
    assert!(!matches!(reply, Ok(AcquireReply::Granted(..))), "{reply:?}");
    expect_granted(quorum.acquire(&live, AcquireMode::Enqueue).await.unwrap());
}

#[test]
fn g1_no_late_request_shortens_a_vote() {
    const HOUR: u64 = 3_600_000;
    let mut server = QuorumNode::start();
    let (owner, KeyNames { lock, record, .. }) = (server.owner_value(1), keys("n"));
    let token = server.vote(&owner, 0);
    let renew = |server: &mut QuorumNode, ttl: u64| {
        let mut call = scripts::quorum::RENEW.call(2);
        call.arg(&lock).arg(&record).arg(&owner).arg(ttl).arg(format!("{token:016}"));
        scripts::quorum::RENEW.to_eval_with_source(&call).exec(&mut server.raw).unwrap();
    };
    let is_kept = [None, Some(token), Some(token + 1)].map(|min_token| {
        renew(&mut server, HOUR);
        match min_token {
            Some(min_token) => _ = server.vote(&owner, min_token),
            None => renew(&mut server, 30_000),
        }
        let mut left = |key| redis::cmd("PTTL").arg(key).query::<u64>(&mut server.raw).unwrap();
        left(&lock).min(left(&record)) > HOUR / 2
    });
    assert_eq!(is_kept, [true; 3]);
}

//! Tests of the scripts for a quorum. `quorum/ballot/tests.rs` tests the client's rules.

use super::*;
use crate::backend::redis::{Prefix, Quorum};
use crate::protocol::owner::ClientId;

const HOUR: u64 = 3_600_000;

/// One server of a quorum, with the requests that a client sends for a ballot.
struct QuorumNode {
    server: RedisServer,
    raw: Connection,
    prefix: Prefix,
    client: ClientId,
}

impl QuorumNode {
    fn start() -> Self {
        Self::on(RedisServer::start())
    }

    fn on(server: RedisServer) -> Self {
        let (raw, prefix) = (raw(server.port()), Prefix::new(PREFIX).unwrap());
        let mut voter = QuorumNode { server, raw, prefix, client: ClientId::random() };
        voter.initialize();
        voter
    }

    /// Returns the state, the server's time and the epoch.
    fn status(&mut self, action: &[&str], out_ms: u64) -> (String, u64, String) {
        let mut call = scripts::quorum::STATUS.call(1);
        call.arg(self.prefix.quorum_status_key()).arg(out_ms).arg(action);
        scripts::quorum::STATUS.to_eval_with_source(&call).query(&mut self.raw).unwrap()
    }

    /// Tells the server that it is new, and returns its state.
    fn initialize(&mut self) -> String {
        let (_, _, epoch) = self.status(&["read"], HOUR);
        self.status(&["init", &epoch], HOUR).0
    }

    fn now(&mut self) -> u64 {
        let (seconds, micros): (u64, u64) = self.run(&["TIME"]);
        seconds * 1_000_000 + micros
    }

    fn holder(&mut self) -> Option<String> {
        self.run(&["GET", &format!("{PREFIX}n")])
    }

    /// Returns the first message that `action` publishes to the client.
    fn first_message(&mut self, action: impl FnOnce(&mut Self)) -> String {
        let mut listener = raw(self.server.port());
        let mut listener = listener.as_pubsub();
        let channel = self.prefix.channel(self.client);
        listener.subscribe(&channel).unwrap();
        action(self);
        self.run::<()>(&["PUBLISH", &channel, "none"]);
        listener.get_message().unwrap().get_payload().unwrap()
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

    /// Returns the result and its fields, without the server's time and run id.
    fn request(&mut self, owner: &str, mode: &str, min_token: u64, rank: &str) -> Vec<String> {
        let mut call = self.call(&scripts::quorum::ACQUIRE, owner);
        call.arg(30_000).arg(mode).arg(min_token).arg(rank).arg(HOUR).arg(0);
        let call = scripts::quorum::ACQUIRE.to_eval_with_source(&call);
        let mut reply: Vec<String> = call.query(&mut self.raw).unwrap();
        reply.drain(1..3);
        reply
    }

    fn request_vote(&mut self, owner: &str, mode: &str, min_token: u64) -> Vec<String> {
        self.request(owner, mode, min_token, "ticket")
    }

    fn release(&mut self, owner: &str, token: u64, cooldown: u64) {
        let mut call = self.call(&scripts::quorum::RELEASE, owner);
        call.arg(token).arg(0).arg(cooldown);
        scripts::quorum::RELEASE.to_eval_with_source(&call).exec(&mut self.raw).unwrap();
    }

    fn renew(&mut self, owner: &str, token: u64, ttl: u64) {
        let KeyNames { lock, queue, record, .. } = keys("n");
        let mut call = scripts::quorum::RENEW.call(3);
        call.arg(lock).arg(queue).arg(record).arg(owner).arg(ttl).arg(token);
        scripts::quorum::RENEW.to_eval_with_source(&call).exec(&mut self.raw).unwrap();
    }

    /// Returns the token of the server's vote.
    #[track_caller]
    fn vote(&mut self, owner: &str, min_token: u64) -> u64 {
        let reply = self.request_vote(owner, "enqueue", min_token);
        assert_eq!(reply[0], "granted", "{reply:?}");
        reply[1].parse().unwrap()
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
fn g2_an_earlier_waiter_gives_its_vote_to_a_lease() {
    let mut server = QuorumNode::start();
    let (loser, lease) = (server.owner_value(1), server.owner_value(2));
    let token = server.vote(&loser, 0);
    server.queue(&lease, "enqueue", 0);
    let message = server.first_message(|server| _ = server.request(&lease, "poll", 0, "first"));
    assert_eq!(message, format!("poll {loser}"));
    server.queue(&loser, "enqueue", token + 1);
    assert_eq!(server.holder(), Some(lease));
}

#[test]
fn g4_a_waiter_without_a_majority_gives_its_vote_to_a_later_one() {
    let mut server = QuorumNode::start();
    let (cut_off, later) = (server.owner_value(1), server.owner_value(2));
    let token = server.vote(&cut_off, 0);
    server.queue(&later, "enqueue", 0);
    server.request(&cut_off, "enqueue", token + 1, "last");
    assert_eq!(server.holder(), Some(later));
}

#[test]
fn g5_a_try_never_queues_and_finds_out_about_a_later_holder() {
    let mut server = QuorumNode::start();
    let [earlier, holder, later] = [1, 2, 3].map(|ticket| server.owner_value(ticket));
    assert_eq!(server.request_vote(&holder, "try", 0)[0], "granted");
    assert_eq!(server.request_vote(&earlier, "try", 0), ["taken", &holder[4..36]]);
    assert_eq!(server.request_vote(&later, "try", 0), ["taken", ""]);
    server.release(&holder, 0, 0);
    assert_eq!(server.holder(), None);
}

#[test]
fn g4_a_release_with_a_cooldown_wakes_the_first_waiter() {
    let mut server = QuorumNode::start();
    let (holder, waiter) = (server.owner_value(1), server.owner_value(2));
    let token = server.vote(&holder, 0);
    server.queue(&waiter, "enqueue", 0);
    let message = server.first_message(|server| server.release(&holder, token, HOUR));
    assert_eq!(message, format!("poll {waiter}"));
}

#[test]
fn g4_the_first_live_waiter_counts_as_first() {
    let mut server = QuorumNode::start();
    let [holder, dead, also_dead, waiter] = [1, 2, 3, 4].map(|ticket| server.owner_value(ticket));
    let token = server.vote(&holder, 0);
    let add_dead_waiter = |server: &mut QuorumNode, owner: &str| {
        server.queue(owner, "enqueue", 0);
        // This score ends the waiter's heartbeat in 1970.
        server.run::<()>(&["ZADD", &keys("n").queue, "1.0000001e16", &owner[4..36]]);
    };
    add_dead_waiter(&mut server, &dead);
    let reply = server.request_vote(&waiter, "enqueue", 0);
    assert_eq!((&*reply[0], &*reply[3]), ("queued", "1"), "{reply:?}");
    add_dead_waiter(&mut server, &also_dead);
    let message = server.first_message(|server| server.release(&holder, token, HOUR));
    assert_eq!(message, format!("poll {waiter}"));
}

/// All servers have the same order, even if the requests arrive in another order.
#[test]
fn g5_the_queue_is_ordered_by_ticket() {
    let mut server = QuorumNode::start();
    let [holder, second, third] = [1, 2, 3].map(|ticket| server.owner_value(ticket));
    server.vote(&holder, 0);
    server.queue(&third, "enqueue", 0);
    let reply = server.request_vote(&second, "enqueue", 0);
    assert_eq!((&*reply[0], &*reply[3]), ("queued", "1"), "{reply:?}");
}

/// The waiter may be older than tokens that the server has forgotten.
#[test]
fn g3_without_a_record_a_token_comes_from_the_clock() {
    let mut server = QuorumNode::on(RedisServer::start_with_clock());
    // Leave the clock as the only bound, without the time at which the service began.
    server.server.step_clock(60);
    let before = server.now();
    assert!(server.vote(&server.owner_value(1), 0) + 1_000_000 >= before);
}

#[test]
fn g3_a_ticket_from_the_future_gives_no_token_far_ahead_of_the_clock() {
    let mut server = QuorumNode::start();
    let ticket = server.now() + HOUR * 1_000;
    assert!(server.vote(&server.owner_value(ticket), 0) <= server.now() + 1_000_000);
}

#[test]
fn g3_a_record_lasts_until_the_clock_has_passed_its_token() {
    let mut server = QuorumNode::start();
    let (owner, token) = (server.owner_value(1), server.now() + 2 * HOUR * 1_000);
    let is_kept = |server: &mut QuorumNode| {
        redis::cmd("PTTL").arg(keys("n").record).query::<u64>(&mut server.raw).unwrap() > HOUR
    };
    server.vote(&owner, 0);
    for _ in 0..2 {
        server.renew(&owner, token, 30_000);
        assert!(is_kept(&mut server));
    }
    server.vote(&owner, 0);
    assert!(is_kept(&mut server));
    server.release(&owner, token, 0);
    assert!(is_kept(&mut server));
}

#[test]
fn g1_a_restarted_server_neither_votes_nor_hands_over() {
    let mut server = QuorumNode::start();
    let [holder, waiter, late] = [1, 2, 3].map(|ticket| server.owner_value(ticket));
    let token = server.vote(&holder, 0);
    server.queue(&waiter, "enqueue", 0);
    server.restart_from_a_snapshot();
    server.release(&holder, token, 0);
    assert_eq!(server.holder(), None, "the waiter got the vote");
    assert_eq!(server.status(&["read"], HOUR).0, "out", "it was taken for a new server");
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
    server.status(&["read"], 0);
    assert!(server.vote(&server.owner_value(1), 0) >= (seconds - 1) * 1_000_000);
}

#[test]
fn g4_a_server_returns_to_service_for_good() {
    let mut server = QuorumNode::on(RedisServer::start_with_clock());
    server.run::<()>(&["FLUSHALL"]);
    assert_eq!(server.status(&["guard"], HOUR).0, "out");
    for step in [3_601, 0] {
        server.server.step_clock(step);
        assert_eq!(server.status(&["read"], HOUR).0, "in");
    }
    assert_eq!(server.run::<i64>(&["TTL", &server.prefix.quorum_status_key()]), -1);
}

#[test]
fn g1_uptime_ends_the_wait_only_of_a_process_that_has_kept_its_data() {
    for (commands, age, expected) in [
        (&[][..], 3_602, "in"),
        (&[], 1_800, "out"),
        (&["FLUSHALL"], 3_602, "out"),
        (&["FLUSHDB", "CONFIG RESETSTAT"], 3_602, "out"),
        (&["SWAPDB 0 1"], 3_602, "out"),
        (&["REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"], 3_602, "out"),
        (
            &[
                "CONFIG SET maxmemory-policy allkeys-lru",
                "CONFIG SET maxmemory 1",
                "PING",
                "CONFIG SET maxmemory 0",
            ],
            3_602,
            "out",
        ),
    ] {
        let mut server = QuorumNode::on(RedisServer::start_with_clock());
        server.restart_from_a_snapshot();
        for command in commands {
            server.run::<()>(&command.split(' ').collect::<Vec<_>>());
        }
        server.server.step_clock(age);
        // Redis reads its uptime from a cached clock.
        while !server
            .run::<String>(&["INFO", "server"])
            .lines()
            .any(|line| line.strip_prefix("uptime_in_seconds:").is_some_and(|text| text.len() > 3))
        {
        }
        assert_eq!(server.status(&["guard"], HOUR).0, "out");
        assert_eq!(server.status(&["uptime"], HOUR).0, expected, "{commands:?}");
    }
}

#[test]
fn g1_a_late_initialization_does_not_count_after_a_restart_or_a_flush() {
    let mut server = QuorumNode::start();
    let (_, _, old_run) = server.status(&["read"], HOUR);
    server.server.restart();
    server.raw = raw(server.server.port());
    assert_eq!(server.status(&["init", &old_run], HOUR).0, "out");
    assert_eq!(server.initialize(), "in", "an acquire may come before the initialization");
    for _ in 0..2 {
        let (_, _, before_flush) = server.status(&["read"], HOUR);
        server.run::<()>(&["FLUSHALL"]);
        assert_eq!(server.status(&["init", &before_flush], HOUR).0, "out");
    }
}

#[test]
fn g4_a_later_waiter_is_notified_of_an_earlier_one() {
    let mut server = QuorumNode::start();
    let (earlier, later) = (server.owner_value(1), server.owner_value(2));
    server.vote(&later, 0);
    let message = server.first_message(|server| server.queue(&earlier, "enqueue", 0));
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
        Arc::new(LockRequest {
            owner: quorum.new_owner_id(),
            name,
            ttl,
            limit,
            metadata,
            missed_claim: false,
        })
    };
    let (ended, live) = (new_waiter(), new_waiter());
    quorum.release(&ended, None, true).await.unwrap();
    let reply = quorum.acquire(&ended, AcquireMode::Enqueue).await;
    assert!(!matches!(reply, Ok(AcquireReply::Granted(..))), "{reply:?}");
    expect_granted(quorum.acquire(&live, AcquireMode::Enqueue).await.unwrap());
}

#[test]
fn g1_no_late_request_shortens_a_vote() {
    let mut server = QuorumNode::start();
    let (owner, KeyNames { lock, record, .. }) = (server.owner_value(1), keys("n"));
    let token = server.vote(&owner, 0);
    let is_kept = [None, Some(token), Some(token + 1)].map(|min_token| {
        server.renew(&owner, token, HOUR);
        match min_token {
            Some(min_token) => _ = server.vote(&owner, min_token),
            None => server.renew(&owner, token, 30_000),
        }
        let mut left = |key| redis::cmd("PTTL").arg(key).query::<u64>(&mut server.raw).unwrap();
        left(&lock).min(left(&record)) > HOUR / 2
    });
    assert_eq!(is_kept, [true; 3]);
}

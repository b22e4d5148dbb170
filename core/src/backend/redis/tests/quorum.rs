//! Tests of the scripts for a quorum. The simulator tests the client's rules.

use super::*;
use crate::backend::redis::Quorum;
use crate::backend::redis::keys::Prefix;
use crate::protocol::messages::{ReleaseReply, RenewReply, Renewal};
use crate::protocol::owner::ClientId;

const HOUR: u64 = 3_600_000;

/// One server of a quorum, with the requests that a client sends.
struct QuorumNode {
    server: RedisServer,
    raw: Connection,
    prefix: Prefix,
}

impl QuorumNode {
    fn start() -> Self {
        Self::on(RedisServer::start())
    }

    fn on(server: RedisServer) -> Self {
        let (raw, prefix) = (raw(server.port()), Prefix::new(PREFIX).unwrap());
        let mut voter = QuorumNode { server, raw, prefix };
        voter.initialize();
        voter
    }

    /// Returns the state, the server's time and the epoch.
    fn status(&mut self, action: &[&str], out_ms: u64) -> (String, u64, String) {
        let call = script::quorum::STATUS.call([self.prefix.quorum_status_key()]);
        call.arg(out_ms).arg(action).eval().query(&mut self.raw).unwrap()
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

    fn run<T: redis::FromRedisValue>(&mut self, command: &[&str]) -> T {
        redis::Cmd::new().arg(command).query(&mut self.raw).unwrap()
    }

    fn restart_from_a_snapshot(&mut self) {
        self.run::<()>(&["SAVE"]);
        self.server.restart();
        self.raw = raw(self.server.port());
    }

    fn call(&self, script: &'static script::Script, owner: &str) -> script::Call {
        let [lock, queue, record, _] = self.prefix.keys(&Name::new("n").unwrap()).common();
        script.call([lock, queue, record, self.prefix.quorum_status_key()]).arg(owner)
    }

    fn script<T: redis::FromRedisValue>(
        &mut self,
        script: &'static script::Script,
        owner: &str,
        arguments: impl redis::ToRedisArgs,
    ) -> T {
        let call = self.call(script, owner).arg(arguments).eval();
        call.query(&mut self.raw).unwrap()
    }

    fn request_vote(&mut self, owner: &str, mode: &str, round: u64) -> Vec<String> {
        self.script(&script::quorum::VOTE, owner, (30_000, HOUR, round, mode))
    }

    /// Returns the token of the server's vote.
    #[track_caller]
    fn vote(&mut self, owner: &str, round: u64) -> u64 {
        let reply = self.request_vote(owner, "again", round);
        assert_eq!(reply[0], "granted", "{reply:?}");
        reply[2].parse().unwrap()
    }

    fn undo(&mut self, owner: &str, round: u64) {
        self.script(&script::quorum::UNDO, owner, (round, false))
    }

    fn release(&mut self, owner: &str, token: u64, cooldown: u64) -> (String, bool) {
        self.script(&script::quorum::RELEASE, owner, (token, cooldown, false))
    }

    fn renew(&mut self, owner: &str, token: u64, ttl: u64) -> String {
        self.script::<(String, String)>(&script::quorum::RENEW, owner, (ttl, token, HOUR, "gain")).0
    }
}

async fn connect_to_quorum(servers: &[RedisServer; 3], events: Arc<Registry>) -> Quorum {
    let hosts = servers.each_ref().map(RedisServer::host).join(",");
    let settings = ClientOptions::new().into_settings(BackendKind::Quorum).unwrap();
    Quorum::connect(&target(&format!("redis-quorum://{hosts}/")), &settings, events).await.unwrap()
}

/// Returns the owner value of a new client's caller.
fn new_owner() -> String {
    format!("fl1:{}:{}:30000:", OwnerId::random(), ClientId::random())
}

#[test]
#[ignore = "needs a server: make test-core"]
fn g1_a_late_undo_leaves_the_vote_of_a_later_round() {
    let (mut server, owner) = (QuorumNode::start(), new_owner());
    let tokens = [1, 2, 1].map(|round| server.vote(&owner, round));
    assert_eq!(tokens, [tokens[0]; 3]);
    server.undo(&owner, 1);
    server.undo(&new_owner(), 2);
    assert!(server.holder().is_some());
    server.undo(&owner, 2);
    assert_eq!(server.holder(), None);
    assert!(server.vote(&owner, 3) > tokens[0]);
}

#[test]
#[ignore = "needs a server: make test-core"]
fn g1_a_late_undo_leaves_a_vote_that_a_lease_has_renewed() {
    let (mut server, owner) = (QuorumNode::start(), new_owner());
    let token = server.vote(&owner, 1);
    server.renew(&owner, token, HOUR);
    server.undo(&owner, 1);
    assert_eq!(server.holder(), Some(owner));
}

#[test]
#[ignore = "needs a server: make test-core"]
fn g2_a_lease_gets_a_spare_vote_before_any_waiter() {
    let (mut server, lease, waiter) = (QuorumNode::start(), new_owner(), new_owner());
    let token = server.vote(&waiter, 1);
    assert_eq!(server.renew(&lease, token, HOUR), "missing");
    server.undo(&waiter, 1);
    assert_eq!(server.request_vote(&waiter, "again", 2)[0], "wanted");
    assert_eq!(server.renew(&lease, token, HOUR), "gained");
    server.release(&lease, token, 0);
    server.vote(&waiter, 3);
}

#[test]
#[ignore = "needs a server: make test-core"]
fn g6_a_renewal_gains_no_vote_after_a_release_or_a_forced_release() {
    let (mut server, released, revoked) = (QuorumNode::start(), new_owner(), new_owner());
    assert_eq!(server.release(&released, 7, 0).0, "missing");
    assert_eq!(server.renew(&released, 7, HOUR), "released");
    let token = server.vote(&revoked, 1);
    assert!(server.script::<bool>(&script::quorum::FORCE_RELEASE, &revoked, HOUR));
    assert_eq!(server.renew(&revoked, token, HOUR), "revoked");
    assert_eq!(server.holder(), None);
}

#[test]
#[ignore = "needs a server: make test-core"]
fn g4_a_newcomer_gives_way_to_a_long_waiter_until_that_waiter_dies() {
    let (mut server, holder, waiter) = (QuorumNode::start(), new_owner(), new_owner());
    let token = server.vote(&holder, 1);
    // These scores let the waiter begin in 1970, and live for centuries.
    server.run::<()>(&["ZADD", &keys("n").queue, "1", &waiter, "2e16", &waiter[4..36]]);
    assert_eq!(server.release(&holder, token, 0), ("kept".into(), true));
    assert_eq!(server.request_vote(&new_owner(), "try", 1)[0], "wanted");
    assert_eq!(server.request_vote(&holder, "first", 2)[0], "wanted");
    server.run::<()>(&["ZREM", &keys("n").queue, &waiter[4..36]]);
    assert_eq!(server.request_vote(&holder, "first", 3)[0], "granted");
}

#[test]
#[ignore = "needs a server: make test-core"]
fn g3_without_a_record_a_token_comes_from_the_clock() {
    let mut server = QuorumNode::start();
    let before = server.now();
    assert!(server.vote(&new_owner(), 0) + 10_000 >= before);
}

#[test]
#[ignore = "needs a server: make test-core"]
fn g3_a_record_lasts_until_the_clock_has_passed_its_token() {
    let mut server = QuorumNode::start();
    let (owner, token) = (new_owner(), server.now() + 2 * HOUR * 1_000);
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
#[ignore = "needs a server: make test-core"]
fn g1_a_restarted_server_votes_for_no_waiter_and_no_lease() {
    let mut server = QuorumNode::start();
    server.restart_from_a_snapshot();
    assert_eq!(server.status(&["read"], HOUR).0, "out", "it was taken for a new server");
    assert_eq!(server.request_vote(&new_owner(), "first", 0)[0], "out");
    assert_eq!(server.renew(&new_owner(), 7, HOUR), "out");
    assert_eq!(server.holder(), None);
}

/// The process is the same, but a replica gets its data from another server.
#[test]
#[ignore = "needs a server: make test-core"]
fn g1_a_promoted_replica_gives_no_votes() {
    let mut server = QuorumNode::start();
    server.run::<()>(&["REPLICAOF", "127.0.0.1", "1"]);
    server.run::<()>(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(server.request_vote(&new_owner(), "first", 0)[0], "out");
}

#[test]
#[ignore = "needs a server: make test-core"]
fn g3_after_a_restart_a_token_comes_from_the_clock_despite_an_old_record() {
    let mut server = QuorumNode::start();
    let record = server.prefix.keys(&Name::new("n").unwrap()).record();
    redis::cmd("SET").arg(record).arg("7 7 1 7").exec(&mut server.raw).unwrap();
    let (seconds, _): (u64, u64) = server.run(&["TIME"]);
    server.restart_from_a_snapshot();
    server.status(&["read"], 0);
    assert!(server.vote(&new_owner(), 0) >= (seconds - 1) * 1_000_000);
}

#[test]
#[ignore = "needs a server: make test-core"]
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
#[ignore = "needs a server: make test-core"]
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
#[ignore = "needs a server: make test-core"]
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g7_a_request_that_arrives_after_its_withdrawal_gets_no_vote_slow() {
    let servers = [0; 3].map(|_| RedisServer::start());
    let quorum = connect_to_quorum(&servers, Arc::default()).await;
    let (ended, live) = (waiter("n", TTL), waiter("n", TTL));
    quorum.release(Release::new(&ended, None, true)).await.unwrap();
    let reply = quorum.acquire_one(&ended, AcquireMode::Enqueue).await;
    assert!(!matches!(reply, Ok(AcquireReply::Granted(..))), "{reply:?}");
    expect_granted(quorum.acquire_one(&live, AcquireMode::Enqueue).await.unwrap());
}

#[test]
#[ignore = "needs a server: make test-core"]
fn g1_no_late_request_shortens_a_vote() {
    let mut server = QuorumNode::start();
    let (owner, KeyNames { lock, record, .. }) = (new_owner(), keys("n"));
    let token = server.vote(&owner, 0);
    let is_kept = [None, Some(0), Some(1)].map(|round| {
        server.renew(&owner, token, HOUR);
        match round {
            Some(round) => _ = server.vote(&owner, round),
            None => _ = server.renew(&owner, token, 30_000),
        }
        let mut left = |key| redis::cmd("PTTL").arg(key).query::<u64>(&mut server.raw).unwrap();
        left(&lock).min(left(&record)) > HOUR / 2
    });
    assert_eq!(is_kept, [true; 3]);
}

/// The third server has missed the previous lease, and gave that lease's token to the successor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g6_a_single_vote_with_an_old_token_does_not_end_the_successor_slow() {
    let mut servers = [0; 3].map(|_| RedisServer::start());
    let quorum = connect_to_quorum(&servers, Arc::default()).await;
    let (name, KeyNames { lock, record, .. }) = (Name::new("n").unwrap(), keys("n"));
    let successor = new_owner();
    for (server, token) in servers.iter().zip([116, 116, 100]) {
        server.query::<()>(&["MSET", &lock, &successor, &record, &format!("{token} 0 0 0")]);
    }
    let force = async |token| quorum.force_release(&name, Some(Token::new_clamped(token))).await;
    assert!(!matches!(force(100).await, Ok(true)));
    servers[0].kill();
    assert_eq!(force(100).await.unwrap_err().kind(), crate::ErrorKind::Unavailable);
    assert!(servers[1..].iter().all(|server| server.query(&["EXISTS", &lock])));
    assert!(force(116).await.unwrap());
    assert!(servers[1..].iter().all(|server| !server.query::<bool>(&["EXISTS", &lock])));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g2_g3_a_bare_majority_knows_its_token_and_survives_the_loss_of_a_voter_slow() {
    for is_flushed in [false, true] {
        let mut servers = [0; 3].map(|_| RedisServer::start());
        let quorum = connect_to_quorum(&servers, Arc::default()).await;
        let (lease, KeyNames { lock, record, .. }) = (waiter("n", TTL), keys("n"));
        servers[0].query::<()>(&["SET", &record, "4000000000000000 0 0 0"]);
        servers[2].query::<()>(&["SET", &lock, "rival"]);
        let token = loop {
            if let Ok(AcquireReply::Granted(token, _)) =
                quorum.acquire_one(&lease, AcquireMode::Poll).await
            {
                break token;
            }
        };
        assert!(token.get() > 4_000_000_000_000_000);
        assert!(
            servers[1].query::<String>(&["GET", &record]).starts_with(&token.get().to_string())
        );
        servers[2].query::<()>(&["DEL", &lock]);
        if is_flushed {
            servers[0].query::<()>(&["FLUSHALL"]);
        } else {
            servers[0].kill();
        }
        let replies = quorum.renew(vec![Renewal::new(lease.clone(), token)]).await.unwrap();
        assert!(matches!(replies[0], Ok(RenewReply::Renewed(_))), "{replies:?}");
        for _ in 0..2 {
            assert_eq!(
                quorum.release(Release::new(&lease, Some(token), false)).await.unwrap(),
                ReleaseReply::Released
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g4_a_release_wakes_the_waiter_of_its_client_slow() {
    let (servers, events) = ([0; 3].map(|_| RedisServer::start()), Arc::<Registry>::default());
    let quorum = connect_to_quorum(&servers, events.clone()).await;
    let (holder, next) = (waiter("n", TTL), waiter("n", TTL));
    let inbox = events.add_waiter(next.owner);
    let token = expect_granted(quorum.acquire_one(&holder, AcquireMode::Try).await.unwrap());
    quorum.acquire_one(&next, AcquireMode::Enqueue).await.unwrap();
    quorum.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert!(futures_util::FutureExt::now_or_never(inbox.next()).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g1_uptime_ends_no_wait_while_a_server_is_away_slow() {
    let mut servers = [0; 3].map(|_| RedisServer::start_with_clock());
    let quorum = connect_to_quorum(&servers, Arc::default()).await;
    servers[0].freeze();
    servers[1].restart();
    servers[1].step_clock(3_600);
    for _ in 0..2 {
        quorum.acquire_one(&waiter("n", TTL), AcquireMode::Try).await.unwrap_err();
    }
}

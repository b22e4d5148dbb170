//! Tests of the scripts for independent servers. `quorum/place/tests.rs` tests the client's rules.

use super::*;
use crate::backend::redis::{Prefix, Quorum};
use crate::protocol::owner::ClientId;

/// One server of a quorum, with the requests that a client sends for a place.
struct Voter {
    server: RedisServer,
    raw: Connection,
    prefix: Prefix,
    client: ClientId,
}

impl Voter {
    fn start() -> Self {
        let server = RedisServer::start();
        let (raw, prefix) = (raw(server.port()), Prefix::new(PREFIX).unwrap());
        let mut voter = Voter { server, raw, prefix, client: ClientId::random() };
        voter.mark("in", 0);
        voter
    }

    /// Returns the ms for which the server has been in service, or a negative number.
    fn mark(&mut self, what: &str, out_ms: u64) -> i64 {
        let mut call = scripts::vote::MARK.call(1);
        call.arg(self.prefix.mark()).arg(what).arg(out_ms);
        scripts::vote::MARK.with_source(&call).query::<(i64, u64)>(&mut self.raw).unwrap().0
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
    fn place(&self, ticket: u64) -> String {
        format!("fl1:{}:{}:30000:", OwnerId::with_ticket(ticket), self.client)
    }

    fn call(&self, script: &scripts::Script, place: &str) -> redis::Cmd {
        let keys = self.prefix.keys(&Name::new("n").unwrap());
        let mut call = script.call(4);
        call.arg(&keys.lock).arg(keys.queue()).arg(keys.record()).arg(self.prefix.mark());
        call.arg(place).arg(self.prefix.channels());
        call
    }

    fn ask(&mut self, place: &str, mode: &str, floor: u64) -> Vec<String> {
        let mut call = self.call(&scripts::vote::CONTEND, place);
        call.arg(30_000).arg(mode).arg(floor).arg(30_000);
        scripts::vote::CONTEND.with_source(&call).query(&mut self.raw).unwrap()
    }

    /// Gives back the vote, unless its token is the floor or higher.
    fn forget(&mut self, place: &str, floor: u64) {
        let mut call = self.call(&scripts::vote::RELEASE, place);
        call.arg(0).arg(0).arg(0).arg(floor);
        scripts::vote::RELEASE.with_source(&call).exec(&mut self.raw).unwrap();
    }

    /// Returns the token of the server's vote.
    #[track_caller]
    fn vote(&mut self, place: &str, floor: u64) -> u64 {
        let answer = self.ask(place, "intro", floor);
        assert_eq!(answer[0], "granted", "{answer:?}");
        answer[2].parse().unwrap()
    }

    #[track_caller]
    fn queue(&mut self, place: &str, mode: &str, floor: u64) {
        let answer = self.ask(place, mode, floor);
        assert_eq!(answer[0], "queued", "{answer:?}");
    }
}

#[test]
fn g1_a_vote_that_counts_stays_when_an_earlier_waiter_waits() {
    let mut server = Voter::start();
    let (earlier, later) = (server.place(1), server.place(2));
    let token = server.vote(&later, 0);
    server.queue(&earlier, "intro", 0);
    // A late copy of the first request looks like this.
    assert_eq!(server.vote(&later, 0), token);
}

#[test]
fn g5_a_vote_that_is_given_back_goes_to_an_earlier_waiter() {
    let mut server = Voter::start();
    let (earlier, later) = (server.place(1), server.place(2));
    let token = server.vote(&later, 0);
    server.queue(&earlier, "intro", 0);
    server.queue(&later, "again", token + 1);
    assert!(server.vote(&earlier, 0) > token);
}

#[test]
fn g1_a_vote_that_is_given_back_in_vain_comes_with_a_new_token() {
    let mut server = Voter::start();
    let place = server.place(1);
    let token = server.vote(&place, 0);
    assert!(server.vote(&place, token + 1) > token);
}

#[test]
fn g1_a_late_request_to_forget_a_waiter_takes_no_later_vote() {
    let mut server = Voter::start();
    let (earlier, later) = (server.place(1), server.place(2));
    let old = server.vote(&earlier, 0);
    let new = server.vote(&earlier, old + 1);
    server.forget(&earlier, old + 1);
    server.queue(&later, "intro", 0);
    server.forget(&earlier, new + 1);
    assert!(server.vote(&later, 0) > new);
}

/// All servers have the same order, even if the requests arrive in another order.
#[test]
fn g5_the_first_in_line_is_who_began_to_wait_first() {
    let mut server = Voter::start();
    let [holder, second, third] = [1, 2, 3].map(|ticket| server.place(ticket));
    server.vote(&holder, 0);
    server.queue(&third, "intro", 0);
    let answer = server.ask(&second, "intro", 0);
    assert_eq!((&*answer[0], &*answer[4]), ("queued", "1"), "{answer:?}");
}

/// The waiter may be older than tokens that the server has forgotten.
#[test]
fn g3_without_a_record_a_token_comes_from_the_clock() {
    let mut server = Voter::start();
    let place = server.place(1);
    let answer = server.ask(&place, "intro", 0);
    let [time, token] = [1, 2].map(|field| answer[field].parse::<u64>().unwrap());
    assert!(token + 1_000_000 >= time, "{answer:?}");
}

#[test]
fn g1_a_restarted_server_neither_votes_nor_hands_over() {
    let mut server = Voter::start();
    let [holder, waiter, late] = [1, 2, 3].map(|ticket| server.place(ticket));
    let token = server.vote(&holder, 0);
    server.queue(&waiter, "intro", 0);
    server.restart_from_a_snapshot();
    server.forget(&holder, token + 1);
    assert!(!server.run::<bool>(&["EXISTS", &format!("{PREFIX}n")]), "the waiter got the vote");
    assert_eq!(server.mark("in", 3_600_000), -2, "it was taken for a new server");
    assert_eq!(server.ask(&late, "intro", 0)[0], "cold");
}

/// The process is the same, but a replica gets its data from another server.
#[test]
fn g1_a_promoted_replica_gives_no_votes() {
    let mut server = Voter::start();
    server.run::<()>(&["REPLICAOF", "127.0.0.1", "1"]);
    server.run::<()>(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(server.ask(&server.place(1), "intro", 0)[0], "cold");
}

#[test]
fn g3_after_a_restart_a_token_comes_from_the_clock_despite_an_old_record() {
    let mut server = Voter::start();
    let record = server.prefix.keys(&Name::new("n").unwrap()).record();
    redis::cmd("SET").arg(record).arg("7 R 6").exec(&mut server.raw).unwrap();
    let (seconds, _): (u64, u64) = server.run(&["TIME"]);
    server.restart_from_a_snapshot();
    server.mark("look", 0);
    assert!(server.vote(&server.place(1), 0) >= (seconds - 1) * 1_000_000);
}

#[test]
fn g4_a_server_returns_to_service_and_stays_there_while_it_is_used() {
    let mut server = Voter::start();
    server.mark("out", 0);
    assert!(server.mark("look", 0) >= 0);
    let mark = server.prefix.mark();
    server.run::<()>(&["EXPIRE", &mark, "3600"]);
    server.vote(&server.place(1), 0);
    assert!(server.run::<u64>(&["TTL", &mark]) > 3_600);
}

#[test]
fn g4_who_came_later_hears_of_an_earlier_waiter() {
    let mut server = Voter::start();
    let (earlier, later) = (server.place(1), server.place(2));
    let channel = server.prefix.channel(server.client);
    let mut listener = raw(server.server.port());
    let mut listener = listener.as_pubsub();
    listener.subscribe(channel).unwrap();
    server.vote(&later, 0);
    server.queue(&earlier, "intro", 0);
    let message: String = listener.get_message().unwrap().get_payload().unwrap();
    assert_eq!(message, format!("look {later}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_request_that_arrives_after_the_end_of_its_place_gets_no_vote_slow() {
    let servers = [0; 3].map(|_| RedisServer::start());
    let hosts = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port())).join(",");
    let settings = ClientOptions::new().into_settings(BackendKind::Quorum).unwrap();
    let target = target(&format!("redis-quorum://{hosts}/"));
    let quorum = Quorum::connect(&target, &settings, Arc::<Registry>::default()).await.unwrap();
    let place = || {
        let LockRequest { name, ttl, limit, metadata, .. } =
            Arc::into_inner(waiter("n", TTL)).unwrap();
        Arc::new(LockRequest { owner: quorum.new_owner_id(), name, ttl, limit, metadata })
    };
    let (ended, live) = (place(), place());
    quorum.release(&ended, None, true).await.unwrap();
    let look = quorum.acquire(&ended, AcquireMode::Enqueue).await;
    assert!(!matches!(look, Ok(AcquireReply::Granted(..))), "{look:?}");
    granted(quorum.acquire(&live, AcquireMode::Enqueue).await.unwrap());
}

#[test]
fn g1_no_late_request_shortens_a_vote() {
    const HOUR: u64 = 3_600_000;
    let mut server = Voter::start();
    let (place, KeyNames { lock, record, .. }) = (server.place(1), keys("n"));
    let token = server.vote(&place, 0);
    let renew = |server: &mut Voter, ttl: u64| {
        let mut call = scripts::vote::RENEW.call(2);
        call.arg(&lock).arg(&record).arg(&place).arg(ttl).arg(format!("{token:016}"));
        scripts::vote::RENEW.with_source(&call).exec(&mut server.raw).unwrap();
    };
    let is_kept = [None, Some(token), Some(token + 1)].map(|floor| {
        renew(&mut server, HOUR);
        match floor {
            Some(floor) => _ = server.vote(&place, floor),
            None => renew(&mut server, 30_000),
        }
        let mut left = |key| redis::cmd("PTTL").arg(key).query::<u64>(&mut server.raw).unwrap();
        left(&lock).min(left(&record)) > HOUR / 2
    });
    assert_eq!(is_kept, [true; 3]);
}

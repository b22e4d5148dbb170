//! Hardened servers, proxies and managed services. The proxies and services are imitated.

use std::time::Instant;

use fencelock::{Client, ErrorKind, LockOptions, Safety};
use fencelock_testkit::redis::{CommandProxy, RedisServer};

use crate::common::{expect_soon, is_taken, lock, ms, spawn_waiter};

fn server_without(command: &str) -> RedisServer {
    RedisServer::start_with(&["--rename-command", command, ""])
}

/// Hands a lock over ten times, also to readers. Without a message or quick polls, each takes 2 s.
async fn assert_quick_handovers(url: &str) {
    let clients = [Client::connect(url).await.unwrap(), Client::connect(url).await.unwrap()];
    let mut lease = lock(&clients[1], "a", ms(30_000)).acquire().await.unwrap();
    let mut total = ms(0);
    for turn in 0..10 {
        let client = &clients[turn % 2];
        let options = if turn % 4 == 0 { LockOptions::new().shared() } else { LockOptions::new() };
        let waiting = spawn_waiter(client, &client.lock_with("a", options).unwrap()).await;
        let start = Instant::now();
        lease.release().await.unwrap();
        lease = expect_soon("the handover", waiting).await.unwrap();
        total += start.elapsed();
    }
    assert!(total < ms(5_000), "{url}: {total:?}");
    assert!(clients[0].force_release("a").await.unwrap());
    let reader = clients[1].lock_with("b", LockOptions::new().shared()).unwrap();
    let reader = reader.acquire().await.unwrap();
    assert!(clients[0].force_release_lease("b", reader.token()).await.unwrap());
}

async fn unknown_subjects(url: &str) -> Vec<&'static str> {
    let guarantees = Client::connect(url).await.unwrap().guarantees().await.unwrap();
    let unknown = guarantees.into_iter().filter(|one| one.safety == Safety::Unknown);
    let mut subjects: Vec<_> = unknown.map(|one| one.subject).collect();
    subjects.sort_unstable();
    subjects
}

async fn assert_unsupported(url: &str, cure: &str) {
    let error = Client::connect(url).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    assert!(error.to_string().contains(cure), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_handovers_are_quick_without_a_command_that_locks_do_not_need() {
    assert_quick_handovers(&server_without("PUBLISH").url()).await;
    // Since Redis 7, a new user has no channels.
    let without_channels = RedisServer::start();
    without_channels.query::<()>(&["ACL", "SETUSER", "default", "resetchannels"]);
    assert_quick_handovers(&without_channels.url()).await;
    for command in ["SUBSCRIBE", "INFO", "PING", "CLIENT", "CONFIG", "DBSIZE"] {
        let server = RedisServer::start();
        let proxy = CommandProxy::to(server.port(), move |words| {
            let error = format!("unsupported command '{command}'");
            Some(if words[0] == command { CommandProxy::rejection(&error) } else { words })
        });
        assert_quick_handovers(&proxy.url()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_handovers_are_quick_if_subscribe_gets_no_reply() {
    let server = RedisServer::start();
    let proxy = CommandProxy::to(server.port(), |words| {
        let wait_forever = ["BLPOP", "nothing", "0"].map(str::to_owned).into();
        Some(if words[0] == "SUBSCRIBE" { wait_forever } else { words })
    });
    assert_quick_handovers(&format!("{}?fl.connect_timeout_ms=1000", proxy.url())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_quorum_hands_over_quickly_without_messages() {
    for command in ["SUBSCRIBE", "PUBLISH"] {
        let servers = [(); 3].map(|()| server_without(command));
        let url = format!("redis-quorum://{}", servers.each_ref().map(RedisServer::host).join(","));
        let client = Client::connect(&url).await.unwrap();
        let lock = lock(&client, "a", ms(30_000));
        let (mut lease, start) = (lock.acquire().await.unwrap(), Instant::now());
        for _ in 0..10 {
            let waiting = spawn_waiter(&client, &lock).await;
            lease.release().await.unwrap();
            lease = expect_soon("the handover", waiting).await.unwrap();
        }
        assert!(start.elapsed() < ms(5_000), "{command}: {:?}", start.elapsed());
    }
}

/// ElastiCache Serverless rejects a PUBLISH whose channel isn't in the slot of the script's keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_rejected_publish_fails_no_release() {
    const REJECT_PUBLISH: &str = "
        local real, rejection = redis, {err = 'ERR Script attempted to access keys of two slots'}
        local redis = {
          call = function(name, ...) assert(name ~= 'PUBLISH') return real.call(name, ...) end,
          pcall = function(name, ...) return name == 'PUBLISH' and rejection or real.pcall(name, ...) end,
        }
    ";
    let server = RedisServer::start();
    let proxy = CommandProxy::to(server.port(), |mut words| {
        if words[0] == "EVAL" {
            words[1].insert_str(0, REJECT_PUBLISH);
        }
        Some(words)
    });
    assert_quick_handovers(&proxy.url()).await;
}

/// twemproxy closes the connection when it gets a command that it doesn't know.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_locks_work_behind_a_proxy_that_disconnects_at_unknown_commands() {
    let server = RedisServer::start();
    let is_known = |name: &str| ["PING", "EVAL", "EVALSHA", "GET", "ZRANGE"].contains(&name);
    let proxy = CommandProxy::to(server.port(), move |words| is_known(&words[0]).then_some(words));
    assert_quick_handovers(&proxy.url()).await;
    assert_eq!(unknown_subjects(&proxy.url()).await, ["clock", "failover", "memory", "restart"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_calls_nothing_safe_that_the_server_does_not_say() {
    let server = RedisServer::start();
    assert_eq!(unknown_subjects(&server.url()).await, [""; 0]);
    let short_info = CommandProxy::to(server.port(), |words| {
        Some(if words[0] == "INFO" { vec!["INFO".into(), "server".into()] } else { words })
    });
    let without_info = server_without("INFO");
    for url in [short_info.url(), without_info.url()] {
        assert_eq!(unknown_subjects(&url).await, ["failover", "memory", "restart"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_connect_names_a_command_that_scripts_need_and_lack() {
    for command in ["TIME", "ZADD", "SETRANGE", "EVAL"] {
        assert_unsupported(&server_without(command).url(), command).await;
    }
}

/// The cluster proxy of Alibaba Cloud wants each command as a literal, and each key as `KEYS[n]`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_connect_names_the_cure_if_a_proxy_rejects_the_text_of_scripts() {
    let server = RedisServer::start();
    for forbidden in ["call(unpack(", "call('EXISTS', key"] {
        let proxy = CommandProxy::to(server.port(), move |words| {
            let is_rejected = words[0] == "EVAL" && words[1].contains(forbidden);
            let error = "ERR bad lua script for redis cluster";
            Some(if is_rejected { CommandProxy::rejection(error) } else { words })
        });
        assert_unsupported(&proxy.url(), "script_check_enable").await;
    }
}

/// Such a proxy sends a script to the server of its first key. Here, a prefix stands for a server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_each_name_of_a_lock_is_stored_on_its_own_server_behind_a_sharding_proxy() {
    let server = RedisServer::start();
    for rejects_other_shards in [false, true] {
        let proxy = CommandProxy::to(server.port(), move |mut words| {
            if words[0].starts_with("EVAL") {
                let shard = |key: &str| key.bytes().last().unwrap() / 2 % 2;
                let count: usize = words[2].parse().unwrap();
                let (first, keys) = (shard(&words[3]), &mut words[3..3 + count]);
                if rejects_other_shards && keys.iter().any(|key| shard(key) != first) {
                    return Some(CommandProxy::rejection("CROSSSLOT Keys don't hash to one slot"));
                }
                keys.iter_mut().for_each(|key| key.insert_str(0, &format!("shard {first} ")));
            }
            Some(words)
        });
        let connect = async || Client::connect(&proxy.url()).await.unwrap();
        let (client, rival) = (connect().await, connect().await);
        let names = Vec::from_iter((0..20).map(|number| format!("name {number}")));
        let lease = client.lock_all(&names).unwrap().try_acquire().await.unwrap();
        for name in &names {
            assert!(is_taken(rival.lock(name).unwrap().try_acquire().await), "{name}");
        }
        lease.release().await.unwrap();
        rival.lock_all(&names).unwrap().try_acquire().await.unwrap().release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_proxy_that_rejects_the_release_of_many_names_hides_no_loss() {
    let server = RedisServer::start();
    let proxy = CommandProxy::to(server.port(), |words| {
        let is_batch = words[0].starts_with("EVAL") && words[2] == "60";
        let rejection = CommandProxy::rejection("CROSSSLOT Keys don't hash to the same slot");
        Some(if is_batch { rejection } else { words })
    });
    let client = Client::connect(&proxy.url()).await.unwrap();
    let all = client.lock_all((0..20).map(|number| format!("name {number}"))).unwrap();
    all.acquire().await.unwrap().release().await.unwrap();
    let [record]: [String; 1] = server.query(&["KEYS", "*:t:*:name 7"]);
    let older: String = server.query(&["GET", &record]);
    let lease = all.acquire().await.unwrap();
    // A failover undoes one grant, and a rival comes and goes.
    server.query::<()>(&["SET", &record, &older]);
    server.query::<()>(&["DEL", "fencelock:name 7"]);
    let rival = Client::connect(&server.url()).await.unwrap();
    rival.lock("name 7").unwrap().acquire().await.unwrap().release().await.unwrap();
    assert_eq!(lease.release().await.unwrap_err().kind(), ErrorKind::Lost);
}

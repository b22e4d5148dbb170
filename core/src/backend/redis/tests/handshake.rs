//! Tests of connecting: URLs, credentials, permissions, and servers that can't keep locks.

use std::io::{Read, Write};
use std::net::TcpListener;

use super::*;
use crate::ErrorKind;
use crate::protocol::messages::{ReleaseReply, RenewReply, Renewal};
use crate::protocol::timing::Validity;

/// Without one of these permissions, waiters poll.
const FOR_MESSAGES: [&str; 3] = ["+subscribe", "+publish", "&fencelock:~fl1:w:*"];

/// Returns the minimum permissions, as the page for users lists them.
fn permissions() -> Vec<&'static str> {
    let page = include_str!("../../../../docs/backends/redis.md");
    let command = "ACL SETUSER fencelock on >secret ";
    page.lines().find_map(|line| line.strip_prefix(command)).unwrap().split(' ').collect()
}

fn permissions_without(missing: &str) -> Vec<&'static str> {
    let mut permissions = permissions();
    let all = permissions.len();
    permissions.retain(|permission| *permission != missing);
    assert_eq!(permissions.len(), all - 1, "the page has {missing}");
    permissions
}

fn add_user(server: &RedisServer, name: &str, permissions: &[&str]) -> String {
    let () = redis::cmd("ACL")
        .arg(&["SETUSER", name, "reset", "on", ">p@ss/w:rd%"])
        .arg(permissions)
        .query(&mut raw(server.port()))
        .unwrap();
    format!("redis://{name}:p%40ss%2Fw%3Ard%25@127.0.0.1:{}/", server.port())
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn the_minimum_permissions_are_enough_for_everything() {
    let server = RedisServer::start();
    let (redis, registry) = connect(&add_user(&server, "locker", &permissions())).await;
    let mut fixture = Fixture { raw: raw(server.port()), server, redis, registry };
    let (holder, token) = fixture.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    let inbox = fixture.registry.add_waiter(first.owner);
    expect_queued(fixture.enqueue(&first).await);
    expect_queued(fixture.enqueue(&first).await);
    wait_until("the subscription", || async {
        matches!(inbox.next().await, crate::protocol::waiter::Notification::Changed)
    })
    .await;
    expect_queued(fixture.poll(&first).await);
    expect_queued(fixture.enqueue(&second).await);
    assert_eq!(fixture.try_acquire(&waiter("n", TTL)).await, AcquireReply::Busy);
    let () = fixture.command(&["SCRIPT", "FLUSH"]);
    let lease = Renewal::new(holder.clone(), token);
    let () = fixture.command(&["DEL", &keys("n").record]);
    for _ in 0..2 {
        let renewed = fixture.redis.renew(vec![lease.clone()]).await.unwrap().remove(0).unwrap();
        assert_eq!(renewed, RenewReply::Renewed(Validity::FullTtl));
    }
    assert_eq!(fixture.redis.inspect(&holder.name).await.unwrap().queue.len(), 2);
    assert_eq!(fixture.redis.list().await.unwrap().len(), 1);
    let reply = fixture.redis.release(Release::new(&holder, Some(token), true)).await.unwrap();
    assert_eq!(reply, ReleaseReply::Released);
    expect_granted(fixture.poll(&first).await);
    assert!(fixture.redis.force_release(&holder.name, None).await.unwrap());
    fixture.expire_lock();
    expect_granted(fixture.enqueue(&second).await);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g10_a_missing_permission_shows_when_the_client_connects() {
    let server = RedisServer::start();
    // The handshake doesn't need these. `+evalsha` is first needed at the first lock, after the
    // server knows a script.
    let later = ["+scan", "+evalsha", "+role", "+wait", "+info", "+ping", "+client|tracking"];
    let later = [&FOR_MESSAGES[..], &later].concat();
    let asked_for =
        permissions().into_iter().filter(|permission| permission.starts_with(['+', '~', '&']));
    for missing in asked_for.filter(|permission| !later.contains(permission)) {
        let permissions = permissions_without(missing);
        let error = connect_error(&add_user(&server, "weak", &permissions)).await;
        assert_eq!(error.kind(), ErrorKind::AuthFailed, "without {missing}: {error}");
        let text = error.to_string().to_lowercase();
        if let Some(command) = missing.strip_prefix('+') {
            assert!(text.contains(command), "without {missing}: {error}");
        }
        assert!(!text.contains("p@ss"), "{error}");
    }
    let (redis, _) = connect(&add_user(&server, "weak", &permissions_without("+evalsha"))).await;
    let error = redis.acquire_one(&waiter("n", TTL), AcquireMode::Enqueue).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AuthFailed);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g10_locks_work_without_the_permissions_for_messages() {
    for missing in FOR_MESSAGES {
        let server = RedisServer::start();
        let user = add_user(&server, "no_messages", &permissions_without(missing));
        let (redis, registry) = connect(&user).await;
        let fixture = Fixture { raw: raw(server.port()), server, redis, registry };
        let (holder, token) = fixture.hold(TTL).await;
        let waiting = waiter("n", TTL);
        expect_queued(fixture.enqueue(&waiting).await);
        fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
        expect_granted(fixture.poll(&waiting).await);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g10_without_the_permission_to_scan_only_list_is_rejected() {
    let server = RedisServer::start();
    let (redis, registry) =
        connect(&add_user(&server, "no_scan", &permissions_without("+scan"))).await;
    let fixture = Fixture { raw: raw(server.port()), server, redis, registry };
    let (holder, token) = fixture.hold(TTL).await;
    let error = fixture.redis.list().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AuthFailed, "{error}");
    assert!(fixture.redis.inspect(&holder.name).await.unwrap().queue.is_empty());
    let reply = fixture.redis.release(Release::new(&holder, Some(token), true)).await.unwrap();
    assert_eq!(reply, ReleaseReply::Released);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g10_another_database_needs_the_permission_to_select_it() {
    let server = RedisServer::start();
    let url = add_user(&server, "locker", &permissions());
    let error = connect_error(&format!("{url}3")).await;
    assert_eq!(error.kind(), ErrorKind::AuthFailed, "{error}");
    add_user(&server, "locker", &[&permissions()[..], &["+select"]].concat());
    let (redis, _) = connect(&format!("{url}3")).await;
    acquire_after_grace(&redis).await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g10_the_minimum_permissions_work_with_another_prefix() {
    let server = RedisServer::start();
    let theirs: Vec<_> =
        permissions().iter().map(|permission| permission.replace("fencelock:", "shop:")).collect();
    let theirs: Vec<_> = theirs.iter().map(String::as_str).collect();
    let url = add_user(&server, "shop", &theirs);
    let redis = connect_with_prefix(&url, "shop:").await;
    acquire_after_grace(&redis).await;
    let error = connect_error(&url).await;
    assert_eq!(error.kind(), ErrorKind::AuthFailed, "locks of another prefix: {error}");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g10_credentials_are_checked_at_once_and_never_shown() {
    let server = RedisServer::start_with(&["--requirepass", "s3cret&%"]);
    let port = server.port();
    for url in [
        format!("redis://127.0.0.1:{port}/"),
        format!("redis://:wr0ng@127.0.0.1:{port}/"),
        format!("redis://nobody:s3cret%26%25@127.0.0.1:{port}/"),
        format!("{}?pass=wr0ng", server.unix_url()),
    ] {
        let error = connect_error(&url).await;
        assert_eq!(error.kind(), ErrorKind::AuthFailed, "{url}: {error}");
        for shown in [error.to_string(), format!("{error:?}")] {
            assert!(!shown.contains("wr0ng") && !shown.contains("s3cret"), "{shown}");
        }
    }
    for url in [
        format!("redis://:s3cret%26%25@127.0.0.1:{port}/"),
        format!("redis://default:s3cret%26%25@127.0.0.1:{port}/3"),
        format!("{}?db=2&user=default&pass=s3cret%26%25", server.unix_url()),
        format!("redis://:s3cret%26%25@localhost:{port}/?protocol=resp3"),
    ] {
        let (redis, _) = connect(&url).await;
        acquire_after_grace(&redis).await;
        expect_queued(redis.acquire_one(&waiter("n", TTL), AcquireMode::Enqueue).await.unwrap());
        assert_eq!(redis.list().await.unwrap().len(), 1);
        redis.force_release(&Name::new("n").unwrap(), None).await.unwrap();
        redis::cmd("FLUSHALL")
            .exec(&mut {
                let mut raw =
                    redis::Client::open(format!("redis://:s3cret%26%25@127.0.0.1:{port}/"))
                        .unwrap()
                        .get_connection()
                        .unwrap();
                redis::cmd("PING").exec(&mut raw).unwrap();
                raw
            })
            .unwrap();
    }
}

#[tokio::test]
async fn g10_urls_are_checked_before_any_io() {
    for url in [
        "redis:",
        "redis://",
        "redis:///",
        "redis://user@localhost/",
        "redis://:hunter2@localhost:99999/",
        "redis://:hunter2@localhost/x",
        "redis://:hunter2@localhost/-1",
        "redis://:hunter2@localhost/?protocol=9",
        "redis+unix:///tmp/x?db=y&pass=hunter2",
    ] {
        let error = connect_error(url).await;
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{url}: {error}");
        assert!(error.to_string().contains("redis://["), "{error}");
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
    }
    let bad =
        Redis::connect(&target("redis://localhost/"), &settings("a{b"), Arc::<Registry>::default())
            .await;
    assert_eq!(bad.err().unwrap().kind(), ErrorKind::InvalidArgument);
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g10_a_server_that_is_not_there_is_unavailable_at_once_slow() {
    let server = RedisServer::start();
    let (url, unix_url) = (server.url(), server.unix_url());
    let error = connect_error(&format!("{url}99")).await;
    assert_eq!(error.kind(), ErrorKind::InvalidArgument, "no such database: {error}");
    drop(server);
    let start = Instant::now();
    for url in [&url, &unix_url, "redis://name.invalid:6379/"] {
        let error = connect_error(url).await;
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    }
    let error = connect_error(&url).await.to_string();
    let address = url.trim_start_matches("redis://").trim_end_matches('/');
    assert!(error.contains(address) && error.contains("refused"), "{error}");
    assert!(start.elapsed() < ms(4_000), "{:?}", start.elapsed());
}

/// Starts a server that sends `reply` for each piece that it reads.
fn fake_server(reply: fn(&str) -> String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for socket in listener.incoming() {
            let mut socket = socket.unwrap();
            std::thread::spawn(move || {
                let mut request = [0; 8192];
                while let Ok(n @ 1..) = socket.read(&mut request) {
                    let reply = reply(&String::from_utf8_lossy(&request[..n]));
                    if socket.write_all(reply.as_bytes()).is_err() {
                        return;
                    }
                }
            });
        }
    });
    url
}

/// Starts a [`fake_server`] that speaks the protocol, with these replies to INFO and EVAL.
macro_rules! server_with {
    ($info:expr, $eval:expr) => {
        fake_server(|request| {
            let info: &str = $info;
            match request.lines().nth(2) {
                Some("PING") => "+PONG\r\n".to_owned(),
                Some("INFO") => format!("${}\r\n{info}\r\n", info.len()),
                _ => format!("{}\r\n", $eval).repeat(request.matches("\nEVAL\r").count()),
            }
        })
    };
}

#[tokio::test]
async fn g10_the_error_says_that_a_server_is_not_redis() {
    for url in [
        fake_server(|_| "HTTP/1.1 400 Bad Request\r\n\r\n".to_owned()),
        fake_server(|_| "220 mail.example ESMTP\r\n".to_owned()),
        fake_server(|_| "\u{0}\u{1}".to_owned()),
    ] {
        let error = connect_error(&url).await;
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.to_string().contains("Redis protocol"), "{error}");
    }
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g10_connecting_to_a_silent_server_times_out_slow() {
    let options = ClientOptions::new()
        .connect_timeout(ms(200))
        .into_settings(crate::config::settings::BackendKind::Redis)
        .unwrap();
    let start = Instant::now();
    let connected = crate::backend::select::connect(
        &target(&fake_server(|_| String::new())),
        &options,
        Arc::<Registry>::default(),
    )
    .await;
    let error = connected.err().unwrap();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!((ms(200)..ms(2_000)).contains(&start.elapsed()), "{:?}", start.elapsed());
}

#[tokio::test]
async fn g10_servers_that_are_too_old_or_lack_commands_are_unsupported() {
    for (url, kind, what) in [
        (
            server_with!(
                "redis_version:4.0.14\r\n",
                "*1\r\n+SET: Write commands not allowed after non deterministic commands"
            ),
            ErrorKind::Unsupported,
            "4.0.14",
        ),
        (
            server_with!("redis_mode:sentinel\r\n", "-ERR unknown command 'EVAL'"),
            ErrorKind::Unsupported,
            "Sentinel",
        ),
        (
            server_with!("redis_version:7.0.0", "-ERR unknown command 'EVAL', with args"),
            ErrorKind::Unsupported,
            "EVAL",
        ),
        (
            server_with!("", "-DENIED Redis is running in protected mode"),
            ErrorKind::AuthFailed,
            "protected mode",
        ),
        (server_with!("", "-LOADING Redis is loading"), ErrorKind::Unavailable, "loading"),
        (server_with!("", "+strange"), ErrorKind::Internal, "unexpected"),
    ] {
        let error = connect_error(&url).await;
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(what), "{error}");
    }
    connect(&server_with!("redis_version:5.0.0\r\n", "*0")).await;
    connect(&server_with!("something else", "*0")).await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g10_a_server_at_maxclients_is_unavailable() {
    let server = RedisServer::start();
    let mut raw = raw(server.port());
    redis::cmd("CONFIG").arg(&["SET", "maxclients", "1"]).exec(&mut raw).unwrap();
    // The server's reason only arrives sometimes, because the server resets the connection.
    for _ in 0..20 {
        let error = connect_error(&server.url()).await;
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.to_string().contains("maxclients"), "{error}");
    }
}

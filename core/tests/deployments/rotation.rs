//! Passwords and client certificates change under load, and the server then cuts all connections.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use fencelock::{Client, ErrorKind};
use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::{RedisServer, SECOND_PORT};
use fencelock_testkit::zookeeper::ZooKeeperServer;
use fencelock_testkit::{CertificateAuthority, Port};
use mongodb::bson::doc;
use tokio::task::{JoinSet, block_in_place};

use crate::common::{expect_soon, lock, ms, wait_until};

/// The files of a server and its client. Each rotation replaces the client's authority, so the
/// server rejects all earlier certificates.
struct Files {
    authority: CertificateAuthority,
}

impl Files {
    fn new() -> Self {
        let files = Files { authority: CertificateAuthority::new("server") };
        files.write_identity("server", files.authority.sign("server", "127.0.0.1", 2100));
        files.rotate(0);
        files
    }

    fn path(&self, name: &str) -> String {
        self.authority.ca_file().with_file_name(name).display().to_string()
    }

    fn write_identity(&self, name: &str, (cert, key): (PathBuf, PathBuf)) {
        let both = [key, cert].map(|file| fs::read(file).unwrap()).concat();
        fs::write(self.path(name), both).unwrap();
    }

    /// Writes the files `password`, `client` and `trusted`. Returns the password.
    fn rotate(&self, round: u32) -> String {
        let authority = CertificateAuthority::new(&format!("client {round}"));
        self.write_identity("client", authority.sign("client", "client", 2100));
        let trusted = [&authority, &self.authority].map(|one| fs::read(one.ca_file()).unwrap());
        fs::write(self.path("trusted"), trusted.concat()).unwrap();
        fs::write(self.path("password"), format!("secret {round}\n")).unwrap();
        format!("secret {round}")
    }

    fn tls_options(&self) -> String {
        let (ca, client) = (self.path("ca.pem"), self.path("client"));
        format!("fl.tls_ca={ca}&fl.tls_cert={client}&fl.tls_key={client}")
    }
}

/// Holds one lease, and hands another lock around, while `rotate` runs ten times.
async fn assert_no_lease_is_lost(url: &str, mut rotate: impl FnMut(u32)) {
    let url = format!("{url}&fl.connect_timeout_ms=30000&fl.request_timeout_ms=10000");
    let client = Client::connect(&url).await.unwrap();
    let held = lock(&client, "held", ms(30_000)).acquire().await.unwrap();
    let (turns, mut workers) = (Arc::new(AtomicU32::new(0)), JoinSet::<()>::new());
    for _ in 0..4 {
        let (lock, turns) = (lock(&client, "busy", ms(30_000)), turns.clone());
        workers.spawn(async move {
            loop {
                match async { lock.acquire().await?.release().await }.await {
                    Ok(()) => drop(turns.fetch_add(1, Ordering::Relaxed)),
                    // A connection may open after the file has changed, but before the server has.
                    Err(error) if error.kind() == ErrorKind::AuthFailed => {}
                    Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}"),
                }
                tokio::time::sleep(ms(2)).await;
            }
        });
    }
    for round in 1..=10 {
        block_in_place(|| rotate(round));
        let before = turns.load(Ordering::Relaxed);
        wait_until("more turns", || async { turns.load(Ordering::Relaxed) > before + 10 }).await;
        // On ZooKeeper, one renewal doesn't restore the deadline, so slow restarts would add up.
        let has_recovered =
            || async { held.renew().await.is_ok() && held.remaining() > ms(19_000) };
        wait_until("a renewal", || async { has_recovered().await || !held.is_held() }).await;
        assert!(held.is_held(), "round {round}");
        assert!(workers.try_join_next().is_none(), "a worker failed in round {round}");
    }
    expect_soon("the release", held.release()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_no_lease_on_redis_is_lost_while_the_password_and_the_certificate_change() {
    let files = Files::new();
    let (identity, trusted) = (files.path("server"), files.path("trusted"));
    let server = RedisServer::start_with(
        &[
            ["--tls-port", SECOND_PORT],
            ["--tls-cert-file", &identity],
            ["--tls-key-file", &identity],
            ["--tls-ca-cert-file", &trusted],
        ]
        .concat(),
    );
    let rotate = |round| {
        let password = format!(">{}", files.rotate(round));
        server
            .query::<()>(&["ACL", "SETUSER", "app", "reset", "on", &password, "~*", "&*", "+@all"]);
        // Redis only reads the files if the setting changes.
        let copy = files.path(&format!("trusted-{round}"));
        fs::copy(&trusted, &copy).unwrap();
        server.query::<()>(&["CONFIG", "SET", "tls-ca-cert-file", &copy]);
        server.query::<()>(&["CLIENT", "KILL", "USER", "app"]);
    };
    rotate(0);
    let (port, password, tls) = (server.second_port(), files.path("password"), files.tls_options());
    let url = format!("rediss://app@127.0.0.1:{port}/?fl.password_file={password}&{tls}");
    assert_no_lease_is_lost(&url, rotate).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_no_lease_on_mongodb_is_lost_while_the_password_and_the_certificate_change() {
    let files = Files::new();
    let server = block_in_place(|| {
        let server = MongoServer::start_with(
            &[
                ["--tlsMode", "allowTLS"],
                ["--tlsCertificateKeyFile", &files.path("server")],
                ["--tlsCAFile", &files.path("trusted")],
            ]
            .concat(),
        );
        server.create_user("app", "secret 0", doc! { "role": "readWrite", "db": "shop" });
        server
    });
    let proxy = Proxy::to(server.port());
    let [ca, client, password] = ["ca.pem", "client", "password"].map(|name| files.path(name));
    let url = format!(
        "mongodb://app@{}/shop?authSource=admin&tlsCAFile={ca}&tlsCertificateKeyFile={client}&fl.password_file={password}",
        proxy.host()
    );
    assert_no_lease_is_lost(&url, |round| {
        server.admin(doc! { "updateUser": "app", "pwd": format!("secret {round}") });
        files.rotate(round);
        server.admin(doc! { "rotateCertificates": 1 });
        proxy.close_connections();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_mongodb_is_asked_again_at_once_after_it_has_rejected_a_password() {
    let files = Files::new();
    let server = block_in_place(MongoServer::start_with_auth);
    block_in_place(|| {
        server.create_user("app", "secret 0", doc! { "role": "root", "db": "admin" })
    });
    // With this option, a client that waits for its next heartbeat would fail the test.
    let options =
        format!("heartbeatFrequencyMS=600000&fl.password_file={}", files.path("password"));
    let proxy = Proxy::to(server.port());
    let client =
        Client::connect(&format!("mongodb://app@{}/?{options}", proxy.host())).await.unwrap();
    let held = lock(&client, "held", ms(60_000)).acquire().await.unwrap();
    let password = files.rotate(1);
    block_in_place(|| server.admin(doc! { "updateUser": "app", "pwd": "in no file" }));
    proxy.close_connections();
    wait_until("a rejected login", || async {
        let result = lock(&client, "other", ms(60_000)).try_acquire().await;
        result.is_err_and(|error| error.kind() == ErrorKind::AuthFailed)
    })
    .await;
    // The rejected pool has no primary, but that isn't the cause, even if a login takes over a second.
    proxy.delay(ms(300));
    wait_until("a slow rejection", || async {
        let error = lock(&client, "other", ms(60_000)).try_acquire().await.unwrap_err();
        assert!(!error.to_string().contains("no reachable primary"), "{error}");
        error.kind() == ErrorKind::AuthFailed
    })
    .await;
    proxy.delay(ms(0));
    block_in_place(|| server.admin(doc! { "updateUser": "app", "pwd": password }));
    wait_until("a renewal", || async { held.renew().await.is_ok() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_no_call_on_mongodb_fails_while_only_the_file_or_the_server_has_the_new_password() {
    for server_is_first in [false, true] {
        let (files, server) = (Files::new(), block_in_place(MongoServer::start_with_auth));
        let role = doc! { "role": "root", "db": "admin" };
        block_in_place(|| server.create_user("app", "secret 0", role));
        let (proxy, file) = (Proxy::to(server.port()), files.path("password"));
        let url = format!("mongodb://app@{}/?fl.password_file={file}", proxy.host());
        let client = Client::connect(&url).await.unwrap();
        let held = lock(&client, "held", ms(60_000)).acquire().await.unwrap();
        let use_lock = async |number| {
            let lock = lock(&client, &format!("a{number}"), ms(60_000));
            lock.acquire().await.unwrap().release().await.unwrap();
        };
        for changes_server in [server_is_first, !server_is_first] {
            if changes_server {
                block_in_place(|| server.admin(doc! { "updateUser": "app", "pwd": "secret 1" }));
            } else {
                files.rotate(1);
            }
            // Simultaneous calls need new connections.
            futures_util::future::join_all((0..10).map(&use_lock)).await;
            held.renew().await.unwrap();
        }
        proxy.close_connections();
        use_lock(0).await;
        held.release().await.unwrap();
    }
}

/// ZooKeeper reads its authorities at its start. Its sessions survive the restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_no_lease_on_zookeeper_is_lost_while_the_certificate_changes() {
    let (files, port) = (Files::new(), Port::reserve());
    let config = ZooKeeperServer::tls_config(&port, &files.path("server"), &files.path("trusted"));
    let mut server = block_in_place(|| ZooKeeperServer::start_with(&config));
    let url = format!("zookeeper://{}/?{}", port.host(), files.tls_options());
    assert_no_lease_is_lost(&url, |round| {
        server.kill();
        files.rotate(round);
        server.restart();
    })
    .await;
}

//! TLS: trusted certificates work. Every other case fails in time, with an error that names the
//! reason.

use std::path::{Path, PathBuf};
use std::time::Instant;

use fencelock::{Client, ClientOptions};
use fencelock_testkit::redis::{RedisServer, SECOND_PORT};
use fencelock_testkit::{CertificateAuthority, Port};
use tokio_rustls::rustls::{ClientConfig, crypto::CryptoProvider};

use crate::common::{expect_soon, ms, spawn_waiter, wait_until};

/// Starts a server with TLS on a second port. Returns the server and that port.
fn start(ca: &Path, (cert, key): &(PathBuf, PathBuf), auth_clients: &str) -> (RedisServer, u16) {
    let text = |path: &Path| path.display().to_string();
    let server = RedisServer::start_with(&[
        "--tls-port",
        SECOND_PORT,
        "--tls-cert-file",
        &text(cert),
        "--tls-key-file",
        &text(key),
        "--tls-ca-cert-file",
        &text(ca),
        "--tls-auth-clients",
        auth_clients,
    ]);
    let port = server.second_port();
    (server, port)
}

/// Returns true in a process that runs only this test. Otherwise, runs the test in such a process,
/// whose system has no CA certificates until the test writes the file `SSL_CERT_FILE`.
fn is_alone_in_process(test: &str) -> bool {
    let name = format!("{}::{test}", module_path!().split_once("::").unwrap().1);
    if std::env::args().skip(1).eq(["--exact", &name]) {
        return true;
    }
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    let folder = tempfile::tempdir().unwrap();
    child.env("SSL_CERT_FILE", folder.path().join("ca.pem")).env_remove("SSL_CERT_DIR");
    let output =
        String::from_utf8(child.args(["--exact", &name]).output().unwrap().stdout).unwrap();
    assert!(output.contains("1 passed"), "{output}");
    false
}

async fn expect_rejected(url: &str, options: ClientOptions) -> (&'static str, String) {
    let begin = Instant::now();
    let error = Client::connect_with(url, options.connect_timeout(ms(2_000))).await.unwrap_err();
    assert!(begin.elapsed() < ms(4_000), "{url}: {:?}", begin.elapsed());
    (error.kind().code(), error.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_over_tls_with_a_private_ca_and_a_client_certificate() {
    let authority = CertificateAuthority::new("trusted");
    let (cert, key) = authority.sign("client", "client", 2100);
    let (server, port) =
        start(&authority.ca_file(), &authority.sign("server", "127.0.0.1", 2100), "yes");
    let url = format!(
        "rediss://127.0.0.1:{port}/?fl.tls_ca={}&fl.tls_cert={}&fl.tls_key={}",
        authority.ca_file().display(),
        cert.display(),
        key.display()
    );
    let client = Client::connect(&url).await.unwrap();
    let lock = client.lock("a").unwrap();
    let holder = lock.acquire().await.unwrap();
    // The wake-up comes through TLS too.
    let waiting = spawn_waiter(&client, &lock).await;
    holder.release().await.unwrap();
    let lease = expect_soon("the handover", waiting).await.unwrap();
    lease.renew().await.unwrap();
    // A plaintext client sees the same lock.
    let plain = Client::connect(&server.url()).await.unwrap();
    assert_eq!(plain.inspect("a").await.unwrap().owner, Some(lease.owner()));
    lease.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_connect_that_can_read_no_ca_breaks_no_later_one() {
    if !is_alone_in_process("a_first_connect_that_can_read_no_ca_breaks_no_later_one") {
        return;
    }
    let authority = CertificateAuthority::new("trusted");
    let (_server, port) =
        start(&authority.ca_file(), &authority.sign("server", "127.0.0.1", 2100), "no");
    let url = format!("rediss://127.0.0.1:{port}/");
    let lazy = Client::connect(&format!("{url}?fl.lazy=true")).await.unwrap();
    let (code, text) = expect_rejected(&url, ClientOptions::new()).await;
    assert_eq!(code, "AUTH_FAILED", "{text}");
    assert_eq!(lazy.inspect("a").await.unwrap_err().kind().code(), "AUTH_FAILED");

    let system_file = std::env::var("SSL_CERT_FILE").unwrap();
    std::fs::copy(authority.ca_file(), &system_file).unwrap();
    Client::connect(&url).await.unwrap();
    // The roots are cached from now on.
    std::fs::remove_file(system_file).unwrap();
    lazy.lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_works_over_tls() {
    let authority = CertificateAuthority::new("trusted");
    let signed = authority.sign("server", "127.0.0.1", 2100);
    let servers = [0; 3].map(|_| start(&authority.ca_file(), &signed, "no"));
    let hosts = servers.each_ref().map(|(_, port)| format!("127.0.0.1:{port}")).join(",");
    let url = format!("rediss-quorum://{hosts}/?fl.tls_ca={}", authority.ca_file().display());
    let client = Client::connect(&url).await.unwrap();
    let lock = client.lock("a").unwrap();
    let holder = lock.acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &lock).await;
    holder.release().await.unwrap();
    expect_soon("the handover", waiting).await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ssl_cert_reqs_none_accepts_any_certificate_and_is_reported_as_a_risk() {
    let authority = CertificateAuthority::new("untrusted");
    let expired = authority.self_signed("server", "db.example", 2021);
    let servers = [0; 4].map(|_| start(&authority.ca_file(), &expired, "no"));
    let [single, quorum @ ..] = servers.each_ref().map(|(_, port)| format!("127.0.0.1:{port}"));
    for url in [format!("rediss://{single}"), format!("rediss-quorum://{}", quorum.join(","))] {
        let client = Client::connect(&format!("{url}?ssl_cert_reqs=none")).await.unwrap();
        client.lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
        let last = client.guarantees().await.unwrap().pop().unwrap();
        assert_eq!((last.subject, last.safety.as_str()), ("tls", "risk"));
        let strict = format!("{url}?ssl_cert_reqs=required");
        let (code, text) = expect_rejected(&strict, ClientOptions::new()).await;
        assert_eq!(code, "AUTH_FAILED", "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connecting_installs_no_default_crypto_provider() {
    // The default provider is global, and the drivers in other tests may install one.
    if !is_alone_in_process("connecting_installs_no_default_crypto_provider") {
        return;
    }
    let authority = CertificateAuthority::new("trusted");
    let (_server, port) =
        start(&authority.ca_file(), &authority.sign("server", "127.0.0.1", 2100), "no");
    let url = format!("rediss://127.0.0.1:{port}/?fl.tls_ca={}", authority.ca_file().display());
    Client::connect(&url).await.unwrap().close().await;
    assert!(CryptoProvider::get_default().is_none());
    // Panics if rustls was compiled with more than one provider.
    #[allow(deprecated, reason = "the programs of users still call it")]
    drop(ClientConfig::builder());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn untrusted_certificates_are_rejected_and_the_error_says_why() {
    let (authority, untrusted) =
        (CertificateAuthority::new("trusted"), CertificateAuthority::new("untrusted"));
    let trusting = || ClientOptions::new().tls_ca(authority.ca_file());
    for (signed, expected_text) in [
        (authority.sign("other-host", "db.example", 2100), "not valid for name"),
        (authority.sign("expired", "127.0.0.1", 2021), "expired"),
        (untrusted.sign("unknown", "127.0.0.1", 2100), "UnknownIssuer"),
    ] {
        let (_server, port) = start(&authority.ca_file(), &signed, "no");
        let (code, text) =
            expect_rejected(&format!("rediss://127.0.0.1:{port}/"), trusting()).await;
        assert_eq!(code, "AUTH_FAILED", "{text}");
        assert!(text.contains(expected_text), "{expected_text}: {text}");
    }
    // The test's authority signed the certificate, but the client asks only the system's
    // authorities.
    let (_server, port) =
        start(&authority.ca_file(), &authority.sign("good", "127.0.0.1", 2100), "yes");
    let url = format!("rediss://127.0.0.1:{port}/");
    let (code, text) = expect_rejected(&url, ClientOptions::new()).await;
    assert_eq!(code, "AUTH_FAILED", "{text}");
    // The server asks for a client certificate.
    let (code, text) = expect_rejected(&url, trusting()).await;
    assert_eq!(code, "AUTH_FAILED", "{text}");
    assert!(text.contains("tls_cert"), "{text}");
    let (cert, key) = untrusted.sign("client", "client", 2100);
    let (code, text) = expect_rejected(&url, trusting().tls_cert(cert).tls_key(key)).await;
    assert_eq!(code, "AUTH_FAILED", "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_in_tls_ca_is_trusted_for_its_own_host_until_it_expires() {
    let authority = CertificateAuthority::new("unused");
    let other = authority.self_signed("other", "localhost", 2100).0;
    for (own, rejection) in [
        (authority.self_signed("self-signed", "localhost", 2100), None),
        (authority.sign("leaf", "localhost", 2100), None),
        (authority.self_signed("expired", "localhost", 2021), Some("expired")),
        (authority.self_signed("other-host", "db.example", 2100), Some("not valid for name")),
    ] {
        let (_server, port) = start(&own.0, &own, "no");
        let url = format!("valkeys://localhost:{port}/?ssl_ca_certs={}", own.0.display());
        match (Client::connect(&url).await, rejection) {
            (Ok(_), None) => {}
            (Err(error), Some(text)) => assert!(error.to_string().contains(text), "{error}"),
            (result, _) => panic!("{own:?}: {:?}", result.err()),
        }
        let (code, text) = expect_rejected(&url, ClientOptions::new().tls_ca(&other)).await;
        assert_eq!(code, "AUTH_FAILED", "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_servers_certificate_in_tls_ca_cannot_sign_for_another_host() {
    let host = CertificateAuthority::of_host("localhost");
    let trusting = || ClientOptions::new().tls_ca(host.ca_file());
    let (_own, port) = start(&host.ca_file(), &(host.ca_file(), host.key_file()), "no");
    Client::connect_with(&format!("rediss://localhost:{port}/"), trusting()).await.unwrap();
    let (_other, port) = start(&host.ca_file(), &host.sign("other", "127.0.0.1", 2100), "no");
    let (code, text) = expect_rejected(&format!("rediss://127.0.0.1:{port}/"), trusting()).await;
    assert!(code == "AUTH_FAILED" && text.contains("CA:TRUE"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_common_name_counts_only_without_alternative_names() {
    let authority = CertificateAuthority::new("trusted");
    for (name, alternative, is_accepted) in
        [("LocalHost", None, true), ("localhost", Some("db.example"), false), ("db", None, false)]
    {
        let signed = authority.sign_common_name(name, alternative);
        let (_server, port) = start(&authority.ca_file(), &signed, "no");
        let url = format!("rediss://localhost:{port}/?fl.tls_ca={}", authority.ca_file().display());
        let error = Client::connect(&url).await.err().map(|error| error.kind().code());
        assert_eq!(error, (!is_accepted).then_some("AUTH_FAILED"), "{name}, {alternative:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_announces_its_address_may_have_a_certificate_for_the_host_of_the_url() {
    let authority = CertificateAuthority::new("trusted");
    let text = |path: &Path| path.display().to_string();
    let (cert, key) = authority.sign("node", "localhost", 2100);
    let server = RedisServer::start_with(
        &[
            ["--tls-port", SECOND_PORT],
            ["--tls-cert-file", &text(&cert)],
            ["--tls-key-file", &text(&key)],
            ["--tls-ca-cert-file", &text(&authority.ca_file())],
            ["--tls-auth-clients", "no"],
            ["--cluster-enabled", "yes"],
            ["--tls-cluster", "yes"],
            ["--cluster-announce-ip", "127.0.0.1"],
            ["--cluster-port", &Port::reserve().number().to_string()],
        ]
        .concat(),
    );
    server.query::<()>(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let is_up = || async { server.query::<String>(&["CLUSTER", "INFO"]).contains("state:ok") };
    wait_until("the cluster", is_up).await;
    let trusting = || ClientOptions::new().tls_ca(authority.ca_file());
    let url = |host| format!("rediss-cluster://{host}:{}", server.second_port());
    let client = Client::connect_with(&url("localhost"), trusting()).await.unwrap();
    client.lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
    let (code, text) = expect_rejected(&url("127.0.0.1"), trusting()).await;
    assert_eq!(code, "AUTH_FAILED", "{text}");
    let unchecked = Client::connect(&(url("127.0.0.1") + "?ssl_cert_reqs=none")).await.unwrap();
    unchecked.lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_explains_a_mixup_of_tls_and_plaintext_ports() {
    let authority = CertificateAuthority::new("trusted");
    let (server, port) =
        start(&authority.ca_file(), &authority.sign("server", "127.0.0.1", 2100), "no");
    let trusting = || ClientOptions::new().tls_ca(authority.ca_file());
    let (code, text) =
        expect_rejected(&format!("rediss://127.0.0.1:{}/", server.port()), trusting()).await;
    assert_eq!(code, "UNAVAILABLE", "{text}");
    assert!(text.contains("use the redis scheme"), "{text}");
    let (code, text) =
        expect_rejected(&format!("redis://127.0.0.1:{port}/"), ClientOptions::new()).await;
    assert_eq!(code, "UNAVAILABLE", "{text}");
    assert!(text.contains("use the rediss scheme"), "{text}");
    // A full server can close a connection in the same way.
    assert!(text.contains("maxclients"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_unusable_files_and_options_are_rejected_before_any_connection() {
    let authority = CertificateAuthority::new("trusted");
    let (cert, key) = authority.sign("client", "client", 2100);
    let (_, other_key) = authority.sign("other", "other", 2100);
    let empty = authority.ca_file().with_file_name("empty.pem");
    std::fs::write(&empty, "nothing").unwrap();
    let options = ClientOptions::new;
    let nowhere = "rediss://127.0.0.1:1/";
    for (url, options) in [
        (nowhere, options().tls_ca("/does/not/exist.pem")),
        (nowhere, options().tls_ca(&empty)),
        (nowhere, options().tls_cert(&cert)),
        (nowhere, options().tls_key(&key)),
        (nowhere, options().tls_cert(&cert).tls_key(&empty)),
        (nowhere, options().tls_cert(&key).tls_key(&key)),
        (nowhere, options().tls_cert(&cert).tls_key(&other_key)),
        ("redis://127.0.0.1:1/", options().tls_ca(authority.ca_file())),
        ("memory:", options().tls_ca(authority.ca_file())),
        ("memory:", options().replicas(1)),
        ("memory:", options().password_file(&empty)),
        (nowhere, options().password_file("/does/not/exist")),
        (nowhere, options().password_file("/dev/null")),
        ("redis://127.0.0.1:1/", options().sentinel_password("x")),
        ("redis://127.0.0.1:1/", options().replicas(101)),
    ] {
        let (code, text) = expect_rejected(url, options).await;
        assert_eq!(code, "INVALID_ARGUMENT", "{text}");
    }
}

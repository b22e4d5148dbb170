//! TLS on a separate port: only trusted certificates work.

use std::path::{Path, PathBuf};
use std::time::Instant;

use fencelock::{Client, ClientOptions};
use fencelock_testkit::zookeeper::ZooKeeperServer;
use fencelock_testkit::{CertificateAuthority, Port};

use crate::common::{expect_soon, lock, ms, spawn_waiter};

/// Starts a server that asks clients for certificates on a second port. Returns the server and that
/// port.
async fn start(ca: &Path, (cert, key): &(PathBuf, PathBuf)) -> (ZooKeeperServer, Port) {
    let port = Port::reserve();
    // The server needs both in one file.
    let both = cert.with_extension("both.pem");
    let [key, cert] = [key, cert].map(|file| std::fs::read_to_string(file).unwrap());
    std::fs::write(&both, key + &cert).unwrap();
    let lines = ZooKeeperServer::tls_config(&port, both.to_str().unwrap(), ca.to_str().unwrap());
    let server = tokio::task::spawn_blocking(move || ZooKeeperServer::start_with(&lines));
    (server.await.unwrap(), port)
}

/// Connects for the first time.
///
/// On a busy machine, the server's first handshake takes seconds, because it loads its classes for
/// TLS.
async fn first_connect(url: &str, options: ClientOptions) -> Client {
    let connected = async {
        loop {
            match Client::connect_with(url, options.clone()).await {
                Ok(client) => return client,
                Err(error) => assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}"),
            }
        }
    };
    expect_soon("a client", connected).await
}

async fn expect_rejected(url: &str, options: ClientOptions) -> String {
    let start = Instant::now();
    let error = Client::connect_with(url, options.connect_timeout(ms(2_000))).await.unwrap_err();
    assert!(start.elapsed() < ms(4_000), "{:?}", start.elapsed());
    assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    error.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_over_tls_with_a_private_ca_and_a_client_certificate() {
    let authority = CertificateAuthority::new("trusted");
    let (cert, key) = authority.sign("client", "client", 2100);
    let server = authority.sign("server", "127.0.0.1", 2100);
    let (server, port) = start(&authority.ca_file(), &server).await;
    let url = format!(
        "zookeeper://{}/?fl.tls_ca={}&fl.tls_cert={}&fl.tls_key={}",
        port.host(),
        authority.ca_file().display(),
        cert.display(),
        key.display()
    );
    let client = first_connect(&url, ClientOptions::new()).await;
    let lock = lock(&client, "a", ms(30_000));
    let holder = expect_soon("a lease", lock.acquire()).await.unwrap();
    let waiting = spawn_waiter(&client, &lock).await;
    holder.release().await.unwrap();
    let lease = expect_soon("the handover", waiting).await.unwrap();
    // A plaintext client sees the same lock.
    let plain = Client::connect(&server.url()).await.unwrap();
    assert_eq!(plain.inspect("a").await.unwrap().owner, Some(lease.owner()));
    lease.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tls_only_certificates_of_the_ca_are_trusted() {
    let (authority, untrusted) =
        (CertificateAuthority::new("trusted"), CertificateAuthority::new("untrusted"));
    let (cert, key) = authority.sign("client", "client", 2100);
    let trusting =
        || ClientOptions::new().tls_ca(authority.ca_file()).tls_cert(&cert).tls_key(&key);
    let server = authority.sign("server", "127.0.0.1", 2100);
    let (server, port) = start(&authority.ca_file(), &server).await;
    let url = format!("zookeeper://{}/", port.host());
    first_connect(&url, trusting()).await.close().await;
    // First the client doesn't trust the server, then the server doesn't trust the client.
    let text = expect_rejected(&url, trusting().tls_ca(untrusted.ca_file())).await;
    assert!(text.contains("certificate"), "{text}");
    expect_rejected(&url, ClientOptions::new().tls_ca(authority.ca_file())).await;
    let (cert, key) = untrusted.sign("client", "client", 2100);
    expect_rejected(&url, trusting().tls_cert(cert).tls_key(key)).await;
    // Each URL leads to the wrong kind of port.
    expect_rejected(&server.url(), trusting()).await;
    expect_rejected(&url, ClientOptions::new()).await;
    // The certificate belongs to another host.
    let server = authority.sign("other-host", "db.example", 2100);
    let (_server, port) = start(&authority.ca_file(), &server).await;
    expect_rejected(&format!("zookeeper://{}/", port.host()), trusting()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_for_a_certificate_with_only_a_common_name_names_the_remedy() {
    let authority = CertificateAuthority::new("trusted");
    let (cert, key) = authority.sign("client", "client", 2100);
    let options = ClientOptions::new().tls_ca(authority.ca_file()).tls_cert(cert).tls_key(key);
    let server = authority.sign_common_name("127.0.0.1", None);
    let (_server, port) = start(&authority.ca_file(), &server).await;
    let url = format!("zookeeper://{}/", port.host());
    // The server's first handshake may outlast the connect timeout.
    let rejected = async {
        loop {
            let text = Client::connect_with(&url, options.clone()).await.unwrap_err().to_string();
            if text.contains("over TLS") {
                return text;
            }
        }
    };
    let text = expect_soon("a failed handshake", rejected).await;
    assert!(text.contains("subject alternative name") && text.contains("maxClientCnxns"), "{text}");
}

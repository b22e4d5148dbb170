//! TLS comes from the driver, by the options of its URL. These tests check that fencelock's builds
//! include it.

use fencelock::ClientOptions;
use fencelock_testkit::CertificateAuthority;
use fencelock_testkit::mongodb::MongoServer;

use super::*;

/// Writes a certificate and its key into one file. Both the server and the driver need that.
fn combined_pem(authority: &CertificateAuthority, file: &str, host: &str) -> String {
    let (cert, key) = authority.sign(file, host, 2100);
    let both = cert.with_extension("both");
    let text = [cert, key].map(|file| std::fs::read_to_string(file).unwrap()).concat();
    std::fs::write(&both, text).unwrap();
    both.display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_over_tls_with_a_private_ca_and_a_client_certificate() {
    let (authority, untrusted) =
        (CertificateAuthority::new("trusted"), CertificateAuthority::new("untrusted"));
    let ca = authority.ca_file().display().to_string();
    let server = combined_pem(&authority, "server", "127.0.0.1");
    let arguments =
        ["--tlsMode", "requireTLS", "--tlsCertificateKeyFile", &server, "--tlsCAFile", &ca];
    let server = tokio::task::block_in_place(|| MongoServer::start_with(&arguments));
    let url = |ca: &CertificateAuthority, client: &CertificateAuthority, host: &str| {
        format!(
            "mongodb://{host}:{}/?tls=true&tlsCAFile={}&tlsCertificateKeyFile={}",
            server.port(),
            ca.ca_file().display(),
            combined_pem(client, "client", "client")
        )
    };
    let client = Client::connect(&url(&authority, &authority, "127.0.0.1")).await.unwrap();
    let lock = fair_lock(&client, "a");
    let lease = lock.acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &lock).await;
    lease.release().await.unwrap();
    expect_soon("the handover", waiting).await.unwrap().release().await.unwrap();

    for wrong in [
        url(&untrusted, &authority, "127.0.0.1"),
        url(&authority, &untrusted, "127.0.0.1"),
        url(&authority, &authority, "localhost"),
        format!("mongodb://127.0.0.1:{}/", server.port()),
    ] {
        let quick = ClientOptions::new().connect_timeout(ms(1_000));
        let connected = Client::connect_with(&wrong, quick).await;
        let error = connected.err().unwrap_or_else(|| panic!("{wrong} was accepted"));
        assert!(["UNAVAILABLE", "AUTH_FAILED"].contains(&error.kind().code()), "{wrong}: {error}");
    }
}

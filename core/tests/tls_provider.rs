//! TLS without the feature `aws-lc-rs`. This test has its own process, because it installs rustls's
//! default provider.

#![cfg(all(feature = "redis", feature = "zookeeper", not(feature = "aws-lc-rs")))]

use fencelock::{Client, ErrorKind};
use tokio_rustls::rustls::crypto::aws_lc_rs;

#[tokio::test]
async fn g10_tls_uses_the_provider_of_the_program_or_names_the_feature() {
    let redis = "rediss://127.0.0.1:1/?fl.lazy=true";
    for url in [redis, "zookeeper://127.0.0.1:1/?fl.tls_ca=ca.pem"] {
        let error = Client::connect(url).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
        assert!(error.to_string().contains("aws-lc-rs"), "{error}");
    }
    aws_lc_rs::default_provider().install_default().unwrap();
    Client::connect(redis).await.unwrap();
}

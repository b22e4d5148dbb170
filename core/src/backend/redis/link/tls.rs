//! TLS: the CA certificates, the client certificate, and the errors of the handshake.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use redis::ConnectionAddr;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{AlertDescription, ClientConfig, Error as TlsError, RootCertStore};

use super::verifier::{NoVerifier, Verifier, is_leaf};
use crate::backend::identity::{Identity, parse_certificates, read_pem};
use crate::backend::redis::deployment::Deployment;
use crate::backend::redis::error::RequestError;
use crate::config::reloaded::Reloaded;
use crate::config::settings::TlsFiles;
use crate::error::{Error, ErrorKind, Result};
use crate::runtime::clock::with_timeout;
use crate::runtime::host::Stream;

/// The TLS settings of a client. fencelock checks the server's certificate and its name, unless the
/// URL has `ssl_cert_reqs=none`.
#[derive(Clone)]
pub(crate) struct Tls {
    config: Reloaded<Arc<ClientConfig>>,
}

impl Tls {
    /// True if [`Host::connect`](crate::runtime::host::Host::connect) must do the handshake.
    pub(super) const IS_DONE_BY_HOST: bool = false;

    /// Creates the TLS settings, or returns `None` if the URL doesn't use TLS.
    pub(crate) fn from_deployment_if_enabled(
        deployment: &Deployment,
        files: &TlsFiles,
    ) -> Result<Option<Self>> {
        match (deployment.tls, files.is_empty()) {
            (true, _) => Self::new(deployment, files).map(Some),
            (false, true) => Ok(None),
            (false, false) => Err(Error::invalid(
                "TLS options are given, but the URL doesn't enable TLS; use the rediss scheme",
            )),
        }
    }

    /// Reads the certificate files. It does no network I/O.
    fn new(deployment: &Deployment, files: &TlsFiles) -> Result<Self> {
        let hosts = deployment.addresses.iter().filter_map(|address| match address {
            ConnectionAddr::Tcp(host, _) => ServerName::try_from(host.clone()).ok(),
            _ => None,
        });
        let (hosts, owned_files): (Arc<[_]>, _) = (hosts.collect(), files.clone());
        let skips_check = deployment.skips_certificate_check;
        let load = move || load_config(&owned_files, hosts.clone(), skips_check).map(Arc::new);
        Ok(Tls { config: Reloaded::new(files.paths(), load)? })
    }

    /// Performs the TLS handshake, with `limit` as its timeout. The timeout is needed because a
    /// server that doesn't speak TLS may never reply.
    pub(crate) async fn connect(
        &self,
        host: &str,
        stream: Box<dyn Stream>,
        limit: Duration,
    ) -> Result<Box<TlsStream<Box<dyn Stream>>>, RequestError> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| {
            RequestError::Certificate("the host is not a valid name for a certificate".into())
        })?;
        let connecting = TlsConnector::from(self.config.current()).connect(name, stream);
        match with_timeout(limit, connecting).await {
            Some(Ok(stream)) => Ok(Box::new(stream)),
            Some(Err(error)) => Err(certificate_error(&error)
                .unwrap_or_else(|| RequestError::TlsHandshake(error.to_string().into()))),
            None => Err(RequestError::TlsHandshake(
                format!("no reply to the handshake within {} ms", limit.as_millis()).into(),
            )),
        }
    }
}

/// Returns the program's provider, or else that of the cargo feature. It installs no default.
fn provider() -> Result<Arc<CryptoProvider>> {
    let provider = CryptoProvider::get_default().cloned();
    #[cfg(feature = "aws-lc-rs")]
    let provider = provider
        .or_else(|| Some(tokio_rustls::rustls::crypto::aws_lc_rs::default_provider().into()));
    let message = "TLS needs a rustls provider; call CryptoProvider::install_default before you connect, or turn on the cargo feature \"aws-lc-rs\" of the crate fencelock";
    provider.ok_or_else(|| Error::new(ErrorKind::Unsupported, message))
}

fn load_config(
    files: &TlsFiles,
    url_hosts: Arc<[ServerName<'static>]>,
    skips_check: bool,
) -> Result<ClientConfig> {
    let provider = provider()?;
    let (roots, private) = match &files.ca {
        Some(ca) => load_private_roots(ca)?,
        None => (system_roots(), Vec::new()),
    };
    let identity = Identity::load(files, &provider)?;
    let algorithms = provider.signature_verification_algorithms;
    let verifier: Arc<dyn ServerCertVerifier> = if skips_check {
        Arc::new(NoVerifier(algorithms))
    } else {
        Arc::new(Verifier { roots, private, url_hosts, algorithms })
    };
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::invalid(format!("TLS cannot be set up: {error}")))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(match identity {
        Some(Identity { certified, .. }) => {
            config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
        }
        None => config.with_no_client_auth(),
    })
}

/// Returns the trusted CAs in `tls_ca`, and all its certificates.
fn load_private_roots(ca: &Path) -> Result<(RootCertStore, Vec<CertificateDer<'static>>)> {
    let certificates = parse_certificates("tls_ca", ca, &read_pem("tls_ca", ca)?)?;
    let mut roots = RootCertStore::empty();
    for certificate in certificates.iter().filter(|certificate| !is_leaf(certificate)) {
        roots.add(certificate.clone()).map_err(|error| {
            Error::invalid(format!("tls_ca {ca:?} has a certificate that cannot be used: {error}"))
        })?;
    }
    Ok((roots, certificates))
}

/// Returns the system's root certificates. They are cached, because loading them takes about ten
/// milliseconds. An empty list isn't, because the process may have had no free file descriptor.
fn system_roots() -> RootCertStore {
    // As in `ForkSafeLazy`, the loading happens outside the lock.
    static SYSTEM_ROOTS: OnceLock<RootCertStore> = OnceLock::new();
    if let Some(roots) = SYSTEM_ROOTS.get() {
        return roots.clone();
    }
    let loaded = rustls_native_certs::load_native_certs();
    for error in &loaded.errors {
        tracing::debug!(%error, "a system CA certificate cannot be read");
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(loaded.certs);
    if roots.is_empty() { roots } else { SYSTEM_ROOTS.get_or_init(|| roots).clone() }
}

/// Returns a certificate error if either side rejected the other's certificate. Call this for read
/// errors too, because the rejection of a client certificate can arrive after the handshake.
pub(crate) fn certificate_error(error: &io::Error) -> Option<RequestError> {
    let error = error.get_ref()?.downcast_ref::<TlsError>()?;
    let is_client_rejected = |alert: &AlertDescription| {
        matches!(
            alert,
            AlertDescription::CertificateRequired
                | AlertDescription::NoCertificate
                | AlertDescription::BadCertificate
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnknownCA
                | AlertDescription::AccessDenied
        )
    };
    match error {
        TlsError::InvalidCertificate(_) | TlsError::NoCertificatesPresented => {
            Some(RequestError::Certificate(
                format!(
                    "its certificate is not accepted: {error}; the URL's host must match the \
                     certificate, and tls_ca must contain the CA certificate (with CA:TRUE) or the \
                     certificate itself"
                )
                .into(),
            ))
        }
        TlsError::AlertReceived(alert) if is_client_rejected(alert) => {
            Some(RequestError::Certificate(
                format!("it requires a trusted client certificate (tls_cert, tls_key): {error}")
                    .into(),
            ))
        }
        _ => None,
    }
}

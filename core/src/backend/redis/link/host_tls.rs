//! TLS in WebAssembly. The host does the handshake, and checks the certificate with its own CA
//! certificates.

use std::io;
use std::time::Duration;

use crate::backend::redis::deployment::Deployment;
use crate::backend::redis::error::RequestError;
use crate::config::settings::TlsFiles;
use crate::error::{Error, ErrorKind, Result};
use crate::runtime::clock::with_timeout;
use crate::runtime::host::Stream;

/// Says that a client uses TLS. It has no settings.
#[derive(Clone)]
pub(crate) struct Tls;

impl Tls {
    /// True if [`Host::connect`](crate::runtime::host::Host::connect) must do the handshake.
    pub(super) const IS_DONE_BY_HOST: bool = true;

    /// Creates the TLS settings, or returns `None` if the URL doesn't use TLS.
    pub(crate) fn from_deployment_if_enabled(
        deployment: &Deployment,
        files: &TlsFiles,
    ) -> Result<Option<Self>> {
        let text = "tls_ca, tls_cert, tls_key and ssl_cert_reqs=none are not supported in \
                    WebAssembly; add your CA certificate to the runtime, in Node with \
                    NODE_EXTRA_CA_CERTS";
        let is_supported = files.is_empty() && !deployment.skips_certificate_check;
        let tls = is_supported.then_some(deployment.tls.then_some(Tls));
        tls.ok_or_else(|| Error::new(ErrorKind::Unsupported, text))
    }

    /// Waits up to `limit` for the host's handshake, which flushing the stream completes.
    pub(crate) async fn connect(
        &self,
        _host: &str,
        mut stream: Box<dyn Stream>,
        limit: Duration,
    ) -> Result<Box<dyn Stream>, RequestError> {
        match with_timeout(limit, tokio::io::AsyncWriteExt::flush(&mut stream)).await {
            Some(Ok(())) => Ok(stream),
            Some(Err(error)) => Err(certificate_error(&error)
                .unwrap_or_else(|| RequestError::TlsHandshake(error.to_string().into()))),
            None => Err(RequestError::TlsHandshake(
                format!("no reply to the handshake within {} ms", limit.as_millis()).into(),
            )),
        }
    }
}

/// Returns a certificate error if the host rejected the server's certificate.
pub(crate) fn certificate_error(error: &io::Error) -> Option<RequestError> {
    (error.kind() == io::ErrorKind::InvalidData).then(|| {
        RequestError::Certificate(format!("its certificate is not accepted: {error}").into())
    })
}

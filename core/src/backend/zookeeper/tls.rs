//! TLS options: the CA certificates and the client's certificate. The server's certificate and host
//! name are always checked.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use tokio_rustls::rustls::crypto::{CryptoProvider, aws_lc_rs};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use zookeeper_client::{TlsCa, TlsCerts, TlsIdentity, TlsOptions};

use crate::config::reloaded::{Reloaded, read_file};
use crate::config::settings::TlsFiles;
use crate::error::{Error, Result};

/// The certificates in the TLS files.
pub(super) struct Certificates(Reloaded<TlsCerts>);

impl Certificates {
    /// Reads the files, or returns `None` if there are none. Does no network I/O.
    pub(super) fn load_if_given(files: &TlsFiles) -> Result<Option<Self>> {
        if files.is_empty() {
            return Ok(None);
        }
        // `zookeeper-client` needs a process-wide default crypto provider. rustls would pick one
        // itself, but panics if several are compiled in, so install one here. This does nothing if
        // the application has already installed a provider.
        let _ = aws_lc_rs::default_provider().install_default();
        let owned_files = files.clone();
        let of_files = Reloaded::new(files.paths(), move || load(&owned_files))?;
        Ok(Some(Certificates(of_files)))
    }

    /// Reads the files again, and returns the options for a new connection.
    pub(super) fn options(&self) -> TlsOptions {
        TlsOptions::new().with_certs(self.0.current())
    }
}

fn load(files: &TlsFiles) -> Result<TlsCerts> {
    let roots = match &files.ca {
        Some(ca) => read_file("tls_ca", ca)?,
        None => system_root_certificates()?,
    };
    let ca = files.ca.as_deref().unwrap_or(Path::new("of the system"));
    let invalid_ca = |_| Error::invalid(format!("tls_ca {ca:?} contains no usable PEM data"));
    let builder = TlsCerts::builder().with_ca(TlsCa::from_pem(&roots).map_err(invalid_ca)?);
    let builder = match (&files.cert, &files.key) {
        (None, None) => builder,
        (Some(cert), Some(key)) => {
            let identity =
                parse_identity(&read_file("tls_cert", cert)?, &read_file("tls_key", key)?);
            builder.with_identity(identity.ok_or_else(|| {
                Error::invalid(format!(
                    "tls_cert {cert:?} and tls_key {key:?} aren't a certificate and its key in PEM form"
                ))
            })?)
        }
        (Some(_), None) => return Err(Error::invalid("tls_cert is given without tls_key")),
        (None, Some(_)) => return Err(Error::invalid("tls_key is given without tls_cert")),
    };
    builder.build().map_err(invalid_ca)
}

fn parse_identity(cert: &str, key: &str) -> Option<TlsIdentity> {
    // The driver would only notice at its next session that the two don't match.
    let chain = CertificateDer::pem_slice_iter(cert.as_bytes()).flatten().collect();
    let private_key = PrivateKeyDer::from_pem_slice(key.as_bytes()).ok()?;
    CertifiedKey::from_der(chain, private_key, CryptoProvider::get_default()?).ok()?;
    TlsIdentity::from_pem(cert, key).ok()
}

/// Returns the system's root certificates as PEM, the format that `zookeeper-client` needs.
fn system_root_certificates() -> Result<String> {
    let found = rustls_native_certs::load_native_certs();
    if found.certs.is_empty() {
        return Err(Error::invalid("the system has no CA certificates; set tls_ca"));
    }
    let pem = |der: &[u8]| {
        let text = BASE64_STANDARD.encode(der);
        format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n")
    };
    Ok(found.certs.iter().map(|certificate| pem(certificate)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g10_tls_files_are_checked_before_any_io() {
        let missing = TlsFiles { ca: Some("/nowhere/ca.pem".into()), ..TlsFiles::default() };
        let alone = TlsFiles { cert: Some("/nowhere/cert.pem".into()), ..TlsFiles::default() };
        for files in [missing, alone] {
            assert_eq!(load(&files).unwrap_err().kind().code(), "INVALID_ARGUMENT");
        }
    }
}

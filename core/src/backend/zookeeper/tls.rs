//! TLS options: the trusted authorities and the client's certificate. The server's certificate and
//! host name are always checked.

use std::path::Path;

use tokio_rustls::rustls::crypto::aws_lc_rs;
use zookeeper_client::TlsOptions;

use crate::config::settings::TlsFiles;
use crate::error::{Error, Result};

/// Reads the certificate files. Does no network I/O.
pub(super) fn load_options(files: &TlsFiles) -> Result<TlsOptions> {
    // `zookeeper-client` needs a process-wide default crypto provider. rustls would pick one
    // itself, but panics if several are compiled in, so install one here. This does nothing if the
    // application has already installed a provider.
    let _ = aws_lc_rs::default_provider().install_default();
    let roots = match &files.ca {
        Some(ca) => read_pem_file("tls_ca", ca)?,
        None => system_root_certificates()?,
    };
    let invalid_pem = |option: &str, path: &Path| {
        Error::invalid(format!("{option} {path:?} contains no usable PEM data"))
    };
    let ca = files.ca.as_deref().unwrap_or(Path::new("of the system"));
    let options = TlsOptions::new().with_pem_ca(&roots).map_err(|_| invalid_pem("tls_ca", ca))?;
    match (&files.cert, &files.key) {
        (None, None) => Ok(options),
        (Some(cert), Some(key)) => options
            .with_pem_identity(&read_pem_file("tls_cert", cert)?, &read_pem_file("tls_key", key)?)
            .map_err(|_| invalid_pem("tls_cert or tls_key", cert)),
        (Some(_), None) => Err(Error::invalid("tls_cert is given without tls_key")),
        (None, Some(_)) => Err(Error::invalid("tls_key is given without tls_cert")),
    }
}

fn read_pem_file(option: &str, path: &Path) -> Result<String> {
    std::fs::read_to_string(path)
        .map_err(|error| Error::invalid(format!("{option} {path:?} cannot be read: {error}")))
}

/// Returns the system's root certificates as PEM, the format that `zookeeper-client` needs.
fn system_root_certificates() -> Result<String> {
    let found = rustls_native_certs::load_native_certs();
    if found.certs.is_empty() {
        return Err(Error::invalid("the system has no certificate authorities; set tls_ca"));
    }
    let pem = |der: &[u8]| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", encode_base64(der))
    };
    Ok(found.certs.iter().map(|certificate| pem(certificate)).collect())
}

fn encode_base64(bytes: &[u8]) -> String {
    const BASE64_ALPHABET: &[u8; 64] =
        b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::with_capacity(bytes.len() * 3 / 2);
    for (row, group) in bytes.chunks(3).enumerate() {
        if row > 0 && row % 16 == 0 {
            text.push('\n');
        }
        let mut padded = [0; 4];
        padded[1..=group.len()].copy_from_slice(group);
        let value = u32::from_be_bytes(padded);
        for digit in 0..4_usize {
            let index = (value >> (18 - 6 * digit)) & 63;
            text.push(if digit <= group.len() {
                char::from(BASE64_ALPHABET[index as usize])
            } else {
                '='
            });
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_pads() {
        for (bytes, text) in
            [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")]
        {
            assert_eq!(encode_base64(bytes.as_bytes()), text);
        }
        assert_eq!(encode_base64(&[0xff; 60]).lines().map(str::len).collect::<Vec<_>>(), [64, 16]);
    }

    #[test]
    fn g10_tls_files_are_checked_before_any_io() {
        let missing = TlsFiles { ca: Some("/nowhere/ca.pem".into()), ..TlsFiles::default() };
        let alone = TlsFiles { cert: Some("/nowhere/cert.pem".into()), ..TlsFiles::default() };
        for files in [missing, alone] {
            assert_eq!(load_options(&files).unwrap_err().kind().code(), "INVALID_ARGUMENT");
        }
    }
}

//! Checks a server's certificate. The checks are those of rustls, but accept three more cases that
//! OpenSSL's clients accept too:
//!
//! - The certificate itself is in `tls_ca`, as a self-signed one usually is.
//! - With `tls_ca`, a certificate without alternative names has the host as its common name
//!   (RFC 6125, section 6.4.4).
//! - A cluster or a sentinel announces an IP address, and the certificate has a host of the URL.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use x509_cert::der::{Decode, DecodeOwned, oid::AssociatedOid};
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, NameConstraints, SubjectAltName};
use x509_cert::{Certificate, Version};

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) roots: RootCertStore,
    /// The certificates in `tls_ca`. It is empty if the roots are those of the system.
    pub(super) private: Vec<CertificateDer<'static>>,
    pub(super) url_hosts: Arc<[ServerName<'static>]>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        if self.private.contains(certificate) {
            check_dates(certificate, now)?;
        } else {
            let (roots, algorithms) = (&self.roots, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                algorithms,
            )?;
        }
        // The check of the chain applies a CA's name constraints only to alternative names.
        let allows_common_name = || {
            !self.private.is_empty()
                && self.roots.roots.iter().all(|root| root.name_constraints.is_none())
                && intermediates.iter().all(|authority| lacks::<NameConstraints>(authority))
        };
        let check_name = |name: &ServerName<'_>| match verify_server_name(&parsed, name) {
            Err(_) if allows_common_name() && has_only_common_name(certificate, name) => Ok(()),
            result => result,
        };
        let is_announced =
            matches!(host, ServerName::IpAddress(_)) && !self.url_hosts.contains(host);
        match check_name(host) {
            Err(_)
                if is_announced && self.url_hosts.iter().any(|name| check_name(name).is_ok()) => {}
            result => result?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Accepts every server, for `ssl_cert_reqs=none`. It skips the signatures too, because they prove
/// nothing about an unchecked key, and checking them would reject certificates of X.509 version 1.
#[derive(Debug)]
pub(super) struct NoVerifier(pub(super) WebPkiSupportedAlgorithms);

impl ServerCertVerifier for NoVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

/// Returns true if the certificate can be parsed, and doesn't say that it may sign others. Version 1
/// has no extensions for that, so there a self-signed certificate counts as a CA, as in OpenSSL.
pub(super) fn is_leaf(certificate: &[u8]) -> bool {
    let Ok(parsed) = Certificate::from_der(certificate) else { return false };
    let fields = parsed.tbs_certificate();
    match (fields.get_extension::<BasicConstraints>(), fields.get_extension::<KeyUsage>()) {
        (Ok(Some((_, constraints))), _) => !constraints.ca,
        (Ok(None), Ok(Some((_, usage)))) => !usage.key_cert_sign(),
        (Ok(None), Ok(None)) => {
            fields.version() == Version::V3 || fields.issuer() != fields.subject()
        }
        _ => false,
    }
}

/// Returns true if the certificate can be parsed, and doesn't have this extension.
fn lacks<T: AssociatedOid + DecodeOwned>(certificate: &[u8]) -> bool {
    Certificate::from_der(certificate)
        .is_ok_and(|parsed| matches!(parsed.tbs_certificate().get_extension::<T>(), Ok(None)))
}

fn check_dates(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let parsed = Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let validity = parsed.tbs_certificate().validity();
    let [not_before, not_after] = [validity.not_before, validity.not_after]
        .map(|time| UnixTime::since_unix_epoch(time.to_unix_duration()));
    if now < not_before {
        Err(CertificateError::NotValidYetContext { time: now, not_before })
    } else if now > not_after {
        Err(CertificateError::ExpiredContext { time: now, not_after })
    } else {
        Ok(())
    }
}

/// Returns true if the certificate has no alternative names, and `host` is its common name.
fn has_only_common_name(certificate: &[u8], host: &ServerName<'_>) -> bool {
    let Ok(parsed) = Certificate::from_der(certificate) else { return false };
    let name = parsed.tbs_certificate().subject().common_name().ok().flatten();
    lacks::<SubjectAltName>(certificate)
        && name.is_some_and(|name| name.value().eq_ignore_ascii_case(&host.to_str()))
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::pki_types::pem::PemObject;

    use super::*;

    // OpenSSL has made these certificates, because the test kit can't write version 1.
    const VERSION_1_ROOT: &str = "\
         MIG+MHICAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWEwHhcNMjcwMTAzMDIwNjU5WhcNMjcwMjAyMDIwNjU5WjAMMQow\
         CAYDVQQDDAFhMCowBQYDK2VwAyEAzhlK2PNrLX0T2/sYWPGZuW24UR7cVaUAmRlmur5xYNgwBQYDK2VwA0EA5/XN\
         wKGAKTFv1yjxzFLcLTFfwkoIxsP9yIUVjW4oeeLwktphEO5t5THrURWv4UuP8rlGW79v4A38x9YE7d6GAQ==";
    const VERSION_1_OF_A_HOST: &str = "\
         MIG+MHICAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWEwHhcNMjcwMTAzMDIwNjU5WhcNMjcwMjAyMDIwNjU5WjAMMQow\
         CAYDVQQDDAFiMCowBQYDK2VwAyEAantEaBj7+N+rUVnZZnXh956VIlnUiy32ddopUoioegYwBQYDK2VwA0EAN3a9\
         oXbLfzF0zw92JdCZV3PsEkRyJcTam5a2/6w6Ni1TxHo8rWZi+WWCIrx/azEZYrCOuMXJ4IUX3e5BUV3EBQ==";
    const FOR_CERTIFICATES: &str = "\
         MIHVMIGIoAMCAQICAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWMwHhcNMjcwMTAzMDIwNzI0WhcNMjcwMjAyMDIwNzI0\
         WjAMMQowCAYDVQQDDAFjMCowBQYDK2VwAyEAHAknmbM78h3BRvZK9sVIOKlGtnWKgNKBLnjSj208VMKjDzANMAsG\
         A1UdDwQEAwICBDAFBgMrZXADQQBPpKnKxh9lcCEYx1Jfsge7n30S1YB+VGYO+CvvmsQ4ZenbI+veOjNiwn4Fj891\
         /0bvqKy1GqXTr+L8yCYcVrAO";
    const FOR_SIGNATURES: &str = "\
         MIHVMIGIoAMCAQICAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWQwHhcNMjcwMTAzMDIwNzI0WhcNMjcwMjAyMDIwNzI0\
         WjAMMQowCAYDVQQDDAFkMCowBQYDK2VwAyEASQoANKkMs0DSGoHn7mYWFVu8moyT9B6QLezY960gsPKjDzANMAsG\
         A1UdDwQEAwIHgDAFBgMrZXADQQCtVNo4UfXP3K0u9OPtsTc7E2KfR3DrnWY1qBPIIE3S4f+pZVBVjfu7VfU2YjOU\
         7dWof0diQFdKHCC5nywCSTcD";

    #[test]
    fn without_basic_constraints_only_a_key_usage_or_a_root_of_version_1_makes_a_ca() {
        for (text, is_ca) in [
            (VERSION_1_ROOT, true),
            (VERSION_1_OF_A_HOST, false),
            (FOR_CERTIFICATES, true),
            (FOR_SIGNATURES, false),
        ] {
            let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----");
            let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            assert_eq!(!is_leaf(&certificate), is_ca, "{text}");
        }
    }
}

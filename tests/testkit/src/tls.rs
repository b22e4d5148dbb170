//! Certificates for tests of TLS. The tests create them, because files in the repository would
//! expire.

use std::path::PathBuf;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

/// A certificate authority. Dropping it removes the files that it has written.
pub struct CertificateAuthority {
    dir: tempfile::TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Creates an authority with this common name.
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Self::with_params(params)
    }

    /// Signs with a host's own certificate, which has no `basicConstraints`.
    pub fn of_host(host: &str) -> Self {
        Self::with_params(CertificateParams::new([host.to_owned()]).unwrap())
    }

    fn with_params(params: CertificateParams) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        std::fs::write(dir.path().join("ca.pem"), certificate.pem()).unwrap();
        std::fs::write(dir.path().join("ca-key.pem"), key.serialize_pem()).unwrap();
        CertificateAuthority { dir, issuer: Issuer::new(params, key) }
    }

    /// Returns the PEM file of the authority's own certificate.
    pub fn ca_file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Returns the PEM file of the authority's own key.
    pub fn key_file(&self) -> PathBuf {
        self.dir.path().join("ca-key.pem")
    }

    /// Issues a certificate for a host, and returns the PEM files of the certificate and its key.
    pub fn sign(&self, file_stem: &str, host: &str, expiry_year: i32) -> (PathBuf, PathBuf) {
        self.issue(file_stem, params(host, Some(host), expiry_year), false)
    }

    /// Issues a certificate with this common name, and with another alternative name or none.
    pub fn sign_common_name(&self, name: &str, alternative: Option<&str>) -> (PathBuf, PathBuf) {
        self.issue("common-name", params(name, alternative, 2100), false)
    }

    /// Writes a certificate as `openssl req -x509` makes it: an authority that has signed itself.
    pub fn self_signed(&self, file_stem: &str, host: &str, expiry_year: i32) -> (PathBuf, PathBuf) {
        let mut params = params(host, Some(host), expiry_year);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        self.issue(file_stem, params, true)
    }

    fn issue(
        &self,
        file_stem: &str,
        params: CertificateParams,
        signs_itself: bool,
    ) -> (PathBuf, PathBuf) {
        let key = KeyPair::generate().unwrap();
        let certificate = match signs_itself {
            true => params.self_signed(&key).unwrap(),
            false => params.signed_by(&key, &self.issuer).unwrap(),
        };
        let path = |suffix: &str| self.dir.path().join(format!("{file_stem}{suffix}.pem"));
        std::fs::write(path(""), certificate.pem()).unwrap();
        std::fs::write(path("-key"), key.serialize_pem()).unwrap();
        (path(""), path("-key"))
    }
}

fn params(common_name: &str, alternative: Option<&str>, expiry_year: i32) -> CertificateParams {
    let mut params =
        CertificateParams::new(Vec::from_iter(alternative.map(str::to_owned))).unwrap();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
    // Without any extension, the certificate would be one of version 1.
    params.is_ca = IsCa::ExplicitNoCa;
    // Python's `ssl` rejects a certificate without this extension, and an authority without key usages.
    params.use_authority_key_identifier_extension = true;
    params
}

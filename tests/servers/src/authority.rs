//! A throwaway certificate authority, for tests that use TLS.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType, date_time_ymd};

/// A self-signed authority with a new key. Only the test that created it trusts it.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

/// The PEM files of a certificate and its private key.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The certificate.
    pub certificate: PathBuf,
    /// Its key, which only its owner may read.
    pub key: PathBuf,
}

impl Authority {
    /// Creates an authority with this common name. Each call generates a new key, even for the same name.
    pub fn new(name: &str) -> Self {
        let mut params = params(name, &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();
        Self { issuer: Issuer::new(params, key), certificate }
    }

    /// Returns the authority's certificate as PEM.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Writes the authority's certificate to this file, replacing any existing one.
    pub fn write(&self, file: &Path) {
        fs::write(file, &self.certificate).unwrap();
    }

    /// Signs a certificate that is valid through 2049, and writes or replaces `<name>.pem` and `<name>.key`. `name` is
    /// the common name. The alternative names may be URIs, IP addresses or DNS names.
    pub fn issue(&self, directory: &Path, name: &str, alternative_names: &[&str]) -> Identity {
        self.sign(directory, name, &params(name, alternative_names))
    }

    /// Signs a client certificate without a common name, as etcd's JSON gateway requires with authentication enabled.
    pub fn issue_without_common_name(&self, directory: &Path, name: &str) -> Identity {
        let mut params = params(name, &[]);
        params.distinguished_name.remove(DnType::CommonName);
        params.distinguished_name.push(DnType::OrganizationName, name);
        self.sign(directory, name, &params)
    }

    fn sign(&self, directory: &Path, name: &str, params: &CertificateParams) -> Identity {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem();
        let files =
            Identity { certificate: directory.join(format!("{name}.pem")), key: directory.join(format!("{name}.key")) };
        fs::write(&files.certificate, certificate).unwrap();
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&files.key).unwrap();
        file.write_all(key.serialize_pem().as_bytes()).unwrap();
        files
    }
}

fn params(name: &str, alternative_names: &[&str]) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2050, 1, 1);
    params.subject_alt_names = alternative_names
        .iter()
        .map(|name| match name.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) if name.contains("://") => SanType::URI((*name).try_into().unwrap()),
            Err(_) => SanType::DnsName((*name).try_into().unwrap()),
        })
        .collect();
    params
}

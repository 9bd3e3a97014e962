//! TLS for outgoing connections: to etcd, to other coordinators and to the span collector.

use std::path::{Path, PathBuf};

use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier,
    client::WantsClientCert,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use rustls_platform_verifier::BuilderVerifierExt;
use thiserror::Error;

/// PEM files; used for `https` only.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// Trusted CA certificates; `None` uses the system's.
    pub ca: Option<PathBuf>,
    /// The client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// A certificate or key file is unusable.
#[derive(Debug, Error)]
#[error("{}: {problem}", path.display())]
pub struct TlsError {
    path: PathBuf,
    problem: String,
}

/// What a client needs for TLS. Where TLS is not spoken, a host that trusts nobody is as good as any.
///
/// # Errors
/// See [`TlsError`].
pub(crate) fn client_config(files: &TlsFiles, speaks_tls: bool) -> Result<ClientConfig, TlsError> {
    let refuse = |path: &Path, problem: String| TlsError { path: path.to_owned(), problem };
    let provider = crate::tls::crypto_provider();
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|e| refuse(Path::new("TLS"), e.to_string()))?;
    let builder = match &files.ca {
        Some(path) => signed_by(builder, certificates(path)?).map_err(|e| refuse(path, e))?,
        None if speaks_tls => {
            let trusted = builder.with_platform_verifier();
            trusted.map_err(|e| refuse(Path::new("system CA certificates"), e.to_string()))?
        }
        None => builder.with_root_certificates(RootCertStore::empty()),
    };
    let Some((certificate, key)) = &files.identity else { return Ok(builder.with_no_client_auth()) };
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|e| refuse(key, e.to_string()))?;
    let identity = builder.with_client_auth_cert(certificates(certificate)?, secret);
    identity.map_err(|e| refuse(certificate, e.to_string()))
}

fn signed_by(
    builder: ConfigBuilder<ClientConfig, WantsVerifier>,
    trusted: Vec<CertificateDer<'static>>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in trusted {
        roots.add(certificate).map_err(|e| e.to_string())?;
    }
    Ok(builder.with_root_certificates(roots))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let refuse = |problem: String| TlsError { path: path.to_owned(), problem };
    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    let certificates: Vec<_> = read.map_err(|e| refuse(e.to_string()))?;
    if certificates.is_empty() {
        Err(refuse("the file contains no PEM certificate".to_owned()))
    } else {
        Ok(certificates)
    }
}

//! TLS for outgoing connections: to etcd, to other coordinators and to the OpenTelemetry collector.

use std::path::{Path, PathBuf};

use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier,
    client::WantsClientCert,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use rustls_platform_verifier::BuilderVerifierExt;
use thiserror::Error;

/// The PEM files of a TLS client. They are used only for `https` URLs.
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

/// Builds the rustls configuration of a client.
///
/// `uses_https` is `false` if all of the client's URLs are plain HTTP. The system's CA certificates are then not
/// loaded, so a host without any still works.
pub(crate) fn client_config(files: &TlsFiles, uses_https: bool) -> Result<ClientConfig, TlsError> {
    let file_error = |path: &Path, problem: String| TlsError { path: path.to_owned(), problem };
    let provider = crate::tls::crypto_provider();
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|e| file_error(Path::new("TLS"), e.to_string()))?;
    let builder = match &files.ca {
        Some(path) => with_trusted_cas(builder, read_certificates(path)?).map_err(|e| file_error(path, e))?,
        None if uses_https => builder
            .with_platform_verifier()
            .map_err(|e| file_error(Path::new("system CA certificates"), e.to_string()))?,
        None => builder.with_root_certificates(RootCertStore::empty()),
    };
    let Some((certificate, key)) = &files.identity else { return Ok(builder.with_no_client_auth()) };
    let private_key = PrivateKeyDer::from_pem_file(key).map_err(|e| file_error(key, e.to_string()))?;
    let config = builder.with_client_auth_cert(read_certificates(certificate)?, private_key);
    config.map_err(|e| file_error(certificate, e.to_string()))
}

fn with_trusted_cas(
    builder: ConfigBuilder<ClientConfig, WantsVerifier>,
    trusted: Vec<CertificateDer<'static>>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in trusted {
        roots.add(certificate).map_err(|e| e.to_string())?;
    }
    Ok(builder.with_root_certificates(roots))
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let file_error = |problem: String| TlsError { path: path.to_owned(), problem };
    let parsed = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    let certificates: Vec<_> = parsed.map_err(|e| file_error(e.to_string()))?;
    if certificates.is_empty() {
        Err(file_error("the file contains no PEM certificate".to_owned()))
    } else {
        Ok(certificates)
    }
}

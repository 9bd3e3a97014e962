//! TLS from libpq's parameters. The server's certificate is verified in every mode.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use rustls_platform_verifier::BuilderVerifierExt as _;

/// The TLS parameters of a connection string.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// Replaces the system's authorities.
    pub(crate) roots: Option<PathBuf>,
    /// Applies only with `roots`: a public authority signs for anyone.
    pub(crate) skips_host_name: bool,
    /// A client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(crate) requires_tls13: bool,
}

impl TlsFiles {
    /// Reads the files. Each connection does so, to pick up rotated certificates.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The message names it.
    pub fn load(&self) -> Result<ClientConfig, String> {
        #[allow(deprecated, reason = "enabling aws-lc-rs beside ring would make `ClientConfig::builder()` panic")]
        let provider = Arc::new(ring::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let newest = [&rustls::version::TLS13];
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(if self.requires_tls13 { &newest } else { rustls::DEFAULT_VERSIONS })
            .map_err(|error| error.to_string())?;
        let builder = match &self.roots {
            Some(path) => {
                let listed = certificates("sslrootcert", path)?;
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(listed.iter().cloned());
                let verifier = RootFile { listed, roots, algorithms, skips_host_name: self.skips_host_name };
                builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
            }
            // Having no authorities matters only if the server offers TLS.
            None => builder.clone().with_platform_verifier().unwrap_or_else(|error| {
                tracing::debug!(%error, "no certificate authorities on this host");
                builder.with_root_certificates(RootCertStore::empty())
            }),
        };
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((certificate, path)) => {
                let key = PrivateKeyDer::from_pem_file(path).map_err(|error| {
                    format!("cannot read sslkey {path:?}: {error}; it must be an unencrypted PEM key")
                })?;
                builder
                    .with_client_auth_cert(certificates("sslcert", certificate)?, key)
                    .map_err(|error| format!("cannot use sslcert {certificate:?} with sslkey {path:?}: {error}"))?
            }
        };
        // `sslnegotiation=direct` requires it.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(config)
    }
}

fn certificates(parameter: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(found) if found.is_empty() => Err(format!("{parameter} {path:?} contains no certificate; use a PEM file")),
        found => {
            found.map_err(|error| format!("cannot read {parameter} {path:?}: {error}; check the path and permissions"))
        }
    }
}

#[derive(Debug)]
struct RootFile {
    listed: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
    skips_host_name: bool,
}

impl ServerCertVerifier for RootFile {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all) {
            // `openssl req -x509` marks a self-signed certificate as an authority, which rustls rejects for a server
            // after checking its dates. The user has listed this very certificate.
            Err(Error::InvalidCertificate(CertificateError::Other(_))) if self.listed.contains(certificate) => {}
            verified => verified?,
        }
        if !self.skips_host_name {
            verify_server_name(&parsed, host)?;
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

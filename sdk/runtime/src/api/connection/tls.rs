//! TLS for the SDK's connections, using rustls with the ring provider.
//!
//! `transport.rs` rereads the PEM files, and reconnects when they have changed.

use std::{
    fs, io,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, SignatureScheme,
    WantsVerifier,
    client::{
        WantsClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
};
use rustls_platform_verifier::Verifier;

use crate::error::Cause;

/// Returns the ring provider.
///
/// rustls 0.23.48 deprecates it for lacking post-quantum key exchange. The replacement, aws-lc-rs, is not a drop-in:
/// with both features enabled, `ClientConfig::builder()` panics in programs that rely on ring being the only one.
#[allow(deprecated, reason = "rustls offers no other constructor for ring")]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Makes ring the process's default provider for rustls, unless it has one. The SDK itself needs none.
///
/// The SDK enables rustls' feature `ring` and reqwest's feature `rustls-no-provider`. Call this at the start of `main`
/// if another crate's `ClientConfig::builder()` or `reqwest::Client::new()` then panics for lack of a provider.
pub fn install_tls_provider() {
    // An error means that the program has chosen another provider.
    let _ = crypto_provider().install_default();
}

/// TLS settings for coordinator connections. The default trusts the system's certificate authorities. All files are PEM
/// and are reloaded while the job runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    only: Option<PathBuf>,
    added: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Trusts the authorities in this file instead of the system's.
    #[must_use]
    pub fn only_ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.only = Some(file.into());
        self
    }

    /// Also trusts the authorities in this file.
    #[must_use]
    pub fn add_ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.added = Some(file.into());
        self
    }

    /// Sets the client certificate chain and private key for mutual TLS.
    #[must_use]
    pub fn identity(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some((certificate.into(), key.into()));
        self
    }

    pub(crate) fn read_files(&self) -> io::Result<PemFiles> {
        let read =
            |file: &PathBuf| fs::read(file).map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", file.display())));
        Ok(PemFiles {
            only: self.only.as_ref().map(read).transpose()?,
            added: self.added.as_ref().map(read).transpose()?,
            identity: match &self.identity {
                Some((certificate, key)) => Some((read(certificate)?, read(key)?)),
                None => None,
            },
        })
    }
}

/// The contents of the files of a [`Tls`], field by field. It does not implement `Debug`, since it holds a private key.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct PemFiles {
    only: Option<Vec<u8>>,
    added: Option<Vec<u8>>,
    identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl PemFiles {
    pub(crate) fn client_config(&self) -> Result<ClientConfig, Cause> {
        let provider = Arc::new(crypto_provider());
        let builder = ClientConfig::builder_with_provider(provider.clone());
        let builder = builder.with_safe_default_protocol_versions().map_err(Cause::new)?;
        let builder = self.with_trusted_roots(builder, provider)?;
        let Some((certificate, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|e| Cause::new(format!("invalid client key: {e}")))?;
        builder
            .with_client_auth_cert(parse_certificates("identity", certificate)?, key)
            .map_err(|e| Cause::new(format!("invalid client certificate or key: {e}")))
    }

    fn with_trusted_roots(
        &self,
        builder: ConfigBuilder<ClientConfig, WantsVerifier>,
        provider: Arc<CryptoProvider>,
    ) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Cause> {
        let added = match &self.added {
            Some(pem) => parse_certificates("add_ca", pem)?,
            None => Vec::new(),
        };
        if let Some(pem) = &self.only {
            let trusted = parse_certificates("only_ca", pem)?.into_iter().chain(added);
            return Ok(builder.with_root_certificates(root_store(trusted)?));
        }
        // The verifier is built only at the first handshake, so validate the added certificates now.
        root_store(added.iter().cloned())?;
        let verifier = LazySystemVerifier { added, provider, verifier: OnceLock::new() };
        Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)))
    }
}

/// Verifies a server against the system's certificate authorities and the added ones.
///
/// The system's certificates are loaded at the first handshake. They take half a megabyte, and most coordinators are
/// local and reached without TLS.
#[derive(Debug)]
struct LazySystemVerifier {
    added: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
    /// Holds `None` if no authority could be loaded. Every server is then rejected.
    verifier: OnceLock<Option<Verifier>>,
}

impl LazySystemVerifier {
    fn verifier(&self) -> Result<&Verifier, rustls::Error> {
        let load = || {
            let verifier = Verifier::new_with_extra_roots(self.added.clone(), self.provider.clone());
            verifier.inspect_err(|error| tracing::warn!(%error, "no certificate authorities on this host")).ok()
        };
        self.verifier.get_or_init(load).as_ref().ok_or_else(|| CertificateError::UnknownIssuer.into())
    }
}

impl ServerCertVerifier for LazySystemVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verifier()?.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier()?.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier()?.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Parses a PEM file with at least one certificate. `setting` names the method of [`Tls`] in errors.
fn parse_certificates(setting: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Cause> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let parsed = parsed.map_err(|e| Cause::new(format!("{setting}: {e}")))?;
    if parsed.is_empty() {
        Err(Cause::new(format!("{setting}: the file contains no PEM certificate")))
    } else {
        Ok(parsed)
    }
}

fn root_store(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Result<RootCertStore, Cause> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate).map_err(Cause::new)?;
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_certificates_are_loaded_at_the_first_handshake() {
        let provider = Arc::new(crypto_provider());
        let trusted = LazySystemVerifier { added: Vec::new(), provider, verifier: OnceLock::new() };
        assert!(!trusted.supported_verify_schemes().is_empty());
        assert!(trusted.verifier.get().is_none(), "nothing is loaded before a handshake");
        let name = ServerName::try_from("localhost").unwrap();
        // An empty DER sequence. It is no valid certificate, but verifying it loads the authorities.
        let certificate = CertificateDer::from(vec![0x30, 0]);
        assert!(trusted.verify_server_cert(&certificate, &[], &name, &[], UnixTime::now()).is_err());
        assert!(trusted.verifier.get().is_some());
    }
}

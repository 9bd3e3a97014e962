//! TLS as the SDK speaks it: rustls over ring, trusting whom the system trusts unless it is told otherwise.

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

/// rustls 0.23.48 deprecates its ring provider for lacking post-quantum key exchange. The replacement, aws-lc-rs, is not a
/// drop-in: with both features enabled, `ClientConfig::builder()` panics in programs that rely on ring being the only one.
#[allow(deprecated, reason = "rustls offers no other constructor for ring")]
pub(crate) fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Makes ring the process's default provider for rustls, unless it has one. The SDK itself needs none.
///
/// The SDK enables rustls' feature `ring` and reqwest's feature `rustls-no-provider`. Call this at the start of `main` if another
/// crate's `ClientConfig::builder()` or `reqwest::Client::new()` then panics for lack of a provider.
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

    /// What the files say now.
    ///
    /// # Errors
    /// One cannot be read; it is named.
    pub(crate) fn read_files(&self) -> io::Result<PemFiles> {
        let read =
            |file: &PathBuf| fs::read(file).map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", file.display())));
        let identity = self.identity.as_ref();
        Ok(PemFiles {
            only: self.only.as_ref().map(read).transpose()?,
            added: self.added.as_ref().map(read).transpose()?,
            identity: identity
                .map(|(certificate, key)| Ok::<_, io::Error>((read(certificate)?, read(key)?)))
                .transpose()?,
        })
    }
}

/// What the files of [`Tls`] say. There is no way to show it.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct PemFiles {
    only: Option<Vec<u8>>,
    added: Option<Vec<u8>>,
    identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl PemFiles {
    /// The configuration that follows.
    ///
    /// # Errors
    /// What a file says cannot be used.
    pub(crate) fn client_config(&self) -> Result<ClientConfig, Cause> {
        let provider = Arc::new(crypto_provider());
        let builder = ClientConfig::builder_with_provider(provider.clone());
        let builder = builder.with_safe_default_protocol_versions().map_err(Cause::new)?;
        let builder = self.trusting(builder, provider)?;
        let Some((certificate, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|e| Cause::new(format!("invalid client key: {e}")))?;
        builder
            .with_client_auth_cert(certificates("identity", certificate)?, key)
            .map_err(|e| Cause::new(format!("invalid client certificate or key: {e}")))
    }

    fn trusting(
        &self,
        builder: ConfigBuilder<ClientConfig, WantsVerifier>,
        provider: Arc<CryptoProvider>,
    ) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Cause> {
        let added = self.added.as_deref().map(|pem| certificates("add_ca", pem)).transpose()?.unwrap_or_default();
        if let Some(only) = &self.only {
            return Ok(builder.with_root_certificates(roots(certificates("only_ca", only)?.into_iter().chain(added))?));
        }
        // What cannot be used is told now.
        roots(added.iter().cloned())?;
        let verifier = TrustedBySystem { added, provider, verifier: OnceLock::new() };
        Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)))
    }
}

/// Whom the system trusts, and who was added. Read when TLS is first spoken: most coordinators are near and asked without, and it
/// is half a megabyte.
#[derive(Debug)]
struct TrustedBySystem {
    added: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
    /// `None`: nobody is trusted.
    verifier: OnceLock<Option<Verifier>>,
}

impl TrustedBySystem {
    fn verifier(&self) -> Result<&Verifier, rustls::Error> {
        let read = || {
            let verifier = Verifier::new_with_extra_roots(self.added.clone(), self.provider.clone());
            verifier.inspect_err(|error| tracing::warn!(%error, "no certificate authorities on this host")).ok()
        };
        self.verifier.get_or_init(read).as_ref().ok_or_else(|| CertificateError::UnknownIssuer.into())
    }
}

impl ServerCertVerifier for TrustedBySystem {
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

/// The certificates of a file. An error names by which method of [`Tls`] it was given.
fn certificates(given: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Cause> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|e| Cause::new(format!("{given}: {e}")))?;
    if found.is_empty() { Err(Cause::new(format!("{given}: the file contains no PEM certificate"))) } else { Ok(found) }
}

fn roots(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Result<RootCertStore, Cause> {
    let mut roots = RootCertStore::empty();
    certificates.into_iter().try_for_each(|certificate| roots.add(certificate)).map_err(Cause::new)?;
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whom_the_system_trusts_is_read_when_tls_is_first_spoken() {
        let provider = Arc::new(crypto_provider());
        let trusted = TrustedBySystem { added: Vec::new(), provider, verifier: OnceLock::new() };
        assert!(!trusted.supported_verify_schemes().is_empty());
        assert!(trusted.verifier.get().is_none(), "a call without TLS needs nobody's trust");
        let (name, certificate) = (ServerName::try_from("localhost").unwrap(), CertificateDer::from(vec![0x30, 0]));
        assert!(trusted.verify_server_cert(&certificate, &[], &name, &[], UnixTime::now()).is_err());
        assert!(trusted.verifier.get().is_some());
    }
}

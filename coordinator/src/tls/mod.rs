//! TLS, with rustls and ring. This file has the server side.
//!
//! Certificate files are reloaded while the coordinator runs. A connection that was made with the previous files closes
//! once its current request has a response.
//!
//! - `certificate.rs`: the names and the expiry of a certificate.
//! - `client.rs`: TLS for outgoing connections.
//! - `failure.rs`: recognizing misconfigurations in the errors of those connections.

mod certificate;
mod client;
mod failure;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

pub(crate) use certificate::CertificateNames;
pub(crate) use client::client_config;
pub use client::{TlsError, TlsFiles};
pub(crate) use failure::{TlsFailure, error_chain};
use ring::digest::{Context, SHA256};
use rustls::{
    RootCertStore, ServerConfig, SupportedProtocolVersion,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::WebPkiClientVerifier,
    version::{TLS12, TLS13},
};
use tokio::{net::TcpStream, sync::watch};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use crate::{
    config::{ClientAuth, Config, ConfigError, TlsVersion},
    secure_file,
    secure_file::{Reloaded, SETTLE_TIME, Sensitivity},
};

/// How long a caller may take to say hello.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// rustls 0.23.48 deprecates its ring provider. Enabling aws-lc-rs beside it would make `ClientConfig::builder()` panic in
/// programs that embed the coordinator and rely on ring being the only provider.
#[allow(deprecated, reason = "rustls offers no other constructor for ring")]
pub(crate) fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// What the configuration says about TLS.
#[derive(Debug)]
struct Files {
    certificate: PathBuf,
    key: PathBuf,
    client_ca: Option<PathBuf>,
    client_auth: ClientAuth,
    oldest: TlsVersion,
}

/// What the files say.
#[derive(Debug)]
struct Loaded {
    /// The hash of all of them.
    text: Vec<u8>,
    config: Arc<ServerConfig>,
    /// The names of our certificate.
    names: CertificateNames,
    /// When it ends, in seconds since the Unix epoch.
    expires: Option<u64>,
}

/// How connections are secured. What is in force is always whole.
#[derive(Debug)]
pub(crate) struct ServerTls {
    files: Files,
    loaded: watch::Sender<Arc<Loaded>>,
}

/// A connection that is secured.
pub(crate) struct TlsConnection {
    pub(crate) stream: TlsStream<TcpStream>,
    /// What its caller has shown.
    pub(crate) certificate_names: CertificateNames,
    /// By which it learns that the files say something else now.
    pub(crate) reload_watch: ReloadWatch,
}

/// Tells a connection when it should be made anew.
#[derive(Debug)]
pub(crate) struct ReloadWatch(watch::Receiver<Arc<Loaded>>);

impl ReloadWatch {
    /// Whether the files say something else than when this was last asked.
    pub(crate) fn take_changed(&mut self) -> bool {
        let has_changed = self.0.has_changed().unwrap_or_default();
        self.0.mark_unchanged();
        has_changed
    }

    /// Waits until the connection should end: the files say something else than when it was made.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            // Nothing will change any more.
            std::future::pending::<()>().await;
        }
    }
}

impl ServerTls {
    /// What the configuration names; `None` if it names no certificate.
    ///
    /// # Errors
    /// What is wrong with which file; the operator must mend it.
    pub(crate) fn load(config: &Config) -> Result<Option<Self>, ConfigError> {
        let (Some(certificate), Some(key)) = (config.tls_certificate.clone(), config.tls_key.clone()) else {
            return Ok(None);
        };
        let (client_ca, client_auth, oldest) =
            (config.tls_client_ca.clone(), config.tls_client_auth, config.tls_min_version);
        let files = Files { certificate, key, client_ca, client_auth, oldest };
        let loaded = files.load(None).map_err(|(key, problem)| ConfigError::unusable_value(key, problem))?;
        Ok(loaded.map(|loaded| Self { files, loaded: watch::Sender::new(Arc::new(loaded)) }))
    }

    /// Looks whether the files say something new, and puts that in force.
    ///
    /// # Errors
    /// What is wrong with which file, also while only one of two that belong together was exchanged; what was in force
    /// still is.
    pub(crate) fn reload(&self) -> Result<Reloaded, String> {
        let look = |known: &[u8]| self.files.load(Some(known)).map_err(|(key, problem)| format!("{key}: {problem}"));
        let in_force = self.loaded.borrow().clone();
        if matches!(look(&in_force.text), Ok(None)) {
            return Ok(Reloaded::Unchanged);
        }
        std::thread::sleep(SETTLE_TIME);
        let Some(loaded) = look(&in_force.text)? else { return Ok(Reloaded::Unchanged) };
        self.loaded.send_replace(Arc::new(loaded));
        tracing::info!("reloaded TLS certificates");
        Ok(Reloaded::Changed)
    }

    /// Speaks TLS with a caller.
    ///
    /// # Errors
    /// It does not speak it, took too long, or showed no certificate that is trusted.
    pub(crate) async fn accept(&self, tcp: TcpStream) -> std::io::Result<TlsConnection> {
        let mut renewal = self.loaded.subscribe();
        let config = renewal.borrow_and_update().config.clone();
        let stream = tokio::time::timeout(HANDSHAKE, TlsAcceptor::from(config).accept(tcp)).await??;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let presented = shown.map(CertificateNames::from_certificate).unwrap_or_default();
        Ok(TlsConnection { stream, certificate_names: presented, reload_watch: ReloadWatch(renewal) })
    }

    /// By which somebody learns that the files say something else.
    pub(crate) fn watch_reloads(&self) -> ReloadWatch {
        ReloadWatch(self.loaded.subscribe())
    }

    /// Whether our certificate has this DNS name.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        self.loaded.borrow().names.matches_dns_name(name)
    }

    /// When our certificate ends, in seconds since the Unix epoch.
    pub(crate) fn certificate_expiry(&self) -> Option<u64> {
        self.loaded.borrow().expires
    }
}

/// A problem with what a key names.
type Problem = (&'static str, String);

impl Files {
    /// Reads the files; `None` if they say what is known.
    fn load(&self, known: Option<&[u8]>) -> Result<Option<Loaded>, Problem> {
        let chain = read("tls_certificate", &self.certificate, Sensitivity::Public)?;
        let key = read("tls_key", &self.key, Sensitivity::Secret)?;
        let client_ca = self.client_ca.as_ref();
        let client_ca = client_ca.map(|path| read("tls_client_ca", path, Sensitivity::Public)).transpose()?;
        let mut text = Context::new(&SHA256);
        for file in [&chain, &key, client_ca.as_ref().unwrap_or(&Vec::new())] {
            text.update(&file.len().to_be_bytes());
            text.update(file);
        }
        let text = text.finish().as_ref().to_vec();
        if known == Some(&*text) {
            return Ok(None);
        }
        let chain = certificates("tls_certificate", &self.certificate, &chain)?;
        let (names, expires) = chain
            .first()
            .map(|own| (CertificateNames::from_certificate(own), certificate::expiry(own)))
            .unwrap_or_default();
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|e| in_file("tls_key", &self.key, &e))?;
        let roots = client_ca.zip(self.client_ca.as_ref()).map(|(ca, path)| roots(path, &ca)).transpose()?;
        let config = Arc::new(self.configure(chain, key, roots)?);
        Ok(Some(Loaded { text, config, names, expires }))
    }

    fn configure(
        &self,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        roots: Option<RootCertStore>,
    ) -> Result<ServerConfig, Problem> {
        let provider = crypto_provider();
        let versions: &[&SupportedProtocolVersion] = match self.oldest {
            TlsVersion::V1_2 => &[&TLS13, &TLS12],
            TlsVersion::V1_3 => &[&TLS13],
        };
        let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions);
        let builder = builder.map_err(|e| ("tls_min_version", e.to_string()))?;
        let builder = match (roots, self.client_auth) {
            (None, _) | (_, ClientAuth::Off) => builder.with_no_client_auth(),
            (Some(roots), client_auth) => {
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                let verifier = match client_auth {
                    ClientAuth::Required => verifier,
                    ClientAuth::Optional | ClientAuth::Off => verifier.allow_unauthenticated(),
                };
                builder.with_client_cert_verifier(verifier.build().map_err(|e| ("tls_client_ca", e.to_string()))?)
            }
        };
        let mut config = builder.with_single_cert(chain, key).map_err(|e| in_file("tls_key", &self.key, &e))?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

fn in_file(key: &'static str, path: &Path, problem: &dyn std::fmt::Display) -> Problem {
    (key, format!("{}: {problem}", path.display()))
}

fn read(key: &'static str, path: &Path, privacy: Sensitivity) -> Result<Vec<u8>, Problem> {
    secure_file::read(path, privacy).map_err(|e| in_file(key, path, &e))
}

fn certificates(key: &'static str, path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|e| in_file(key, path, &e))?;
    if found.is_empty() { Err(in_file(key, path, &"the file contains no PEM certificate")) } else { Ok(found) }
}

fn roots(path: &Path, pem: &[u8]) -> Result<RootCertStore, Problem> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates("tls_client_ca", path, pem)? {
        roots.add(certificate).map_err(|e| in_file("tls_client_ca", path, &e))?;
    }
    Ok(roots)
}

#[cfg(test)]
mod tests;

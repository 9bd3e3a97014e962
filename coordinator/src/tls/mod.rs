//! TLS, with rustls and ring. This file has the server side.
//!
//! Certificate files are reloaded while the coordinator runs. A connection that was made with the previous files closes
//! once its current request has a response.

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

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns rustls's ring provider.
///
/// rustls 0.23.48 deprecates it. But enabling aws-lc-rs beside it would make `ClientConfig::builder()` panic in
/// programs that embed the coordinator and rely on ring being the only provider.
#[allow(deprecated, reason = "rustls offers no other constructor for ring")]
pub(crate) fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

#[derive(Debug)]
struct TlsSettings {
    certificate: PathBuf,
    key: PathBuf,
    client_ca: Option<PathBuf>,
    client_auth: ClientAuth,
    min_version: TlsVersion,
}

/// One validated version of the TLS files.
#[derive(Debug)]
struct LoadedTls {
    /// The hash of all the files, to detect changes.
    content_hash: Vec<u8>,
    config: Arc<ServerConfig>,
    /// The names in the server's certificate.
    names: CertificateNames,
    /// The certificate's expiry, in seconds since the Unix epoch.
    expires: Option<u64>,
}

/// The listener's TLS configuration. A reload replaces the certificate, the key and the client CAs together.
#[derive(Debug)]
pub(crate) struct ServerTls {
    settings: TlsSettings,
    loaded: watch::Sender<Arc<LoadedTls>>,
}

pub(crate) struct TlsConnection {
    pub(crate) stream: TlsStream<TcpStream>,
    /// The names in the client's certificate; empty if it presented none.
    pub(crate) certificate_names: CertificateNames,
    /// Signals when the files that this handshake used have been replaced.
    pub(crate) reload_watch: ReloadWatch,
}

/// Notifies a connection or an HTTP client that the TLS files were reloaded.
#[derive(Debug)]
pub(crate) struct ReloadWatch(watch::Receiver<Arc<LoadedTls>>);

impl ReloadWatch {
    /// Returns whether the files were reloaded since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        let has_changed = self.0.has_changed().unwrap_or_default();
        self.0.mark_unchanged();
        has_changed
    }

    /// Waits for the next reload that changes the files.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            // The `ServerTls` was dropped, so no reload will follow.
            std::future::pending::<()>().await;
        }
    }
}

impl ServerTls {
    /// Loads the configured files. Returns `None` if TLS is not configured. An error names the configuration key.
    pub(crate) fn load(config: &Config) -> Result<Option<Self>, ConfigError> {
        let (Some(certificate), Some(key)) = (config.tls_certificate.clone(), config.tls_key.clone()) else {
            return Ok(None);
        };
        let settings = TlsSettings {
            certificate,
            key,
            client_ca: config.tls_client_ca.clone(),
            client_auth: config.tls_client_auth,
            min_version: config.tls_min_version,
        };
        let loaded =
            settings.load(None).map_err(|(config_key, problem)| ConfigError::unusable_value(config_key, problem))?;
        Ok(loaded.map(|loaded| Self { settings, loaded: watch::Sender::new(Arc::new(loaded)) }))
    }

    /// Rereads the files, and applies them if they have changed, in which case it blocks for [`SETTLE_TIME`]. After an
    /// error, as when only one of the certificate and its key has been replaced, the previous version stays in effect.
    pub(crate) fn reload(&self) -> Result<Reloaded, String> {
        let current = self.loaded.borrow().clone();
        let load_if_changed = || {
            self.settings
                .load(Some(&current.content_hash))
                .map_err(|(config_key, problem)| format!("{config_key}: {problem}"))
        };
        if matches!(load_if_changed(), Ok(None)) {
            return Ok(Reloaded::Unchanged);
        }
        // The files may be half written. Wait, and use only the second read.
        std::thread::sleep(SETTLE_TIME);
        let Some(loaded) = load_if_changed()? else { return Ok(Reloaded::Unchanged) };
        self.loaded.send_replace(Arc::new(loaded));
        tracing::info!("reloaded TLS certificates");
        Ok(Reloaded::Changed)
    }

    /// Performs the server side of the handshake, within `HANDSHAKE_TIMEOUT`.
    pub(crate) async fn accept(&self, tcp: TcpStream) -> std::io::Result<TlsConnection> {
        let mut reloads = self.loaded.subscribe();
        let config = reloads.borrow_and_update().config.clone();
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(config).accept(tcp)).await??;
        let (_, session) = stream.get_ref();
        let client_certificate = session.peer_certificates().and_then(<[_]>::first);
        let certificate_names = client_certificate.map(CertificateNames::from_certificate).unwrap_or_default();
        Ok(TlsConnection { stream, certificate_names, reload_watch: ReloadWatch(reloads) })
    }

    pub(crate) fn watch_reloads(&self) -> ReloadWatch {
        ReloadWatch(self.loaded.subscribe())
    }

    /// Returns whether the server's certificate covers this DNS name.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        self.loaded.borrow().names.matches_dns_name(name)
    }

    /// Returns the expiry of the server's certificate, in seconds since the Unix epoch.
    pub(crate) fn certificate_expiry(&self) -> Option<u64> {
        self.loaded.borrow().expires
    }
}

/// A configuration key, and a message that describes the problem with its value.
type SettingError = (&'static str, String);

impl TlsSettings {
    /// Reads and validates the files. Returns `None` if their content still has `previous_hash`.
    fn load(&self, previous_hash: Option<&[u8]>) -> Result<Option<LoadedTls>, SettingError> {
        let chain = read_file("tls_certificate", &self.certificate, Sensitivity::Public)?;
        let key = read_file("tls_key", &self.key, Sensitivity::Secret)?;
        let client_ca = self.client_ca.as_ref();
        let client_ca = client_ca.map(|path| read_file("tls_client_ca", path, Sensitivity::Public)).transpose()?;
        let mut hasher = Context::new(&SHA256);
        for content in [&chain, &key, client_ca.as_ref().unwrap_or(&Vec::new())] {
            // The length keeps the boundaries between the files unambiguous.
            hasher.update(&content.len().to_be_bytes());
            hasher.update(content);
        }
        let content_hash = hasher.finish().as_ref().to_vec();
        if previous_hash == Some(&*content_hash) {
            return Ok(None);
        }
        let chain = parse_certificates("tls_certificate", &self.certificate, &chain)?;
        let leaf = chain.first();
        let names = leaf.map(CertificateNames::from_certificate).unwrap_or_default();
        let expires = leaf.and_then(certificate::expiry);
        if expires.is_none() {
            tracing::warn!("cannot read the expiry time of tls_certificate, so its metric is missing or outdated");
        }
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|e| file_error("tls_key", &self.key, &e))?;
        let roots =
            client_ca.zip(self.client_ca.as_ref()).map(|(pem, path)| parse_client_cas(path, &pem)).transpose()?;
        let config = Arc::new(self.server_config(chain, key, roots)?);
        Ok(Some(LoadedTls { content_hash, config, names, expires }))
    }

    fn server_config(
        &self,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        roots: Option<RootCertStore>,
    ) -> Result<ServerConfig, SettingError> {
        let provider = crypto_provider();
        let versions: &[&SupportedProtocolVersion] = match self.min_version {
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
        let mut config = builder.with_single_cert(chain, key).map_err(|e| file_error("tls_key", &self.key, &e))?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

fn file_error(config_key: &'static str, path: &Path, problem: &dyn std::fmt::Display) -> SettingError {
    (config_key, format!("{}: {problem}", path.display()))
}

fn read_file(config_key: &'static str, path: &Path, sensitivity: Sensitivity) -> Result<Vec<u8>, SettingError> {
    secure_file::read(path, sensitivity).map_err(|e| file_error(config_key, path, &e))
}

fn parse_certificates(
    config_key: &'static str,
    path: &Path,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, SettingError> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let certificates = certificates.map_err(|e| file_error(config_key, path, &e))?;
    if certificates.is_empty() {
        Err(file_error(config_key, path, &"the file contains no PEM certificate"))
    } else {
        Ok(certificates)
    }
}

fn parse_client_cas(path: &Path, pem: &[u8]) -> Result<RootCertStore, SettingError> {
    let mut roots = RootCertStore::empty();
    for certificate in parse_certificates("tls_client_ca", path, pem)? {
        roots.add(certificate).map_err(|e| file_error("tls_client_ca", path, &e))?;
    }
    Ok(roots)
}

#[cfg(test)]
mod tests;

//! The HTTP client for etcd, rebuilt when its certificate files change.

use std::sync::{Mutex, MutexGuard, PoisonError};

use ring::digest::{Context, SHA256};

use super::{GatewayError, GatewayOptions};
use crate::{
    config::Endpoint,
    secure_file::SETTLE_TIME,
    tls::{TlsFiles, client_config},
};

#[derive(Debug)]
pub(super) struct Transport {
    pub(super) options: GatewayOptions,
    current: Mutex<BuiltClient>,
}

#[derive(Debug)]
struct BuiltClient {
    client: reqwest::Client,
    /// The hash of the TLS files that the client was built from.
    fingerprint: Vec<u8>,
}

impl Transport {
    pub(super) fn new(options: GatewayOptions) -> Result<Self, GatewayError> {
        Ok(Self { current: Mutex::new(build(&options)?), options })
    }

    pub(super) fn client(&self) -> reqwest::Client {
        self.lock().client.clone()
    }

    /// Rebuilds the client if the TLS files have changed, with blocking reads. After an error, the old one stays.
    pub(super) fn reload(&self) -> Result<(), GatewayError> {
        let on_disk = fingerprint(&self.options.tls);
        if on_disk != self.lock().fingerprint {
            // The certificate and the key may be replaced one after the other, so wait for both.
            std::thread::sleep(SETTLE_TIME);
            let rebuilt = build(&self.options)?;
            *self.lock() = rebuilt;
            tracing::info!("reloaded the TLS files for etcd");
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, BuiltClient> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn build(options: &GatewayOptions) -> Result<BuiltClient, GatewayError> {
    // Hash the files first, so that a change during the build causes another reload.
    let fingerprint = fingerprint(&options.tls);
    let uses_tls = options.endpoints.iter().any(Endpoint::is_secure);
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(client_config(&options.tls, uses_tls)?)
        .connect_timeout(options.request_timeout)
        // Limit each read instead of the whole response, because a large page of records may take longer.
        .read_timeout(options.request_timeout)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy();
    let client = builder.build().map_err(GatewayError::Client)?;
    Ok(BuiltClient { client, fingerprint })
}

/// Hashes the contents of the TLS files. An unreadable file counts as empty; building the client reports the error.
fn fingerprint(files: &TlsFiles) -> Vec<u8> {
    let mut hash = Context::new(&SHA256);
    let identity = files.identity.iter().flat_map(|(certificate, key)| [certificate, key]);
    // Skip pipes, which can be read only once.
    for path in files.ca.iter().chain(identity).filter(|path| path.is_file()) {
        hash.update(&std::fs::read(path).unwrap_or_default());
    }
    hash.finish().as_ref().to_vec()
}

//! [`HttpTransport`] sends one HTTP request to the coordinator. Its callers handle timeouts and retries.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use tokio::time::Instant;

use super::tls::{PemFiles, Tls};
use crate::error::{ApiError, Cause};

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Sends HTTP requests. Production uses [`reqwest::Client`], and a simulated network has its own implementation.
#[async_trait]
pub trait HttpTransport: Send + Sync + 'static {
    /// Sends the request, and returns once the response headers have arrived. Dropping the future cancels the request.
    ///
    /// # Errors
    /// Any failure is indeterminate: the request may have been carried out.
    async fn execute(&self, request: reqwest::Request) -> Result<reqwest::Response, Cause>;
}

#[async_trait]
impl HttpTransport for reqwest::Client {
    async fn execute(&self, request: reqwest::Request) -> Result<reqwest::Response, Cause> {
        Self::execute(self, request).await.map_err(Cause::new)
    }
}

/// Fails every request. This is the transport of a job that has no coordinator.
pub(crate) struct DisabledTransport;

#[async_trait]
impl HttpTransport for DisabledTransport {
    async fn execute(&self, _: reqwest::Request) -> Result<reqwest::Response, Cause> {
        Err(Cause::new("the job keeps its state in its destination, and has no coordinator"))
    }
}

/// Creates the production transport. If `tls` has any files, the transport reloads them while it is in use.
pub(crate) fn default_transport(tls: &Tls) -> Result<Arc<dyn HttpTransport>, ApiError> {
    let files = tls.read_files().map_err(|e| ApiError::Setup(Cause::new(e)))?;
    let client = build_http_client(&files).map_err(ApiError::Setup)?;
    if *tls == Tls::default() {
        return Ok(Arc::new(client));
    }
    let current = Mutex::new(LoadedClient { client, files, read_at: Instant::now() });
    Ok(Arc::new(ReloadingTransport { tls: tls.clone(), current }))
}

/// Builds an HTTP client that follows no redirects and ignores the environment's proxy settings, so that only the
/// configured host receives the token and responds.
pub(crate) fn build_http_client(files: &PemFiles) -> Result<reqwest::Client, Cause> {
    reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .tcp_nodelay(true)
        .pool_idle_timeout(Duration::from_secs(30))
        .tls_backend_preconfigured(files.client_config()?)
        .user_agent(concat!("ratified/", env!("CARGO_PKG_VERSION")))
        .build()
        .map_err(Cause::new)
}

/// Replaces its HTTP client when the TLS files change. Requests in flight keep their connections.
struct ReloadingTransport {
    tls: Tls,
    current: Mutex<LoadedClient>,
}

struct LoadedClient {
    client: reqwest::Client,
    files: PemFiles,
    read_at: Instant,
}

impl ReloadingTransport {
    /// Returns the current client. If the files are unusable, the previous client stays in use. That happens during a
    /// rotation, when the certificate has been replaced and the key has not.
    fn client(&self) -> reqwest::Client {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.read_at.elapsed() >= RELOAD_INTERVAL {
            current.read_at = Instant::now();
            if let Err(error) = self.reload(&mut current) {
                tracing::warn!(%error, "cannot reload certificates; keeping the previous ones");
            }
        }
        current.client.clone()
    }

    fn reload(&self, current: &mut LoadedClient) -> Result<(), Cause> {
        let files = self.tls.read_files().map_err(Cause::new)?;
        if files != current.files {
            current.client = build_http_client(&files)?;
            current.files = files;
        }
        Ok(())
    }
}

#[async_trait]
impl HttpTransport for ReloadingTransport {
    async fn execute(&self, request: reqwest::Request) -> Result<reqwest::Response, Cause> {
        HttpTransport::execute(&self.client(), request).await
    }
}

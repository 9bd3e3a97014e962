//! The way to the coordinator: one request, one response, no policy. Retries and timeouts live above it.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use tokio::time::Instant;

use super::tls::{PemFiles, Tls};
use crate::error::{ApiError, Cause};

/// How often the files of TLS are read again.
const EVERY: Duration = Duration::from_secs(1);

/// Carries one HTTP request. Production is [`reqwest::Client`]; a simulated network brings its own.
#[async_trait]
pub trait HttpTransport: Send + Sync + 'static {
    /// Sends the request and returns when the response's head has arrived. Dropping the future gives the request up.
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

/// Sends nothing.
pub(crate) struct DisabledTransport;

#[async_trait]
impl HttpTransport for DisabledTransport {
    async fn execute(&self, _: reqwest::Request) -> Result<reqwest::Response, Cause> {
        Err(Cause::new("the job keeps its state in its destination, and has no coordinator"))
    }
}

/// The transport of production. Redirects are not followed, and no proxy of the environment is asked: only the coordinator
/// itself may answer, and be told who calls.
pub(crate) fn default_transport(tls: &Tls) -> Result<Arc<dyn HttpTransport>, ApiError> {
    let files = tls.read_files().map_err(|e| ApiError::Setup(Cause::new(e)))?;
    let client = build_http_client(&files).map_err(ApiError::Setup)?;
    if *tls == Tls::default() {
        return Ok(Arc::new(client));
    }
    let kept = Mutex::new(Kept { client, files, read_at: Instant::now() });
    Ok(Arc::new(Renewing { tls: tls.clone(), kept }))
}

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

/// Makes new connections once the files of TLS say something else. Requests that are in flight keep theirs.
struct Renewing {
    tls: Tls,
    kept: Mutex<Kept>,
}

struct Kept {
    client: reqwest::Client,
    files: PemFiles,
    read_at: Instant,
}

impl Renewing {
    /// What cannot be used, as half of an exchange, leaves what was there before.
    fn client(&self) -> reqwest::Client {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.read_at.elapsed() >= EVERY {
            kept.read_at = Instant::now();
            match self.tls.read_files().map_err(Cause::new) {
                Ok(files) if files == kept.files => {}
                read => match read.and_then(|files| Ok((build_http_client(&files)?, files))) {
                    Ok((client, files)) => (kept.client, kept.files) = (client, files),
                    Err(error) => tracing::warn!(%error, "cannot reload certificates; keeping the previous ones"),
                },
            }
        }
        kept.client.clone()
    }
}

#[async_trait]
impl HttpTransport for Renewing {
    async fn execute(&self, request: reqwest::Request) -> Result<reqwest::Response, Cause> {
        HttpTransport::execute(&self.client(), request).await
    }
}

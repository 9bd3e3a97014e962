//! The HTTP client for *peers*, the other coordinators of a cluster. Each partition of the cluster's data has one
//! owner, and this client forwards a request to that owner. `http/forwarding/` chooses the peer and decides on retries.
//!
//! A slow response is no reason to retry, because retries would add to an overload. While a caller waits, this client
//! therefore polls the peer's `/healthz` to distinguish a slow peer from a dead one.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::http::{HeaderMap, Method};
use bytes::Bytes;
use ratified_cluster::routing::{ForwardFailure, Owner};
use ratified_protocol::{HOPS_HEADER, NOT_OWNER_HEADER, PARTITION_HEADER, StoreId};
use tokio::time::{Instant, sleep};

use super::node_key::{NODE_KEY, NodeKey};
use crate::{
    config::Config,
    store::etcd::GatewayError,
    tls::{ReloadWatch, ServerTls, TlsFailure, TlsFiles, client_config, error_chain},
};

/// The `tracing` target. It is fixed instead of following the module path, because operators filter the log by it.
const LOG_TARGET: &str = "ratified_coordinator::cluster::relay";

/// The timeout for connecting. Peers are close by, so one that takes longer is down.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a forwarded request waits before each health check of its peer. A result is reused for as long.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the result of a health check, and a peer's last error, are kept. It must exceed the time that a request can
/// wait to read that result.
const RETENTION: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(crate) struct ForwardedRequest {
    pub(crate) method: Method,
    pub(crate) path_and_query: String,
    /// The headers that the peer needs to handle the request.
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

#[derive(Debug)]
pub(crate) struct PeerResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// Sends requests to the other coordinators, over pooled connections.
#[derive(Debug)]
pub(crate) struct PeerClient {
    node_key: NodeKey,
    tls_files: TlsFiles,
    uses_https: bool,
    http: Mutex<ReloadingClient>,
    /// The time and result of each peer's last health check, by URL. `true` means that the peer responded.
    health_checks: tokio::sync::Mutex<BTreeMap<String, (Instant, bool)>>,
    /// The time and text of the last error of each peer that has not responded since, by URL.
    failures: Mutex<BTreeMap<String, (Instant, String)>>,
}

/// An HTTP client that is rebuilt when the TLS files change.
#[derive(Debug)]
struct ReloadingClient {
    client: reqwest::Client,
    /// `None` if this coordinator serves without TLS.
    tls_reloads: Option<ReloadWatch>,
}

impl PeerClient {
    /// Creates a client for all peers. `uses_https` must be set if any peer's URL is `https`.
    ///
    /// If the `peers` setting lists certificate names, coordinators authenticate each other with mutual TLS. This
    /// client then presents this coordinator's own certificate, and trusts the CAs in `tls_client_ca`.
    pub(crate) fn new(
        config: &Config,
        node_key: NodeKey,
        tls: Option<&ServerTls>,
        uses_https: bool,
    ) -> Result<Self, GatewayError> {
        let tls_files = if config.etcd.peers.is_empty() {
            TlsFiles::default()
        } else {
            let identity = config.tls_certificate.clone().zip(config.tls_key.clone());
            TlsFiles { ca: config.tls_client_ca.clone(), identity }
        };
        let client = build_client(&tls_files, uses_https)?;
        Ok(Self {
            node_key,
            tls_files,
            uses_https,
            http: Mutex::new(ReloadingClient { client, tls_reloads: tls.map(ServerTls::watch_reloads) }),
            health_checks: tokio::sync::Mutex::default(),
            failures: Mutex::default(),
        })
    }

    /// Returns the cause and remedy if the last request to this peer failed.
    pub(crate) fn last_failure(&self, url: &str) -> Option<String> {
        self.failures().get(url).map(|(_, failure)| failure.clone())
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<String, (Instant, String)>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the error, and logs it unless it repeats the last one.
    fn record_failure(&self, url: &str, error: reqwest::Error) {
        let cause = error_chain(&error.without_url());
        let remedy = match TlsFailure::classify(&cause) {
            Some(TlsFailure::Untrusted) if self.tls_files.ca.is_none() => {
                "without peers, only the system's CAs are trusted; for a private CA set peers, tls_client_ca and \
                 tls_client_auth"
            }
            Some(TlsFailure::Untrusted) => {
                "its certificate must be current, name the host of its advertise_url and be signed by a CA in \
                 tls_client_ca"
            }
            Some(TlsFailure::Rejected) => {
                "set peers, and use a tls_certificate that allows clientAuth and is signed by a CA in its tls_client_ca"
            }
            Some(TlsFailure::WrongScheme) => "check http:// or https:// in its advertise_url",
            None => "check that it is running and reachable at its advertise_url",
        };
        let error = format!("cannot reach the coordinator at {url}: {cause}; {remedy}");
        let mut failures = self.failures();
        failures.retain(|_, (failed_at, _)| failed_at.elapsed() < RETENTION);
        let previous = failures.insert(url.to_owned(), (Instant::now(), error.clone()));
        if previous.is_none_or(|(_, previous_error)| previous_error != error) {
            tracing::warn!(target: LOG_TARGET, error, url, "cannot forward a request");
        }
    }

    /// Returns the HTTP client, after rebuilding it if the TLS files have changed.
    fn client(&self) -> reqwest::Client {
        let mut http = self.http.lock().unwrap_or_else(PoisonError::into_inner);
        if http.tls_reloads.as_mut().is_some_and(ReloadWatch::take_changed) {
            match build_client(&self.tls_files, self.uses_https) {
                Ok(client) => http.client = client,
                Err(error) => {
                    tracing::error!(target: LOG_TARGET, %error,
                        "cannot reload the certificate for peers; keeping the previous one")
                }
            }
        }
        http.client.clone()
    }

    /// Forwards a request to `owner`, and waits for the whole response. `store_id` identifies the cluster and the
    /// partition that `owner` is expected to serve.
    pub(crate) async fn send(
        &self,
        forwarded: &ForwardedRequest,
        owner: &Owner,
        store_id: &StoreId,
    ) -> Result<PeerResponse, ForwardFailure> {
        let url = format!("{}{}", owner.url.trim_end_matches('/'), forwarded.path_and_query);
        let request = self.client().request(forwarded.method.clone(), url).headers(forwarded.headers.clone());
        // `Ratified-Hops` marks the request as forwarded, which stops the peer from forwarding it again.
        let request = request.header(HOPS_HEADER, "1").header(PARTITION_HEADER, store_id.to_string());
        let request = request.header(&NODE_KEY, self.node_key.as_str());
        let response = request.body(forwarded.body.clone()).send().await.map_err(|error| {
            // After any error but a failed connection, the peer may have applied the request.
            let was_never_sent = error.is_connect() || error.is_builder();
            self.record_failure(&owner.url, error);
            if was_never_sent { ForwardFailure::NotSent } else { ForwardFailure::NoResponse }
        })?;
        self.failures().remove(&owner.url);
        if response.headers().contains_key(NOT_OWNER_HEADER) {
            return Err(ForwardFailure::NotOwner);
        }
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let body = response.bytes().await.map_err(|_| ForwardFailure::NoResponse)?;
        Ok(PeerResponse { status, headers, body })
    }

    /// Returns once the peer at `url` fails a health check. The caller races this against [`Self::send`].
    pub(crate) async fn wait_until_unresponsive(&self, url: &str) {
        loop {
            sleep(HEALTH_CHECK_INTERVAL).await;
            if !self.is_responsive(url).await {
                return;
            }
        }
    }

    /// Returns whether the peer responds to a health check. All waiting requests share one recent result, so the rate
    /// of checks does not grow with their number.
    async fn is_responsive(&self, url: &str) -> bool {
        let called_at = Instant::now();
        // The lock is held during the check, so that concurrent callers wait for its result.
        let mut health_checks = self.health_checks.lock().await;
        if let Some((checked_at, is_responsive)) = health_checks.get(url)
            && called_at.duration_since(*checked_at) <= HEALTH_CHECK_INTERVAL
        {
            return *is_responsive;
        }
        // With the hops header, the check takes the same path through the peer as a forwarded request.
        let request = self.client().get(format!("{}/healthz", url.trim_end_matches('/'))).header(HOPS_HEADER, "1");
        let is_responsive = match request.timeout(HEALTH_CHECK_TIMEOUT).send().await {
            Ok(_) => true,
            Err(error) => {
                self.record_failure(url, error);
                false
            }
        };
        health_checks.retain(|_, (checked_at, _)| checked_at.elapsed() < RETENTION);
        health_checks.insert(url.to_owned(), (Instant::now(), is_responsive));
        is_responsive
    }
}

fn build_client(tls_files: &TlsFiles, uses_https: bool) -> Result<reqwest::Client, GatewayError> {
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(client_config(tls_files, uses_https)?)
        .connect_timeout(CONNECT_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none())
        // A proxy's own error response could be mistaken for the response of the partition's owner.
        .no_proxy();
    builder.build().map_err(GatewayError::Client)
}

//! Requests that are sent on to another coordinator.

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

use crate::{
    config::Config,
    store::etcd::GatewayError,
    tls::{ReloadWatch, ServerTls, TlsFailure, TlsFiles, client_config, error_chain},
};

/// How long it may take to connect another coordinator: it is near, or gone.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// After how long without an answer another coordinator is asked whether it lives.
const DOUBTS_AFTER: Duration = Duration::from_millis(500);
/// How long it may take to say so.
const LIVES_WITHIN: Duration = Duration::from_secs(1);
/// How long that is remembered: longer than anybody who waits for the same word.
const REMEMBERED: Duration = Duration::from_secs(60);

/// A request as it is sent on.
#[derive(Debug, Clone)]
pub(crate) struct ForwardedRequest {
    pub(crate) method: Method,
    /// Path and query.
    pub(crate) path_and_query: String,
    /// What of the head concerns who carries it out.
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// What came back.
#[derive(Debug)]
pub(crate) struct PeerResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// The way to other coordinators. Connections are kept.
#[derive(Debug)]
pub(crate) struct PeerClient {
    tls: TlsFiles,
    speaks_tls: bool,
    /// With what the files of TLS say, and by which it learns that they say something else.
    client: Mutex<(reqwest::Client, Option<ReloadWatch>)>,
    /// Whether those that were doubted live, and when that was known, by their URLs.
    doubted: tokio::sync::Mutex<BTreeMap<String, (Instant, bool)>>,
    /// The last error of each peer that has not responded since, and its time, by URL.
    failures: Mutex<BTreeMap<String, (Instant, String)>>,
}

impl PeerClient {
    /// A way to all of them; whether any is reached by `https` has to be said. Where coordinators know each other by their
    /// certificates, ours is shown, and theirs must be signed by whom callers' are.
    ///
    /// # Errors
    /// Whom the system trusts, or a file of TLS, cannot be read.
    pub(crate) fn new(config: &Config, tls: Option<&ServerTls>, speaks_tls: bool) -> Result<Self, GatewayError> {
        let identity = config.tls_certificate.clone().zip(config.tls_key.clone());
        let files = TlsFiles { ca: config.tls_client_ca.clone(), identity };
        let files = if config.etcd.peers.is_empty() { TlsFiles::default() } else { files };
        let client = connect(&files, speaks_tls)?;
        let client = Mutex::new((client, tls.map(ServerTls::watch_reloads)));
        Ok(Self { tls: files, speaks_tls, client, doubted: tokio::sync::Mutex::default(), failures: Mutex::default() })
    }

    /// The cause and remedy, if the last request to this peer failed.
    pub(crate) fn last_failure(&self, url: &str) -> Option<String> {
        self.failures().get(url).map(|(_, failure)| failure.clone())
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<String, (Instant, String)>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the error, and logs it unless it repeats the last one.
    fn failed(&self, url: &str, error: reqwest::Error) {
        let cause = error_chain(&error.without_url());
        let remedy = match TlsFailure::classify(&cause) {
            Some(TlsFailure::Untrusted) if self.tls.ca.is_none() => {
                "without peers, only the system's CAs are trusted; for a private CA set peers, tls_client_ca and tls_client_auth"
            }
            Some(TlsFailure::Untrusted) => {
                "its certificate must be current, name the host of its advertise_url and be signed by a CA in tls_client_ca"
            }
            Some(TlsFailure::Rejected) => {
                "set peers, and use a tls_certificate that allows clientAuth and is signed by a CA in its tls_client_ca"
            }
            Some(TlsFailure::WrongScheme) => "check http:// or https:// in its advertise_url",
            None => "check that it is running and reachable at its advertise_url",
        };
        let error = format!("cannot reach the coordinator at {url}: {cause}; {remedy}");
        let mut failures = self.failures();
        failures.retain(|_, (at, _)| at.elapsed() < REMEMBERED);
        if failures.insert(url.to_owned(), (Instant::now(), error.clone())).is_none_or(|(_, last)| last != error) {
            tracing::warn!(error, url, "cannot forward a request");
        }
    }

    fn client(&self) -> reqwest::Client {
        let mut made = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if made.1.as_mut().is_some_and(ReloadWatch::take_changed) {
            match connect(&self.tls, self.speaks_tls) {
                Ok(client) => made.0 = client,
                Err(error) => {
                    tracing::error!(%error, "cannot reload the certificate for peers; keeping the previous one")
                }
            }
        }
        made.0.clone()
    }

    /// Sends a request on to the owner of the partition that is named, and waits for the answer.
    ///
    /// # Errors
    /// See [`ForwardFailure`].
    pub(crate) async fn send(
        &self,
        errand: &ForwardedRequest,
        owner: &Owner,
        named: &StoreId,
    ) -> Result<PeerResponse, ForwardFailure> {
        let url = format!("{}{}", owner.url.trim_end_matches('/'), errand.path_and_query);
        let request = self.client().request(errand.method.clone(), url).headers(errand.headers.clone());
        let request = request.header(HOPS_HEADER, "1").header(PARTITION_HEADER, named.to_string());
        let response = request.body(errand.body.clone()).send().await.map_err(|error| {
            let heard =
                if error.is_connect() || error.is_builder() { ForwardFailure::Unreached } else { ForwardFailure::Cut };
            self.failed(&owner.url, error);
            heard
        })?;
        self.failures().remove(&owner.url);
        if response.headers().contains_key(NOT_OWNER_HEADER) {
            return Err(ForwardFailure::NotOwner);
        }
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let body = response.bytes().await.map_err(|_| ForwardFailure::Cut)?;
        Ok(PeerResponse { status, headers, body })
    }

    /// Returns when the coordinator at this URL does not even say that it lives. An answer may take long, and whoever waits for it is
    /// not to ask again for that alone: where there is too much to do, it would be more.
    pub(crate) async fn wait_until_unresponsive(&self, url: &str) {
        loop {
            sleep(DOUBTS_AFTER).await;
            if !self.lives(url).await {
                return;
            }
        }
    }

    /// Asked once for all who wait, and not all the time because somebody always does.
    async fn lives(&self, url: &str) -> bool {
        let since = Instant::now();
        let mut doubted = self.doubted.lock().await;
        if let Some((_, lives)) = doubted.get(url).filter(|(at, _)| since.duration_since(*at) <= DOUBTS_AFTER) {
            return *lives;
        }
        // It goes the way of what is sent on.
        let request = self.client().get(format!("{}/healthz", url.trim_end_matches('/'))).header(HOPS_HEADER, "1");
        let lives = request.timeout(LIVES_WITHIN).send().await.map_err(|error| self.failed(url, error)).is_ok();
        doubted.retain(|_, (at, _)| at.elapsed() < REMEMBERED);
        doubted.insert(url.to_owned(), (Instant::now(), lives));
        lives
    }
}

fn connect(files: &TlsFiles, speaks_tls: bool) -> Result<reqwest::Client, GatewayError> {
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(client_config(files, speaks_tls)?)
        .connect_timeout(CONNECT_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none())
        // What a proxy answers is nobody's word about a partition.
        .no_proxy();
    client.build().map_err(GatewayError::Client)
}

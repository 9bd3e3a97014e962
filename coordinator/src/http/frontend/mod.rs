//! [`Frontend`], the state that all handlers share: the partition table, limits, credentials and telemetry.
//!
//! - `status.rs`: readiness and statistics.
//! - `overview_sampler.rs`: the task that samples those statistics for the overview.
//! - `ownership_check.rs`: the task that checks the ownership of a PostgreSQL store while no requests arrive.

pub(super) mod overview_sampler;
#[cfg(feature = "postgres")]
pub(crate) mod ownership_check;
mod status;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    http::{HeaderValue, header},
    response::Response,
};
use ratified_cluster::Partition;
use ratified_core::LoadHistory;
use ratified_protocol::{Code, ConfigAnswer, Problem, StoreId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::{request::BodyBudget, response};
use crate::{
    access::Authenticator,
    cluster::PeerClient,
    config::{Config, ServerName},
    partitions::{PartitionRoute, PartitionTable, RouteRegistration, ServingPartition},
    reload::Credentials,
    telemetry::{metrics::Metrics, overview::Overview, spans::SpanExporter},
    tls::ServerTls,
    writer::Inbox,
};

/// The bounds of requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestLimits {
    pub(crate) max_body_bytes: usize,
    pub(crate) max_batch_body_bytes: usize,
    pub(crate) max_discard_bytes: usize,
    pub(crate) backup_bytes_per_second: u64,
    discard_timeout_ms: u64,
    read_timeout_ms: u64,
    write_timeout_ms: u64,
    writer_timeout_ms: u64,
}

impl RequestLimits {
    pub(crate) fn read_timeout(&self) -> Duration {
        Duration::from_millis(self.read_timeout_ms)
    }

    pub(crate) fn write_timeout(&self) -> Duration {
        Duration::from_millis(self.write_timeout_ms)
    }

    pub(crate) fn discard_timeout(&self) -> Duration {
        Duration::from_millis(self.discard_timeout_ms)
    }
}

#[derive(Debug)]
struct Shared {
    partition_table: Arc<PartitionTable>,
    peer_client: OnceLock<PeerClient>,
    spans: OnceLock<SpanExporter>,
    /// Names of the certificates of the coordinators that the store is shared with, where these show them.
    peer_names: OnceLock<Vec<String>>,
    /// Of whoever serves the one partition by itself, as a simulation does.
    registration: OnceLock<RouteRegistration>,
    closed: watch::Sender<Option<Code>>,
    server_names: Vec<ServerName>,
    limits: RequestLimits,
    body_budget: BodyBudget,
    /// One permit: of the backup that is being made.
    backups: Arc<Semaphore>,
    credentials: Credentials,
    metrics: Arc<Metrics>,
    config: ConfigAnswer,
    overview: Overview,
    /// How often partitions were asked for what is new.
    rotation: AtomicUsize,
}

/// The HTTP side of a coordinator: answers `COORDINATOR_LOADING` until it is given an inbox. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Frontend(Arc<Shared>);

impl Frontend {
    pub(crate) fn with_partitions(
        config: &Config,
        doors: Arc<PartitionTable>,
        kept: Credentials,
        metrics: Arc<Metrics>,
    ) -> Self {
        let limits = RequestLimits {
            max_body_bytes: config.max_body_bytes,
            max_batch_body_bytes: config.max_batch_body_bytes,
            max_discard_bytes: config.max_discard_bytes,
            backup_bytes_per_second: config.backup_bytes_per_second,
            discard_timeout_ms: config.discard_timeout_ms,
            read_timeout_ms: config.read_timeout_ms,
            write_timeout_ms: config.write_timeout_ms,
            writer_timeout_ms: config.writer_timeout_ms,
        };
        let budget = BodyBudget::new(config.max_reading_bytes, config.reading_bytes_per_address());
        Self(Arc::new(Shared {
            partition_table: doors,
            peer_client: OnceLock::new(),
            spans: OnceLock::new(),
            peer_names: OnceLock::new(),
            registration: OnceLock::new(),
            closed: watch::Sender::new(None),
            server_names: config.server_names.clone(),
            limits,
            body_budget: budget,
            backups: Arc::new(Semaphore::new(1)),
            credentials: kept,
            metrics,
            config: config.to_response(),
            overview: Overview::new(),
            rotation: AtomicUsize::new(0),
        }))
    }

    /// The load of the one partition is done: requests go to this inbox from now on. Only the first call counts.
    pub fn open(&self, inbox: Arc<Inbox>, history: LoadHistory) {
        let tenancy = self.0.registration.get_or_init(|| self.0.partition_table.register(Partition::FIRST));
        tenancy.start_serving(ServingPartition::new(inbox, history));
    }

    /// Nothing more is served; this code says why. Only the first call counts.
    pub fn close(&self, code: Code) {
        self.0.closed.send_if_modified(|closed| {
            let is_first = closed.is_none();
            closed.get_or_insert(code);
            is_first
        });
        self.0.partition_table.close(code);
    }

    /// Which store answers, as far as it is loaded here.
    pub fn store_id(&self) -> Option<StoreId> {
        let open: Vec<_> = self.0.partition_table.routes().filter_map(|(_, door)| door.partition().cloned()).collect();
        StoreId::merged(open.iter().map(|open| open.history.store_id()))
    }

    /// Puts what names the store on an answer, once that is known, unless it depends on who answers.
    /// Also disables caching unless the response sets its own policy: a missing resource may exist later.
    pub(crate) fn add_store_headers(&self, mut response: Response) -> Response {
        let headers = response.headers_mut();
        headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        if self.peer_client().is_none()
            && let Some(open) = self.0.partition_table.route(Partition::FIRST).partition()
            && let Some(signature) = &open.store_headers
        {
            signature.add_to(headers);
        }
        response
    }

    /// Whether nothing more is served.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.closed.borrow().is_some()
    }

    /// Waits until nothing more is served: what requests are answered with then.
    pub(crate) async fn wait_closed(&self) -> Problem {
        let mut closed = self.0.closed.subscribe();
        let code = closed.wait_for(Option::is_some).await.ok().and_then(|code| *code);
        response::closed_problem(code.unwrap_or(Code::ShuttingDown))
    }

    /// Whether callers may know the coordinator by this name.
    pub(crate) fn has_server_name(&self, name: &ServerName) -> bool {
        self.0.server_names.contains(name) || self.tls().is_some_and(|tls| tls.has_name(name.as_str()))
    }

    /// How connections are secured.
    pub(crate) fn tls(&self) -> Option<&ServerTls> {
        self.0.credentials.tls.as_deref()
    }

    /// Who may do what.
    pub(crate) fn authenticator(&self) -> &Authenticator {
        &self.0.credentials.authenticator
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// The effective configuration.
    pub(crate) fn config(&self) -> &ConfigAnswer {
        &self.0.config
    }

    pub(crate) fn overview(&self) -> &Overview {
        &self.0.overview
    }

    pub(crate) fn limits(&self) -> &RequestLimits {
        &self.0.limits
    }

    pub(crate) fn body_budget(&self) -> &BodyBudget {
        &self.0.body_budget
    }

    /// The right to make a backup, unless one is being made.
    pub(crate) fn try_acquire_backup_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.0.backups.clone().try_acquire_owned().ok()
    }

    /// Where requests about this partition go in this process.
    ///
    /// # Errors
    /// What they are answered with: nobody serves it here, or not yet, or not any more.
    pub(crate) fn serving_partition(&self, partition: Partition) -> Result<Arc<ServingPartition>, Problem> {
        match self.0.partition_table.route(partition) {
            PartitionRoute::Serving(open) => Ok(open),
            PartitionRoute::Closed(code, _) => Err(response::closed_problem(code)),
            PartitionRoute::NotLocal => Err(self.not_local_problem(partition)),
            PartitionRoute::Loading => Err(loading_problem()),
        }
    }

    /// The doors of all partitions.
    pub(crate) fn partition_table(&self) -> &PartitionTable {
        &self.0.partition_table
    }

    /// The way to the other coordinators of a store that several share.
    pub(crate) fn peer_client(&self) -> Option<&PeerClient> {
        self.0.peer_client.get()
    }

    /// The store is shared with others, which are reached so, and show certificates of these names if there are any. Only the
    /// first call counts.
    pub(crate) fn enable_forwarding(&self, relay: PeerClient, peers: Vec<String>) {
        let _ = self.0.peer_names.set(peers);
        let _ = self.0.peer_client.set(relay);
    }

    /// The names of the others' certificates; nothing where they show none.
    pub(crate) fn peer_names(&self) -> Option<&[String]> {
        self.0.peer_names.get().map(Vec::as_slice).filter(|peers| !peers.is_empty())
    }

    /// The spans that wait for a collector, if there is one.
    pub(crate) fn spans(&self) -> Option<&SpanExporter> {
        self.0.spans.get()
    }

    /// Calls are told to a collector from now on. Only the first call counts.
    pub(crate) fn enable_spans(&self, spans: SpanExporter) {
        let _ = self.0.spans.set(spans);
    }

    /// A number that grows with each call: no partition is to be always the last one.
    pub(crate) fn next_rotation(&self) -> usize {
        self.0.rotation.fetch_add(1, Ordering::Relaxed)
    }

    /// Nobody serves the partition here; somebody else may.
    fn not_local_problem(&self, partition: Partition) -> Problem {
        let detail = match self.0.partition_table.owner_url(partition) {
            Some(url) => format!("this partition is served by {url}; send the request there"),
            None => "no coordinator serves this partition yet; retry shortly".to_owned(),
        };
        Problem::new(Code::CoordinatorLoading, detail)
    }
}

fn loading_problem() -> Problem {
    Problem::new(Code::CoordinatorLoading, "the store is still loading; retry shortly")
}

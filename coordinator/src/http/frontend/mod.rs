//! [`Frontend`], the state that all HTTP handlers share: limits, credentials, telemetry and the partition table.
//!
//! The coordinator's data is divided into *partitions*; without a cluster, there is exactly one. Each has a *writer*,
//! the thread that runs its state machine. A handler looks up the partition in the table, and puts the request in the
//! writer's queue, its *inbox*.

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
use ratified_cluster::partition::Partition;
use ratified_core::LoadHistory;
use ratified_protocol::{Code, ConfigResponse, Problem, StoreId};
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

/// The size limits and timeouts of requests. Each field copies the [`Config`] field of the same name.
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
    /// Set only in a cluster.
    peer_client: OnceLock<PeerClient>,
    /// Set only if a span collector is configured.
    spans: OnceLock<SpanExporter>,
    /// The `peers` setting: the certificate names of the cluster's coordinators. It may be empty.
    peer_names: OnceLock<Vec<String>>,
    /// Set by [`Frontend::open`], for a caller that runs the single partition itself, such as a simulation.
    registration: OnceLock<RouteRegistration>,
    /// The reason the frontend was closed; `None` while it is open.
    closed: watch::Sender<Option<Code>>,
    server_names: Vec<ServerName>,
    limits: RequestLimits,
    body_budget: BodyBudget,
    /// Has one permit, which the running backup holds.
    backup_permit: Arc<Semaphore>,
    credentials: Credentials,
    metrics: Arc<Metrics>,
    config: ConfigResponse,
    overview: Overview,
    rotation: AtomicUsize,
}

/// The HTTP side of a coordinator. It returns `COORDINATOR_LOADING` until it is given an inbox. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Frontend(Arc<Shared>);

impl Frontend {
    pub(crate) fn with_partitions(
        config: &Config,
        partition_table: Arc<PartitionTable>,
        credentials: Credentials,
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
        let body_budget = BodyBudget::new(config.max_reading_bytes, config.reading_bytes_per_address());
        Self(Arc::new(Shared {
            partition_table,
            peer_client: OnceLock::new(),
            spans: OnceLock::new(),
            peer_names: OnceLock::new(),
            registration: OnceLock::new(),
            closed: watch::Sender::new(None),
            server_names: config.server_names.clone(),
            limits,
            body_budget,
            backup_permit: Arc::new(Semaphore::new(1)),
            credentials,
            metrics,
            config: config.to_response(),
            overview: Overview::new(),
            rotation: AtomicUsize::new(0),
        }))
    }

    /// Starts submitting requests to `inbox`. Call it once, when the store's single partition has loaded.
    ///
    /// `history` records the times that the store was loaded. It is used to check the store id that a caller last saw.
    pub fn open(&self, inbox: Arc<Inbox>, history: LoadHistory) {
        let registration = self.0.registration.get_or_init(|| self.0.partition_table.register(Partition::FIRST));
        registration.start_serving(ServingPartition::new(inbox, history));
    }

    /// Stops serving. Later requests fail with `code`. Only the first call has an effect.
    pub fn close(&self, code: Code) {
        self.0.closed.send_if_modified(|closed| {
            let is_first = closed.is_none();
            closed.get_or_insert(code);
            is_first
        });
        self.0.partition_table.close(code);
    }

    /// Returns the store's UUID with the load count (owner epoch) of each partition that this process has loaded;
    /// `None` if it has loaded none. Callers use this id to detect a store that was replaced or rolled back.
    pub fn store_id(&self) -> Option<StoreId> {
        let routes = self.0.partition_table.routes();
        let loaded: Vec<_> = routes.filter_map(|(_, route)| route.partition().cloned()).collect();
        StoreId::merged(loaded.iter().map(|partition| partition.history.store_id()))
    }

    /// Adds the headers that identify the store, once it is loaded. In a cluster they depend on the partition, so
    /// `forwarding/` adds them instead.
    ///
    /// Also disables caching unless the response sets its own policy: a missing resource may exist later.
    pub(crate) fn add_store_headers(&self, mut response: Response) -> Response {
        let headers = response.headers_mut();
        headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        if self.peer_client().is_none()
            && let Some(partition) = self.0.partition_table.route(Partition::FIRST).partition()
            && let Some(store_headers) = &partition.store_headers
        {
            store_headers.add_to(headers);
        }
        response
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.closed.borrow().is_some()
    }

    /// Waits until the frontend is closed, and returns the error that requests get from then on.
    pub(crate) async fn wait_closed(&self) -> Problem {
        let mut closed = self.0.closed.subscribe();
        let code = closed.wait_for(Option::is_some).await.ok().and_then(|code| *code);
        response::closed_problem(code.unwrap_or(Code::ShuttingDown))
    }

    /// Returns whether `name` is in `server_names` or in the server's certificate.
    pub(crate) fn has_server_name(&self, name: &ServerName) -> bool {
        self.0.server_names.contains(name) || self.tls().is_some_and(|tls| tls.has_name(name.as_str()))
    }

    /// Returns `None` if the coordinator serves plain HTTP.
    pub(crate) fn tls(&self) -> Option<&ServerTls> {
        self.0.credentials.tls.as_deref()
    }

    pub(crate) fn authenticator(&self) -> &Authenticator {
        &self.0.credentials.authenticator
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Returns the effective configuration, as `GET /v1/config` reports it.
    pub(crate) fn config(&self) -> &ConfigResponse {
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

    /// Returns `None` while another backup is running.
    pub(crate) fn try_acquire_backup_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.0.backup_permit.clone().try_acquire_owned().ok()
    }

    /// Returns the partition if this process serves it, and otherwise the error for the caller.
    pub(crate) fn serving_partition(&self, partition: Partition) -> Result<Arc<ServingPartition>, Problem> {
        match self.0.partition_table.route(partition) {
            PartitionRoute::Serving(serving) => Ok(serving),
            PartitionRoute::Closed(code, _) => Err(response::closed_problem(code)),
            PartitionRoute::NotLocal => Err(self.not_local_problem(partition)),
            PartitionRoute::Loading => Err(loading_problem()),
        }
    }

    pub(crate) fn partition_table(&self) -> &PartitionTable {
        &self.0.partition_table
    }

    /// Returns the HTTP client for the other coordinators; `None` outside a cluster.
    pub(crate) fn peer_client(&self) -> Option<&PeerClient> {
        self.0.peer_client.get()
    }

    /// Marks this coordinator as a member of a cluster. `names` are the certificate names of its peers, and may be
    /// empty. Only the first call has an effect.
    pub(crate) fn enable_forwarding(&self, peer_client: PeerClient, names: Vec<String>) {
        let _ = self.0.peer_names.set(names);
        let _ = self.0.peer_client.set(peer_client);
    }

    /// Returns the certificate names of the peers; `None` if peers do not authenticate each other.
    pub(crate) fn peer_names(&self) -> Option<&[String]> {
        self.0.peer_names.get().map(Vec::as_slice).filter(|names| !names.is_empty())
    }

    pub(crate) fn spans(&self) -> Option<&SpanExporter> {
        self.0.spans.get()
    }

    /// Starts exporting a span for each traced request. Only the first call has an effect.
    pub(crate) fn enable_spans(&self, spans: SpanExporter) {
        let _ = self.0.spans.set(spans);
    }

    /// Returns the next value of a counter. A poll that merges the results of several partitions uses it to take them
    /// in round-robin order, so that the response's size limit starves none of them.
    pub(crate) fn next_rotation(&self) -> usize {
        self.0.rotation.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the error for a partition that this process does not serve. It names the owner, if one is known.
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

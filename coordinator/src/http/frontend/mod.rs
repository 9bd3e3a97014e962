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

use super::{request::Budget, response};
use crate::{
    access::Access,
    cluster::Relay,
    config::{Config, ServerName},
    partitions::{Door, Doors, Open, Tenancy},
    reload::Kept,
    telemetry::{metrics::Metrics, overview::Overview, spans::Spans},
    tls::Tls,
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
    doors: Arc<Doors>,
    relay: OnceLock<Relay>,
    spans: OnceLock<Spans>,
    /// Names of the certificates of the coordinators that the store is shared with, where these show them.
    peers: OnceLock<Vec<String>>,
    /// Of whoever serves the one partition by itself, as a simulation does.
    tenancy: OnceLock<Tenancy>,
    closed: watch::Sender<Option<Code>>,
    server_names: Vec<ServerName>,
    limits: RequestLimits,
    budget: Budget,
    /// One permit: of the backup that is being made.
    backups: Arc<Semaphore>,
    kept: Kept,
    metrics: Arc<Metrics>,
    config: ConfigAnswer,
    overview: Overview,
    /// How often partitions were asked for what is new.
    turns: AtomicUsize,
}

/// The HTTP side of a coordinator: answers `COORDINATOR_LOADING` until it is given an inbox. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Frontend(Arc<Shared>);

impl Frontend {
    pub(crate) fn with_doors(config: &Config, doors: Arc<Doors>, kept: Kept, metrics: Arc<Metrics>) -> Self {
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
        let budget = Budget::new(config.max_reading_bytes, config.reading_bytes_per_address());
        Self(Arc::new(Shared {
            doors,
            relay: OnceLock::new(),
            spans: OnceLock::new(),
            peers: OnceLock::new(),
            tenancy: OnceLock::new(),
            closed: watch::Sender::new(None),
            server_names: config.server_names.clone(),
            limits,
            budget,
            backups: Arc::new(Semaphore::new(1)),
            kept,
            metrics,
            config: config.answer(),
            overview: Overview::new(),
            turns: AtomicUsize::new(0),
        }))
    }

    /// The load of the one partition is done: requests go to this inbox from now on. Only the first call counts.
    pub fn open(&self, inbox: Arc<Inbox>, history: LoadHistory) {
        let tenancy = self.0.tenancy.get_or_init(|| self.0.doors.enter(Partition::FIRST));
        tenancy.open(Open::new(inbox, history));
    }

    /// Nothing more is served; this code says why. Only the first call counts.
    pub fn close(&self, code: Code) {
        self.0.closed.send_if_modified(|closed| {
            let is_first = closed.is_none();
            closed.get_or_insert(code);
            is_first
        });
        self.0.doors.close(code);
    }

    /// Which store answers, as far as it is loaded here.
    pub fn store_id(&self) -> Option<StoreId> {
        let open: Vec<_> = self.0.doors.all().filter_map(|(_, door)| door.open().cloned()).collect();
        StoreId::merged(open.iter().map(|open| open.history.store_id()))
    }

    /// Puts what names the store on an answer, once that is known, unless it depends on who answers.
    /// Also disables caching unless the response sets its own policy: a missing resource may exist later.
    pub(crate) fn sign(&self, mut response: Response) -> Response {
        let headers = response.headers_mut();
        headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        if self.relay().is_none()
            && let Some(open) = self.0.doors.at(Partition::FIRST).open()
            && let Some(signature) = &open.signature
        {
            signature.put(headers);
        }
        response
    }

    /// Whether nothing more is served.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.closed.borrow().is_some()
    }

    /// Waits until nothing more is served: what requests are answered with then.
    pub(crate) async fn closed(&self) -> Problem {
        let mut closed = self.0.closed.subscribe();
        let code = closed.wait_for(Option::is_some).await.ok().and_then(|code| *code);
        response::closed(code.unwrap_or(Code::ShuttingDown))
    }

    /// Whether callers may know the coordinator by this name.
    pub(crate) fn is_called(&self, name: &ServerName) -> bool {
        self.0.server_names.contains(name) || self.tls().is_some_and(|tls| tls.has_name(name.as_str()))
    }

    /// How connections are secured.
    pub(crate) fn tls(&self) -> Option<&Tls> {
        self.0.kept.tls.as_deref()
    }

    /// Who may do what.
    pub(crate) fn access(&self) -> &Access {
        &self.0.kept.access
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

    pub(crate) fn budget(&self) -> &Budget {
        &self.0.budget
    }

    /// The right to make a backup, unless one is being made.
    pub(crate) fn take_backup(&self) -> Option<OwnedSemaphorePermit> {
        self.0.backups.clone().try_acquire_owned().ok()
    }

    /// Where requests about this partition go in this process.
    ///
    /// # Errors
    /// What they are answered with: nobody serves it here, or not yet, or not any more.
    pub(crate) fn door(&self, partition: Partition) -> Result<Arc<Open>, Problem> {
        match self.0.doors.at(partition) {
            Door::Open(open) => Ok(open),
            Door::Ended(code, _) => Err(response::closed(code)),
            Door::Away => Err(self.away(partition)),
            Door::Loading => Err(loading()),
        }
    }

    /// The doors of all partitions.
    pub(crate) fn doors(&self) -> &Doors {
        &self.0.doors
    }

    /// The way to the other coordinators of a store that several share.
    pub(crate) fn relay(&self) -> Option<&Relay> {
        self.0.relay.get()
    }

    /// The store is shared with others, which are reached so, and show certificates of these names if there are any. Only the
    /// first call counts.
    pub(crate) fn share(&self, relay: Relay, peers: Vec<String>) {
        let _ = self.0.peers.set(peers);
        let _ = self.0.relay.set(relay);
    }

    /// The names of the others' certificates; nothing where they show none.
    pub(crate) fn peers(&self) -> Option<&[String]> {
        self.0.peers.get().map(Vec::as_slice).filter(|peers| !peers.is_empty())
    }

    /// The spans that wait for a collector, if there is one.
    pub(crate) fn spans(&self) -> Option<&Spans> {
        self.0.spans.get()
    }

    /// Calls are told to a collector from now on. Only the first call counts.
    pub(crate) fn record(&self, spans: Spans) {
        let _ = self.0.spans.set(spans);
    }

    /// A number that grows with each call: no partition is to be always the last one.
    pub(crate) fn turn(&self) -> usize {
        self.0.turns.fetch_add(1, Ordering::Relaxed)
    }

    /// Nobody serves the partition here; somebody else may.
    fn away(&self, partition: Partition) -> Problem {
        let detail = match self.0.doors.owner_url(partition) {
            Some(url) => format!("this partition is served by {url}; send the request there"),
            None => "no coordinator serves this partition yet; retry shortly".to_owned(),
        };
        Problem::new(Code::CoordinatorLoading, detail)
    }
}

fn loading() -> Problem {
    Problem::new(Code::CoordinatorLoading, "the store is still loading; retry shortly")
}

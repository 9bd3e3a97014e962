//! The Prometheus metrics that `/metrics` serves. Each coordinator has its own recorder, so several can run in a process.
//!
//! The names below omit the `ratified_` prefix. All labels have bounded values. The standard `process_*` metrics are included.
//!
//! # Every coordinator
//!
//! - `transactions{state}`, `transactions_begun_total`, `transactions_decided_total{outcome,reason}`: Unfinished, begun and
//!   decided transactions.
//! - `oldest_open_age_seconds`, `oldest_prepared_age_seconds`: More than a few checkpoint intervals indicates a stopped job.
//! - `oldest_ending_age_seconds`, `pending_acks`: Decisions not yet applied; the age resets on restart.
//! - `checks`, `checks_told_total`, `checks_unknown_total`: Transactions awaiting check-back, checks delivered, `UNKNOWN`
//!   verdicts. No deliveries means no instance is polling.
//! - `fenced_calls_total`: Steady growth means that two jobs share a client name.
//! - `replays_total`, `outcome_lookups_total{result}`: Repeated requests. Any `expired` result calls for longer retention.
//! - `preserver_entries{state}`, `outcomes_evicted_total{by}`: Retained and evicted outcomes.
//! - `preserver_appends_total`, `preserver_flush_writes_total`, `preserver_coalescing_ratio`: Outcomes, writes, and outcomes
//!   per write.
//! - `clients`, `tombstones`: Active and forgotten clients.
//! - `memory_bytes{kind}`, `payload_bytes`: Memory by use; the second equals `kind="payload"`.
//! - `sync_seconds`, `batch_requests`, `batch_bytes`: Latency and size of durable writes.
//! - `store_up`: 0 while this coordinator cannot use its PostgreSQL or etcd, also when it is idle.
//! - `store_log_bytes`, `load_seconds`: Log size and startup load time.
//! - `disk_free_bytes`, `disk_size_bytes`, `store_short_of_room`: Disk space; the last is 1 while new work is rejected.
//! - `backups_total{result}`, `last_backup_timestamp_seconds`: Backups; the timestamp is 0 after a restart.
//! - `http_requests_total{route,method,status}`, `http_request_seconds`: Requests and latency, including long polls.
//! - `refusals_total{code}`: Errors, excluding batch items.
//! - `queue_length`, `waiting_requests`: Queued and long-polling requests.
//! - `connections_open`, `connections_accepted_total`, `connections_refused_total`: Connections; the last counts the
//!   per-address limit.
//! - `accept_errors_total`: File descriptors or memory ran out.
//! - `tls_failures_total`, `certificate_expires_timestamp_seconds`: Failed handshakes and certificate expiry.
//! - `reload_success`: 0 if a token or TLS file is invalid.
//! - `insecure_listener`: 1 if exposed without TLS or authentication.
//! - `operator_acts_total{act}`: Operator actions.
//! - `log_lines_dropped_total`: stderr is not being read fast enough.
//! - `stray_index_entries_total`: Any increase is a bug.
//! - `build_info{version}`: The running version.
//!
//! # On etcd
//!
//! - `etcd_up`: 0 while this coordinator cannot use etcd.
//! - `etcd_problem{kind}`: 1 during a problem that `ratify status` describes.
//! - `etcd_db_bytes{kind}`, `etcd_quota_bytes`: Largest member's size; new work is rejected when `total` reaches 90% of the
//!   quota.
//! - `etcd_logins_total`, `etcd_stale_reads_total`: Authentications and stale reads.
//! - `partitions{state}`: `FREE` for longer than a lease means unserved clients.
//! - `given_up_partitions_total{reason}`: `lost` to another owner, `failed` write or `refused` load.
//! - `forwards_total{result}`, `held_calls_total`: Requests forwarded, or held for lack of an owner.
//! - `partition_load_seconds`, `proof_seconds`: Takeover load time; latency of ownership checks.
//! - `partition_unfolded_bytes`: Uncompacted log. Writes wait at four times `fold_log_bytes`; raising that reduces etcd
//!   writes but slows takeover.

mod cluster;
mod disk;
mod http;
mod latency;
mod process;

use std::{
    sync::{
        Arc, Mutex, OnceLock, PoisonError, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use metrics::{Counter, Gauge, Histogram, Unit};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use ratified_core::{Gauges, Stats};
use ratified_protocol::{EndReason, OperatorActionKind, Outcome, TxnState, WallTime};

use self::{cluster::ClusterMetrics, http::HttpMetrics, process::ProcessMetrics};
pub(crate) use self::{cluster::PartitionFailure, disk::sample_disk_space, http::OpenConnection};
use super::log;
use crate::store::StoreStatus;

const LIVE: [TxnState; 4] = [TxnState::Open, TxnState::Prepared, TxnState::Committing, TxnState::Aborting];
const SYNC_SECONDS: [f64; 12] = [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0, 30.0];
const BATCH_REQUESTS: [f64; 10] = [1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1000.0];
const BATCH_BYTES: [f64; 7] = [256.0, 1024.0, 4096.0, 16384.0, 65536.0, 1048576.0, 8388608.0];

const BACKUPS: &str = "ratified_backups_total";
const SYNCS_PER_UPKEEP: u32 = 256;

/// A number that only grows, and where it is read.
type CounterRow = (Counter, fn(&Stats) -> u64);
/// A number that comes and goes, and where it is read.
type GaugeRow = (Gauge, fn(&Stats, &Gauges) -> f64);

/// The numbers of one coordinator.
pub(crate) struct Metrics {
    handle: PrometheusHandle,
    recorder: Arc<PrometheusRecorder>,
    process: ProcessMetrics,
    /// What came in over HTTP.
    pub(crate) http: HttpMetrics,
    /// Of a store that several coordinators share.
    cluster: OnceLock<ClusterMetrics>,
    counters: Vec<CounterRow>,
    decided: Vec<(Counter, usize, usize)>,
    acts: Vec<(Counter, OperatorActionKind)>,
    gauges: Vec<GaugeRow>,
    live: Vec<(Gauge, usize)>,
    preserved: Vec<(Gauge, usize)>,
    queue_length: Gauge,
    log_lines_dropped: Counter,
    /// The stores of the partitions that are served.
    stores: Mutex<Vec<Weak<StoreStatus>>>,
    /// What the state machines have counted whose partitions are served no more.
    final_stats: Mutex<Stats>,
    store_up: Gauge,
    store_log_bytes: Gauge,
    store_short_of_room: Gauge,
    load_seconds: Gauge,
    backups_sent: Counter,
    backups_broken: Counter,
    last_backup: Gauge,
    reload_success: Gauge,
    exposed: Gauge,
    sync_seconds: Histogram,
    proof_seconds: Histogram,
    batch_requests: Histogram,
    batch_bytes: Histogram,
    syncs: AtomicU32,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Metrics {
    #[cfg(test)]
    pub(crate) fn new() -> Self {
        Self::with_routes([])
    }

    /// Every number at zero. Requests are counted by their index in `routes`.
    pub(crate) fn with_routes(routes: impl IntoIterator<Item = &'static str>) -> Self {
        let mut builder = PrometheusBuilder::new();
        let buckets: [(&str, &[f64]); 4] = [
            ("ratified_sync_seconds", &SYNC_SECONDS),
            ("ratified_proof_seconds", &SYNC_SECONDS),
            ("ratified_batch_requests", &BATCH_REQUESTS),
            ("ratified_batch_bytes", &BATCH_BYTES),
        ];
        for (name, bounds) in buckets {
            // Refused only for empty bounds; these are not.
            builder = match builder.set_buckets_for_metric(Matcher::Full(name.to_owned()), bounds) {
                Ok(builder) => builder,
                Err(_) => PrometheusBuilder::new(),
            };
        }
        let recorder = Arc::new(builder.build_recorder());
        metrics::with_local_recorder(&*recorder, || Self::register(&recorder, routes))
    }

    fn register(recorder: &Arc<PrometheusRecorder>, routes: impl IntoIterator<Item = &'static str>) -> Self {
        Self {
            handle: recorder.handle(),
            recorder: recorder.clone(),
            process: ProcessMetrics::new(),
            http: HttpMetrics::new(routes),
            cluster: OnceLock::new(),
            counters: counters(),
            decided: decided(),
            acts: acts(),
            gauges: gauges(),
            live: by_state("ratified_transactions", "Live transactions by state.", &LIVE),
            preserved: by_state(
                "ratified_preserver_entries",
                "Retained outcomes, by outcome.",
                &Outcome::ALL.map(Outcome::terminal),
            ),
            queue_length: gauge("ratified_queue_length", "Requests waiting for the writer."),
            log_lines_dropped: counter(
                "ratified_log_lines_dropped_total",
                "Log lines dropped because stderr was blocked.",
            ),
            stores: Mutex::default(),
            final_stats: Mutex::default(),
            store_up: gauge("ratified_store_up", "1 if this coordinator can reach its store; 0 during an outage."),
            store_log_bytes: gauge("ratified_store_log_bytes", "Size of the store's log in bytes."),
            store_short_of_room: gauge(
                "ratified_store_short_of_room",
                "1 if the store is out of space and rejects new transactions.",
            ),
            load_seconds: gauge("ratified_load_seconds", "Duration of the last store load."),
            backups_sent: backups("sent"),
            backups_broken: backups("broken"),
            last_backup: gauge(
                "ratified_last_backup_timestamp_seconds",
                "Start of the last complete backup, in Unix time; 0 if there was none since startup.",
            ),
            reload_success: gauge(
                "ratified_reload_success",
                "1 if the last reload of the token and certificate files succeeded.",
            ),
            exposed: gauge(
                "ratified_insecure_listener",
                "1 if listening on a non-loopback address with TLS or authentication disabled.",
            ),
            sync_seconds: histogram("ratified_sync_seconds", Unit::Seconds, "Time to write and sync one batch."),
            proof_seconds: histogram(
                "ratified_proof_seconds",
                Unit::Seconds,
                "Time to confirm ownership of a shared store.",
            ),
            batch_requests: histogram("ratified_batch_requests", Unit::Count, "Requests per durable write."),
            batch_bytes: histogram("ratified_batch_bytes", Unit::Bytes, "Bytes of keys and values per durable write."),
            syncs: AtomicU32::new(1),
        }
    }

    /// The store is one that several coordinators share.
    pub(crate) fn enable_cluster_metrics(&self) {
        self.cluster.get_or_init(|| ClusterMetrics::new(&self.recorder));
    }

    /// The numbers of a store that several share.
    pub(crate) fn cluster(&self) -> Option<&ClusterMetrics> {
        self.cluster.get()
    }

    /// Whether the store has no room for anything new.
    pub(crate) fn is_low_on_space(&self) -> bool {
        let stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        stores.iter().filter_map(Weak::upgrade).any(|store| store.is_low_on_space())
    }

    /// A batch was handed over to be synced.
    #[expect(clippy::cast_precision_loss, reason = "shown, not counted with")]
    pub(crate) fn record_batch(&self, steps: usize, bytes: usize) {
        self.batch_requests.record(steps as f64);
        self.batch_bytes.record(bytes as f64);
    }

    /// A batch is durable.
    pub(crate) fn record_sync(&self, took: Duration) {
        self.sync_seconds.record(took.as_secs_f64());
        self.keep_up();
    }

    /// The store was found to be ours, or it is unknown.
    pub(crate) fn record_ownership_check(&self, took: Duration) {
        self.proof_seconds.record(took.as_secs_f64());
        self.keep_up();
    }

    fn keep_up(&self) {
        // What was recorded is kept one by one until it is folded: memory must stay bounded when nobody reads.
        if self.syncs.fetch_add(1, Ordering::Relaxed).is_multiple_of(SYNCS_PER_UPKEEP) {
            self.handle.run_upkeep();
        }
    }

    /// The store of a partition that is served now, which tells of itself.
    pub(crate) fn track_store(&self, store: &Arc<StoreStatus>) {
        let mut stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        stores.retain(|store| store.strong_count() > 0);
        stores.push(Arc::downgrade(store));
    }

    /// A partition is served no more; its state machine has counted this.
    pub(crate) fn add_final_stats(&self, stats: &Stats) {
        let mut ended = self.final_stats.lock().unwrap_or_else(PoisonError::into_inner);
        *ended = ended.plus(stats);
    }

    /// What was counted for partitions that are served no more.
    pub(crate) fn final_stats(&self) -> Stats {
        *self.final_stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The load is done.
    pub(crate) fn record_load(&self, took: Duration) {
        self.load_seconds.set(took.as_secs_f64());
    }

    /// A backup has ended; when it was begun, if it was sent whole.
    #[expect(clippy::cast_precision_loss, reason = "shown, not counted with")]
    pub(crate) fn record_backup(&self, began: Option<WallTime>) {
        match began {
            Some(began) => {
                self.backups_sent.increment(1);
                self.last_backup.set(began.as_unix_millis() as f64 / 1000.0);
            }
            None => self.backups_broken.increment(1),
        }
    }

    /// The files that may change while it serves were looked at.
    pub(crate) fn record_reload(&self, is_success: bool) {
        self.reload_success.set(f64::from(is_success));
    }

    /// Records whether the store can be reached.
    pub(crate) fn set_store_up(&self, is_up: bool) {
        self.store_up.set(f64::from(is_up));
    }

    /// Whether strangers can reach it.
    pub(crate) fn set_insecure_listener(&self, is_exposed: bool) {
        self.exposed.set(f64::from(is_exposed));
    }

    /// When the certificate that callers are shown ends, in seconds since the Unix epoch.
    #[expect(clippy::cast_precision_loss, reason = "shown, not counted with")]
    pub(crate) fn set_certificate_expiry(&self, at: u64) {
        let about = "Expiry of the server certificate, in Unix time.";
        self.set_optional_gauge("ratified_certificate_expires_timestamp_seconds", about, at as f64);
    }

    /// Tells a number that not every coordinator has.
    fn set_optional_gauge(&self, name: &'static str, about: &'static str, value: f64) {
        metrics::with_local_recorder(&*self.recorder, || gauge(name, about)).set(value);
    }

    /// An operator's act is durable.
    pub(crate) fn record_operator_action(&self, act: OperatorActionKind) {
        if let Some((counter, _)) = self.acts.iter().find(|(_, known)| *known == act) {
            counter.increment(1);
        }
    }

    /// Takes over the state machine's numbers.
    #[expect(clippy::cast_precision_loss, reason = "shown, not counted with")]
    pub(crate) fn observe(&self, stats: &Stats, now: &Gauges, queue_length: usize) {
        for (counter, read) in &self.counters {
            counter.absolute(read(stats));
        }
        for (counter, outcome, reason) in &self.decided {
            counter.absolute(stats.decided.get(*outcome).and_then(|row| row.get(*reason)).copied().unwrap_or_default());
        }
        for (gauge, read) in &self.gauges {
            gauge.set(read(stats, now));
        }
        for (gauge, at) in &self.live {
            gauge.set(now.live.get(*at).copied().unwrap_or_default() as f64);
        }
        for (gauge, at) in &self.preserved {
            gauge.set(now.preserved.get(*at).copied().unwrap_or_default() as f64);
        }
        self.queue_length.set(queue_length as f64);
    }

    /// Everything as Prometheus text.
    #[expect(clippy::cast_precision_loss, reason = "shown, not counted with")]
    pub(crate) fn render(&self) -> String {
        let stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        let stores: Vec<_> = stores.iter().filter_map(Weak::upgrade).collect();
        if !stores.is_empty() {
            self.store_log_bytes.set(stores.iter().map(|store| store.log_bytes()).sum::<u64>() as f64);
            self.store_short_of_room.set(f64::from(stores.iter().any(|store| store.is_low_on_space())));
        }
        metrics::with_local_recorder(&*self.recorder, || self.http.publish());
        self.process.observe();
        self.log_lines_dropped.absolute(log::dropped_lines());
        let mut text = self.handle.render();
        self.http.render_latencies(&mut text);
        text
    }
}

fn gauge(name: &'static str, about: &'static str) -> Gauge {
    metrics::describe_gauge!(name, about);
    metrics::gauge!(name)
}

fn counter(name: &'static str, about: &'static str) -> Counter {
    metrics::describe_counter!(name, about);
    metrics::counter!(name)
}

fn histogram(name: &'static str, unit: Unit, about: &'static str) -> Histogram {
    metrics::describe_histogram!(name, unit, about);
    metrics::histogram!(name)
}

fn backups(result: &'static str) -> Counter {
    metrics::describe_counter!(BACKUPS, "Backups by result: sent (complete) or broken (interrupted).");
    metrics::counter!(BACKUPS, "result" => result)
}

fn by_state(name: &'static str, about: &'static str, states: &[TxnState]) -> Vec<(Gauge, usize)> {
    metrics::describe_gauge!(name, about);
    states.iter().enumerate().map(|(at, state)| (metrics::gauge!(name, "state" => state.as_str()), at)).collect()
}

fn acts() -> Vec<(Counter, OperatorActionKind)> {
    let name = "ratified_operator_acts_total";
    metrics::describe_counter!(name, "Operator actions by kind; `ratify audit` has the details.");
    OperatorActionKind::ALL.iter().map(|act| (metrics::counter!(name, "act" => act.as_str()), *act)).collect()
}

fn decided() -> Vec<(Counter, usize, usize)> {
    let name = "ratified_transactions_decided_total";
    metrics::describe_counter!(name, "Decided transactions, by outcome and reason.");
    let mut rows = Vec::new();
    for (o, outcome) in Outcome::ALL.iter().enumerate() {
        for (r, reason) in EndReason::ALL.iter().enumerate() {
            let counter = metrics::counter!(name, "outcome" => outcome.as_str(), "reason" => reason.as_str());
            rows.push((counter, o, r));
        }
    }
    rows
}

fn counters() -> Vec<CounterRow> {
    let lookup = "ratified_outcome_lookups_total";
    metrics::describe_counter!(lookup, "Outcome lookups by result: hit, missed or expired.");
    let evicted = "ratified_outcomes_evicted_total";
    metrics::describe_counter!(evicted, "Outcomes dropped: by count, by max_outcomes_per_client, by age.");
    vec![
        (counter("ratified_transactions_begun_total", "Transactions begun."), |s| s.begun),
        (counter("ratified_replays_total", "Repeated requests that returned `replayed: true`."), |s| s.replays),
        (metrics::counter!(lookup, "result" => "hit"), |s| s.lookup_hits),
        (metrics::counter!(lookup, "result" => "missed"), |s| s.lookup_misses),
        (metrics::counter!(lookup, "result" => "expired"), |s| s.lookup_expired),
        (
            counter("ratified_fenced_calls_total", "Requests rejected because a newer owner has opened the client."),
            |s| s.fenced_calls,
        ),
        (counter("ratified_checks_told_total", "Half-message checks delivered to groups."), |s| s.checks_told),
        (counter("ratified_checks_unknown_total", "Half-message checks with the result UNKNOWN."), |s| {
            s.checks_unknown
        }),
        (counter("ratified_preserver_appends_total", "Outcomes appended to the preserver."), |s| s.preserver_appends),
        (counter("ratified_preserver_flush_writes_total", "Preserver flushes that wrote data."), |s| {
            s.preserver_flush_writes
        }),
        (metrics::counter!(evicted, "by" => "count"), |s| s.evicted_by_count),
        (metrics::counter!(evicted, "by" => "limit"), |s| s.evicted_by_limit),
        (metrics::counter!(evicted, "by" => "age"), |s| s.expired),
        (
            counter("ratified_stray_index_entries_total", "Dangling index entries found; above 0 indicates a bug."),
            |s| s.stray_index_entries,
        ),
    ]
}

#[expect(clippy::cast_precision_loss, reason = "shown, not counted with")]
fn gauges() -> Vec<GaugeRow> {
    let memory = "ratified_memory_bytes";
    metrics::describe_gauge!(memory, "Memory use by kind; transactions and clients exclude their strings.");
    vec![
        (metrics::gauge!(memory, "kind" => "payload"), |_, g| g.payload_bytes as f64),
        (metrics::gauge!(memory, "kind" => "outcome"), |_, g| g.outcome_bytes as f64),
        (metrics::gauge!(memory, "kind" => "transaction"), |_, g| g.transaction_bytes as f64),
        (metrics::gauge!(memory, "kind" => "client"), |_, g| g.client_bytes as f64),
        (
            gauge("ratified_payload_bytes", "Payload bytes in memory; also reported by ratified_memory_bytes."),
            |_, g| g.payload_bytes as f64,
        ),
        (gauge("ratified_clients", "Clients, without tombstones."), |_, g| g.clients as f64),
        (gauge("ratified_tombstones", "Tombstones of forgotten clients."), |_, g| g.tombstones as f64),
        (gauge("ratified_pending_acks", "Pending participant acknowledgements."), |_, g| g.pending_acks as f64),
        (gauge("ratified_checks", "PREPARED transactions with a check-back group."), |_, g| g.checks as f64),
        (gauge("ratified_waiting_requests", "Long-polling (waitMs) requests in progress."), |_, g| g.waiting as f64),
        (gauge("ratified_oldest_open_age_seconds", "Age of the oldest OPEN transaction."), |_, g| {
            g.oldest_open_ms as f64 / 1000.0
        }),
        (gauge("ratified_oldest_prepared_age_seconds", "Age of the oldest PREPARED transaction."), |_, g| {
            g.oldest_prepared_ms as f64 / 1000.0
        }),
        (
            gauge(
                "ratified_oldest_ending_age_seconds",
                "Longest wait of a decision for acknowledgements; resets when the store is loaded.",
            ),
            |_, g| g.oldest_ending_ms as f64 / 1000.0,
        ),
        (
            gauge("ratified_preserver_coalescing_ratio", "Outcomes appended per preserver flush that wrote data."),
            |s, _| s.preserver_appends as f64 / s.preserver_flush_writes.max(1) as f64,
        ),
    ]
}

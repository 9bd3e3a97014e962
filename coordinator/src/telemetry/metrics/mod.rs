//! The Prometheus metrics at `/metrics`. Each coordinator has its own recorder, so several can run in one process.
//!
//! Most metrics are updated when an event happens. The state machine keeps its own counters, which
//! [`Metrics::observe`] copies at each scrape.
//!
//! The names below omit the `ratified_` prefix. Every label has a bounded set of values. The standard `process_*`
//! metrics are included too. A *client* is a named producer of transactions, like a Kafka `transactional.id`.
//!
//! # Every coordinator
//!
//! - `transactions{state}`, `transactions_begun_total`, `transactions_decided_total{outcome,reason}`: Unfinished, begun
//!   and decided transactions.
//! - `oldest_open_age_seconds`, `oldest_prepared_age_seconds`: An age of more than a few checkpoint intervals indicates
//!   a stopped job.
//! - `oldest_ending_age_seconds`, `pending_acks`: Commits and aborts that a participant, such as a sink, has not yet
//!   applied. The age resets on restart.
//! - `checks`, `checks_told_total`, `checks_unknown_total`: Prepared transactions whose outcome the coordinator must
//!   request from their producers (check-back), checks delivered, and `UNKNOWN` results. If no checks are delivered, no
//!   producer is polling.
//! - `fenced_calls_total`: Requests from a process that was fenced because another has opened its client. Steady growth
//!   means that two jobs share a client name.
//! - `replays_total`, `outcome_lookups_total{result}`: Retried requests. Any `expired` result calls for longer
//!   retention.
//! - `preserver_entries{state}`, `outcomes_evicted_total{by}`: Retained and evicted outcomes. The *preserver* is the
//!   table of finished transactions' outcomes, from which a retry gets the original result.
//! - `preserver_appends_total`, `preserver_flush_writes_total`, `preserver_coalescing_ratio`: Outcomes, writes, and
//!   outcomes per write.
//! - `clients`, `tombstones`: Active and deleted clients.
//! - `memory_bytes{kind}`, `payload_bytes`: Memory by use. The second equals `kind="payload"`.
//! - `sync_seconds`, `batch_requests`, `batch_bytes`: Latency and size of durable writes.
//! - `store_up`: 0 while this coordinator cannot use its PostgreSQL or etcd, even if it is idle.
//! - `store_log_bytes`, `load_seconds`: The log's size, and the time to load it at startup.
//! - `disk_free_bytes`, `disk_size_bytes`, `store_short_of_room`: Disk space. The last is 1 while new work is rejected.
//! - `backups_total{result}`, `last_backup_timestamp_seconds`: Backups. The timestamp is 0 after a restart.
//! - `http_requests_total{route,method,status}`, `http_request_seconds`: Requests and latency, including long polls.
//! - `refusals_total{code}`: Rejected requests, excluding single operations within a request that carries many.
//! - `queue_length`, `waiting_requests`: Queued and long-polling requests.
//! - `connections_open`, `connections_accepted_total`, `connections_refused_total`: Connections. The last counts those
//!   rejected by the per-address limit.
//! - `accept_errors_total`: Failures to accept a connection, because file descriptors or memory ran out.
//! - `tls_failures_total`, `certificate_expires_timestamp_seconds`: Failed handshakes and certificate expiry.
//! - `reload_success`: 0 if a token or TLS file is invalid.
//! - `insecure_listener`: 1 if listening on a non-loopback address with TLS or authentication disabled.
//! - `operator_acts_total{act}`: Operator actions.
//! - `log_lines_dropped_total`: Grows if stderr is not read fast enough.
//! - `stray_index_entries_total`: Index entries that point to nothing. Any increase is a bug.
//! - `build_info{version}`: The running version.
//!
//! # On etcd
//!
//! The clients are divided among *partitions*, and one coordinator at a time owns each partition.
//!
//! - `etcd_up`: 0 while this coordinator cannot use etcd.
//! - `etcd_problem{kind}`: 1 during a problem that `ratify status` describes.
//! - `etcd_db_bytes{kind}`, `etcd_quota_bytes`: The size of the largest member. New work is rejected when `total`
//!   reaches 90% of the quota.
//! - `etcd_logins_total`, `etcd_stale_reads_total`: Authentications and stale reads.
//! - `partitions{state}`: A partition that stays `FREE` for longer than a lease leaves its clients unserved.
//! - `given_up_partitions_total{reason}`: Partitions that were released because another owner took over (`lost`), a
//!   write failed (`failed`) or the load failed (`refused`).
//! - `forwards_total{result}`, `held_calls_total`: Requests that were forwarded, or that waited for an owner.
//! - `partition_load_seconds`, `proof_seconds`: The load time at a takeover, and the latency of ownership checks.
//! - `partition_unfolded_bytes`: The size of the uncompacted log. Writes wait once it reaches four times the setting
//!   `fold_log_bytes`. Raising that setting reduces writes to etcd, but slows a takeover.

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

/// The states of unfinished transactions, in the order of `Gauges::live`.
const UNFINISHED_STATES: [TxnState; 4] = [TxnState::Open, TxnState::Prepared, TxnState::Committing, TxnState::Aborting];

// The upper bounds of the histograms' buckets.
const SYNC_SECONDS_BUCKETS: [f64; 12] = [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0, 30.0];
const BATCH_REQUESTS_BUCKETS: [f64; 10] = [1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1000.0];
const BATCH_BYTES_BUCKETS: [f64; 7] = [256.0, 1024.0, 4096.0, 16384.0, 65536.0, 1048576.0, 8388608.0];

const BACKUPS_TOTAL: &str = "ratified_backups_total";
/// The recorder's upkeep runs once per this many syncs and ownership checks. See [`Metrics::run_upkeep_if_due`].
const SYNCS_PER_UPKEEP: u32 = 256;

/// A counter, and the function that reads its value from the state machine's statistics.
type CounterRow = (Counter, fn(&Stats) -> u64);
/// A gauge, and the function that computes its value from the state machine's statistics.
type GaugeRow = (Gauge, fn(&Stats, &Gauges) -> f64);

pub(crate) struct Metrics {
    handle: PrometheusHandle,
    recorder: Arc<PrometheusRecorder>,
    process: ProcessMetrics,
    pub(crate) http: HttpMetrics,
    /// Set only in an etcd cluster.
    cluster: OnceLock<ClusterMetrics>,
    counters: Vec<CounterRow>,
    /// Each counter with its two indexes into `Stats::decided`: the outcome and the reason.
    decided: Vec<(Counter, usize, usize)>,
    operator_actions: Vec<(Counter, OperatorActionKind)>,
    gauges: Vec<GaugeRow>,
    /// Each gauge of unfinished transactions, with its index into `Gauges::live`.
    unfinished: Vec<(Gauge, usize)>,
    /// Each gauge of retained outcomes, with its index into `Gauges::preserved`.
    preserved: Vec<(Gauge, usize)>,
    queue_length: Gauge,
    log_lines_dropped: Counter,
    /// The stores of the partitions that this coordinator serves. A store is gone once its partition stops.
    stores: Mutex<Vec<Weak<StoreStatus>>>,
    /// The summed counters of the partitions that have stopped. They stay in the totals, which must never decrease.
    final_stats: Mutex<Stats>,
    store_up: Gauge,
    store_log_bytes: Gauge,
    store_low_on_space: Gauge,
    load_seconds: Gauge,
    backups_sent: Counter,
    backups_interrupted: Counter,
    last_backup: Gauge,
    reload_success: Gauge,
    insecure_listener: Gauge,
    sync_seconds: Histogram,
    ownership_check_seconds: Histogram,
    batch_requests: Histogram,
    batch_bytes: Histogram,
    /// Counts syncs and ownership checks, to schedule the upkeep.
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

    /// Creates a recorder with all metrics at zero. HTTP metrics identify a route by its index in `routes`.
    pub(crate) fn with_routes(routes: impl IntoIterator<Item = &'static str>) -> Self {
        let mut builder = PrometheusBuilder::new();
        let buckets: [(&str, &[f64]); 4] = [
            ("ratified_sync_seconds", &SYNC_SECONDS_BUCKETS),
            ("ratified_proof_seconds", &SYNC_SECONDS_BUCKETS),
            ("ratified_batch_requests", &BATCH_REQUESTS_BUCKETS),
            ("ratified_batch_bytes", &BATCH_BYTES_BUCKETS),
        ];
        for (name, bounds) in buckets {
            // This fails only for an empty list of bounds, so the fallback is never used.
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
            counters: state_machine_counters(),
            decided: decided_counters(),
            operator_actions: operator_action_counters(),
            gauges: state_machine_gauges(),
            unfinished: gauges_by_state("ratified_transactions", "Live transactions by state.", &UNFINISHED_STATES),
            preserved: gauges_by_state(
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
            store_low_on_space: gauge(
                "ratified_store_short_of_room",
                "1 if the store is out of space and rejects new transactions.",
            ),
            load_seconds: gauge("ratified_load_seconds", "Duration of the last store load."),
            backups_sent: backup_counter("sent"),
            backups_interrupted: backup_counter("broken"),
            last_backup: gauge(
                "ratified_last_backup_timestamp_seconds",
                "Start of the last complete backup, in Unix time; 0 if there was none since startup.",
            ),
            reload_success: gauge(
                "ratified_reload_success",
                "1 if the last reload of the token and certificate files succeeded.",
            ),
            insecure_listener: gauge(
                "ratified_insecure_listener",
                "1 if listening on a non-loopback address with TLS or authentication disabled.",
            ),
            sync_seconds: histogram("ratified_sync_seconds", Unit::Seconds, "Time to write and sync one batch."),
            ownership_check_seconds: histogram(
                "ratified_proof_seconds",
                Unit::Seconds,
                "Time to confirm ownership of a shared store.",
            ),
            batch_requests: histogram("ratified_batch_requests", Unit::Count, "Requests per durable write."),
            batch_bytes: histogram("ratified_batch_bytes", Unit::Bytes, "Bytes of keys and values per durable write."),
            // Starts at 1, because 0 is a multiple of `SYNCS_PER_UPKEEP` and would run an upkeep at the first sync.
            syncs: AtomicU32::new(1),
        }
    }

    pub(crate) fn enable_cluster_metrics(&self) {
        self.cluster.get_or_init(|| ClusterMetrics::new(&self.recorder));
    }

    /// Returns the cluster metrics, or `None` for a single coordinator.
    pub(crate) fn cluster(&self) -> Option<&ClusterMetrics> {
        self.cluster.get()
    }

    /// Returns whether the store of any served partition is low on space, and therefore rejects new transactions.
    pub(crate) fn is_low_on_space(&self) -> bool {
        let stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        stores.iter().filter_map(Weak::upgrade).any(|store| store.is_low_on_space())
    }

    #[expect(clippy::cast_precision_loss, reason = "metric values may be approximate")]
    pub(crate) fn record_batch(&self, requests: usize, bytes: usize) {
        self.batch_requests.record(requests as f64);
        self.batch_bytes.record(bytes as f64);
    }

    pub(crate) fn record_sync(&self, duration: Duration) {
        self.sync_seconds.record(duration.as_secs_f64());
        self.run_upkeep_if_due();
    }

    /// Records how long it took to check that this coordinator still owns the store, even if the result is unknown.
    pub(crate) fn record_ownership_check(&self, duration: Duration) {
        self.ownership_check_seconds.record(duration.as_secs_f64());
        self.run_upkeep_if_due();
    }

    /// Periodically moves the histograms' samples into their buckets.
    ///
    /// The recorder keeps each sample until an upkeep or a scrape. Memory must stay bounded even without scrapes.
    fn run_upkeep_if_due(&self) {
        let syncs = self.syncs.fetch_add(1, Ordering::Relaxed);
        if syncs.is_multiple_of(SYNCS_PER_UPKEEP) {
            self.handle.run_upkeep();
        }
    }

    /// Includes a newly served partition's store in the store metrics, until that store is dropped.
    pub(crate) fn track_store(&self, store: &Arc<StoreStatus>) {
        let mut stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        stores.retain(|store| store.strong_count() > 0);
        stores.push(Arc::downgrade(store));
    }

    /// Keeps the final counters of a partition that has stopped.
    pub(crate) fn add_final_stats(&self, stats: &Stats) {
        let mut total = self.final_stats.lock().unwrap_or_else(PoisonError::into_inner);
        *total = total.plus(stats);
    }

    /// Returns the summed counters of all partitions that have stopped.
    pub(crate) fn final_stats(&self) -> Stats {
        *self.final_stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn record_load(&self, duration: Duration) {
        self.load_seconds.set(duration.as_secs_f64());
    }

    /// Counts a backup that has ended. `started_at` is its start time if it was complete, and `None` if it was not.
    #[expect(clippy::cast_precision_loss, reason = "metric values may be approximate")]
    pub(crate) fn record_backup(&self, started_at: Option<WallTime>) {
        match started_at {
            Some(started_at) => {
                self.backups_sent.increment(1);
                self.last_backup.set(started_at.as_unix_millis() as f64 / 1000.0);
            }
            None => self.backups_interrupted.increment(1),
        }
    }

    pub(crate) fn record_reload(&self, is_success: bool) {
        self.reload_success.set(f64::from(is_success));
    }

    pub(crate) fn set_store_up(&self, is_up: bool) {
        self.store_up.set(f64::from(is_up));
    }

    pub(crate) fn set_insecure_listener(&self, is_exposed: bool) {
        self.insecure_listener.set(f64::from(is_exposed));
    }

    #[expect(clippy::cast_precision_loss, reason = "metric values may be approximate")]
    pub(crate) fn set_certificate_expiry(&self, unix_seconds: u64) {
        let help = "Expiry of the server certificate, in Unix time.";
        self.set_optional_gauge("ratified_certificate_expires_timestamp_seconds", help, unix_seconds as f64);
    }

    /// Sets a gauge that is registered on first use, so that it is absent from coordinators to which it does not apply.
    fn set_optional_gauge(&self, name: &'static str, help: &'static str, value: f64) {
        metrics::with_local_recorder(&*self.recorder, || gauge(name, help)).set(value);
    }

    /// Counts an operator action that has become durable.
    pub(crate) fn record_operator_action(&self, action: OperatorActionKind) {
        if let Some((counter, _)) = self.operator_actions.iter().find(|(_, kind)| *kind == action) {
            counter.increment(1);
        }
    }

    /// Copies the state machine's counters and gauges into the metrics. It is called before each scrape.
    #[expect(clippy::cast_precision_loss, reason = "metric values may be approximate")]
    pub(crate) fn observe(&self, stats: &Stats, gauges: &Gauges, queue_length: usize) {
        for (counter, read) in &self.counters {
            counter.absolute(read(stats));
        }
        for (counter, outcome, reason) in &self.decided {
            let count = stats.decided.get(*outcome).and_then(|by_reason| by_reason.get(*reason));
            counter.absolute(count.copied().unwrap_or_default());
        }
        for (gauge, read) in &self.gauges {
            gauge.set(read(stats, gauges));
        }
        for (gauge, index) in &self.unfinished {
            gauge.set(gauges.live.get(*index).copied().unwrap_or_default() as f64);
        }
        for (gauge, index) in &self.preserved {
            gauge.set(gauges.preserved.get(*index).copied().unwrap_or_default() as f64);
        }
        self.queue_length.set(queue_length as f64);
    }

    /// Updates the store, HTTP, process and log metrics, and returns all metrics in the Prometheus text format.
    #[expect(clippy::cast_precision_loss, reason = "metric values may be approximate")]
    pub(crate) fn render(&self) -> String {
        let stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        let stores: Vec<_> = stores.iter().filter_map(Weak::upgrade).collect();
        if !stores.is_empty() {
            self.store_log_bytes.set(stores.iter().map(|store| store.log_bytes()).sum::<u64>() as f64);
            self.store_low_on_space.set(f64::from(stores.iter().any(|store| store.is_low_on_space())));
        }
        metrics::with_local_recorder(&*self.recorder, || self.http.publish());
        self.process.observe();
        self.log_lines_dropped.absolute(log::dropped_lines());
        let mut text = self.handle.render();
        self.http.render_latencies(&mut text);
        text
    }
}

// The functions below register metrics with the current recorder, so they must run inside `with_local_recorder`.

fn gauge(name: &'static str, help: &'static str) -> Gauge {
    metrics::describe_gauge!(name, help);
    metrics::gauge!(name)
}

fn counter(name: &'static str, help: &'static str) -> Counter {
    metrics::describe_counter!(name, help);
    metrics::counter!(name)
}

fn histogram(name: &'static str, unit: Unit, help: &'static str) -> Histogram {
    metrics::describe_histogram!(name, unit, help);
    metrics::histogram!(name)
}

fn backup_counter(result: &'static str) -> Counter {
    metrics::describe_counter!(BACKUPS_TOTAL, "Backups by result: sent (complete) or broken (interrupted).");
    metrics::counter!(BACKUPS_TOTAL, "result" => result)
}

/// Registers one gauge per state, and returns each with the index of its state.
fn gauges_by_state(name: &'static str, help: &'static str, states: &[TxnState]) -> Vec<(Gauge, usize)> {
    metrics::describe_gauge!(name, help);
    states.iter().enumerate().map(|(index, state)| (metrics::gauge!(name, "state" => state.as_str()), index)).collect()
}

fn operator_action_counters() -> Vec<(Counter, OperatorActionKind)> {
    let name = "ratified_operator_acts_total";
    metrics::describe_counter!(name, "Operator actions by kind; `ratify audit` has the details.");
    OperatorActionKind::ALL.iter().map(|kind| (metrics::counter!(name, "act" => kind.as_str()), *kind)).collect()
}

/// Registers one counter per outcome and reason, and returns each with the indexes of both.
fn decided_counters() -> Vec<(Counter, usize, usize)> {
    let name = "ratified_transactions_decided_total";
    metrics::describe_counter!(name, "Decided transactions, by outcome and reason.");
    let mut rows = Vec::new();
    for (outcome_index, outcome) in Outcome::ALL.iter().enumerate() {
        for (reason_index, reason) in EndReason::ALL.iter().enumerate() {
            let counter = metrics::counter!(name, "outcome" => outcome.as_str(), "reason" => reason.as_str());
            rows.push((counter, outcome_index, reason_index));
        }
    }
    rows
}

/// Registers the counters that mirror a field of the state machine's [`Stats`] (`s`).
fn state_machine_counters() -> Vec<CounterRow> {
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
        (counter("ratified_checks_told_total", "Half-message checks delivered to groups."), |s| s.checks_delivered),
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

/// Registers the gauges that are computed from the state machine's [`Stats`] (`s`) and [`Gauges`] (`g`).
#[expect(clippy::cast_precision_loss, reason = "metric values may be approximate")]
fn state_machine_gauges() -> Vec<GaugeRow> {
    let memory = "ratified_memory_bytes";
    metrics::describe_gauge!(memory, "Memory use by kind; transactions are estimated, and clients exclude strings.");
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

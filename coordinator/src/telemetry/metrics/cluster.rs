//! The additional metrics of a coordinator in an etcd cluster: partition ownership, forwarding, and etcd's health.
//!
//! A *partition* is a set of clients (named producers, like Kafka transactional ids) that one coordinator owns at a
//! time. To *load* a partition is to read its state from etcd on becoming its owner. A request that reaches another
//! coordinator is *forwarded* to the owner.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, PoisonError, Weak},
    time::Duration,
};

use metrics::{Counter, Gauge};
use metrics_exporter_prometheus::PrometheusRecorder;
use ratified_cluster::{partition::Partition, routing::ForwardFailure};
use ratified_protocol::PartitionState;

use super::{counter, gauge};
use crate::store::{
    StoreStatus,
    etcd::{Condition, DbSize, EtcdHealth},
};

/// The metrics that are registered only with `store = "etcd"`.
pub(crate) struct ClusterMetrics {
    /// Kept in order to register a partition's gauges when it is first loaded.
    recorder: Arc<PrometheusRecorder>,
    partitions_by_state: Vec<(PartitionState, Gauge)>,
    /// Each partition that this coordinator has loaded, with its store's status and the gauge of its log size. The
    /// `Weak` pointer expires once the partition is released.
    log_sizes: Mutex<BTreeMap<Partition, (Weak<StoreStatus>, Gauge)>>,
    // Forwarded requests, by result.
    forwards_completed: Counter,
    forwards_not_owner: Counter,
    forwards_unreachable: Counter,
    forwards_interrupted: Counter,
    waits_for_owner: Counter,
    // Partitions that were released unexpectedly, by cause.
    lost_ownerships: Counter,
    write_failures: Counter,
    load_failures: Counter,
    db_total: Gauge,
    db_in_use: Gauge,
    db_quota: Gauge,
    etcd: HealthMetrics,
}

/// Why a coordinator had to give up a partition.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PartitionFailure {
    /// Another coordinator took it over.
    LostOwnership,
    /// It could not be loaded.
    Load,
    /// A write to etcd failed, or the partition's writer thread did.
    Other,
}

/// Metrics that are read from [`EtcdHealth`] at each scrape.
struct HealthMetrics {
    source: OnceLock<Arc<EtcdHealth>>,
    up: Gauge,
    problems: Vec<(Condition, Gauge)>,
    logins: Counter,
    stale_reads: Counter,
}

impl HealthMetrics {
    fn register() -> Self {
        let problem = "ratified_etcd_problem";
        metrics::describe_gauge!(problem, "1 while etcd has this kind of problem; `ratify status` gives the remedy.");
        Self {
            source: OnceLock::new(),
            up: gauge("ratified_etcd_up", "1 if this coordinator can use etcd; 0 if it cannot and is not ready."),
            problems: Condition::ALL.map(|kind| (kind, metrics::gauge!(problem, "kind" => kind.label()))).into(),
            logins: counter("ratified_etcd_logins_total", "Successful logins to etcd members."),
            stale_reads: counter(
                "ratified_etcd_stale_reads_total",
                "Stale etcd reads that were discarded and retried.",
            ),
        }
    }

    /// Copies the current health into the metrics. Does nothing until the source is set.
    fn observe(&self) {
        let Some(health) = self.source.get() else { return };
        self.up.set(u8::from(health.is_up()));
        for (kind, gauge) in &self.problems {
            gauge.set(u8::from(health.has_condition(*kind)));
        }
        self.logins.absolute(health.gateway.login_count());
        self.stale_reads.absolute(health.gateway.stale_read_count());
    }
}

impl ClusterMetrics {
    pub(super) fn new(recorder: &Arc<PrometheusRecorder>) -> Self {
        metrics::with_local_recorder(&**recorder, || Self::register(recorder))
    }

    fn register(recorder: &Arc<PrometheusRecorder>) -> Self {
        let partitions = "ratified_partitions";
        let forwards = "ratified_forwards_total";
        let given_up = "ratified_given_up_partitions_total";
        let db = "ratified_etcd_db_bytes";
        metrics::describe_gauge!(
            partitions,
            "Partitions by state: SERVING or LOADING here, HELD by another coordinator, or FREE."
        );
        metrics::describe_counter!(forwards, "Requests forwarded to a partition's owner, by result.");
        metrics::describe_counter!(
            given_up,
            "Partitions released unexpectedly: taken over (lost), after a failed write (failed) or a failed load \
             (refused)."
        );
        metrics::describe_gauge!(db, "Size of the largest etcd member's database file (total), and the part in use.");
        let state_gauge = |state: PartitionState| (state, metrics::gauge!(partitions, "state" => state.as_str()));
        let forward_counter = |result: &'static str| metrics::counter!(forwards, "result" => result);
        let given_up_counter = |reason: &'static str| metrics::counter!(given_up, "reason" => reason);
        Self {
            recorder: recorder.clone(),
            partitions_by_state: PartitionState::ALL.map(state_gauge).into(),
            log_sizes: Mutex::default(),
            forwards_completed: forward_counter("answered"),
            forwards_not_owner: forward_counter("not_owner"),
            forwards_unreachable: forward_counter("unreached"),
            // The connection failed after the request was sent.
            forwards_interrupted: forward_counter("cut"),
            waits_for_owner: counter(
                "ratified_held_calls_total",
                "Requests that waited for their partition to get an owner.",
            ),
            lost_ownerships: given_up_counter("lost"),
            write_failures: given_up_counter("failed"),
            load_failures: given_up_counter("refused"),
            db_total: metrics::gauge!(db, "kind" => "total"),
            db_in_use: metrics::gauge!(db, "kind" => "in_use"),
            db_quota: gauge(
                "ratified_etcd_quota_bytes",
                "The configured etcd_quota_bytes. New transactions are rejected at 90%.",
            ),
            etcd: HealthMetrics::register(),
        }
    }

    /// Sets the source of the etcd health metrics. Only the first call has an effect.
    pub(crate) fn set_etcd_health(&self, health: Arc<EtcdHealth>) {
        self.etcd.source.get_or_init(|| health);
    }

    /// Counts a request that was forwarded to a partition's owner. `failure` is `None` if the owner responded.
    pub(crate) fn record_forward(&self, failure: Option<ForwardFailure>) {
        let counter = match failure {
            None => &self.forwards_completed,
            Some(ForwardFailure::NotOwner) => &self.forwards_not_owner,
            Some(ForwardFailure::NotSent) => &self.forwards_unreachable,
            Some(ForwardFailure::NoResponse) => &self.forwards_interrupted,
        };
        counter.increment(1);
    }

    pub(crate) fn record_wait_for_owner(&self) {
        self.waits_for_owner.increment(1);
    }

    pub(crate) fn record_partition_failure(&self, failure: PartitionFailure) {
        let counter = match failure {
            PartitionFailure::LostOwnership => &self.lost_ownerships,
            PartitionFailure::Load => &self.load_failures,
            PartitionFailure::Other => &self.write_failures,
        };
        counter.increment(1);
    }

    /// Records how long a partition took to load, and starts reporting the size of its log.
    pub(crate) fn record_load(&self, partition: Partition, duration: Duration, store: &Arc<StoreStatus>) {
        let label = partition.to_string();
        let (load_seconds, log_size) = metrics::with_local_recorder(&*self.recorder, || {
            let load_name = "ratified_partition_load_seconds";
            // "Unfolded" means uncompacted.
            let log_size_name = "ratified_partition_unfolded_bytes";
            metrics::describe_gauge!(load_name, "Duration of this coordinator's last load of the partition.");
            metrics::describe_gauge!(
                log_size_name,
                "Size of the partition's uncompacted log in etcd; 0 if it is not served here."
            );
            let load_seconds = metrics::gauge!(load_name, "partition" => label.clone());
            let log_size = metrics::gauge!(log_size_name, "partition" => label);
            (load_seconds, log_size)
        });
        load_seconds.set(duration.as_secs_f64());
        let mut log_sizes = self.log_sizes.lock().unwrap_or_else(PoisonError::into_inner);
        log_sizes.insert(partition, (Arc::downgrade(store), log_size));
    }

    #[expect(clippy::cast_precision_loss, reason = "metric values may be approximate")]
    pub(crate) fn set_etcd_size(&self, size: &DbSize, quota: u64) {
        self.db_total.set(size.total as f64);
        self.db_in_use.set(size.in_use as f64);
        self.db_quota.set(quota as f64);
    }

    /// Updates the metrics that are computed at each scrape. `states` holds the state of every partition.
    #[expect(clippy::cast_precision_loss, reason = "metric values may be approximate")]
    pub(crate) fn observe(&self, states: &[PartitionState]) {
        self.etcd.observe();
        for (state, gauge) in &self.partitions_by_state {
            gauge.set(states.iter().filter(|other| *other == state).count() as f64);
        }
        let log_sizes = self.log_sizes.lock().unwrap_or_else(PoisonError::into_inner);
        for (store, gauge) in log_sizes.values() {
            gauge.set(store.upgrade().map_or(0, |store| store.log_bytes()) as f64);
        }
    }
}

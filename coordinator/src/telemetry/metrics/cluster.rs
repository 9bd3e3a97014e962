//! Numbers of a coordinator that shares its store with others.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, PoisonError, Weak},
    time::Duration,
};

use metrics::{Counter, Gauge};
use metrics_exporter_prometheus::PrometheusRecorder;
use ratified_cluster::{Partition, routing::ForwardFailure};
use ratified_protocol::PartitionState;

use super::{counter, gauge};
use crate::store::{
    StoreStatus,
    etcd::{Condition, DbSize, EtcdHealth},
};

/// See the module.
pub(crate) struct ClusterMetrics {
    recorder: Arc<PrometheusRecorder>,
    partitions: Vec<(PartitionState, Gauge)>,
    /// Each partition that was served here, with its unfolded bytes.
    served: Mutex<BTreeMap<Partition, (Weak<StoreStatus>, Gauge)>>,
    answered: Counter,
    not_owner: Counter,
    unreached: Counter,
    cut: Counter,
    record_wait_for_owner: Counter,
    lost: Counter,
    failed: Counter,
    refused: Counter,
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
    /// A write failed, or the writer did.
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

    fn observe(&self) {
        let Some(health) = self.source.get() else { return };
        self.up.set(u8::from(health.is_up()));
        self.problems.iter().for_each(|(kind, gauge)| gauge.set(u8::from(health.has_condition(*kind))));
        self.logins.absolute(health.gateway.login_count());
        self.stale_reads.absolute(health.gateway.stale_read_count());
    }
}

impl ClusterMetrics {
    /// Every number at zero.
    pub(super) fn new(recorder: &Arc<PrometheusRecorder>) -> Self {
        metrics::with_local_recorder(&**recorder, || Self::register(recorder))
    }

    fn register(recorder: &Arc<PrometheusRecorder>) -> Self {
        let (partitions, forwards) = ("ratified_partitions", "ratified_forwards_total");
        let (given_up, db) = ("ratified_given_up_partitions_total", "ratified_etcd_db_bytes");
        metrics::describe_gauge!(
            partitions,
            "Partitions by state: SERVING or LOADING here, HELD by another coordinator, or FREE."
        );
        metrics::describe_counter!(forwards, "Requests forwarded to a partition's owner, by result.");
        metrics::describe_counter!(
            given_up,
            "Partitions released unexpectedly: taken over (lost), after a failed write (failed) or a failed load (refused)."
        );
        metrics::describe_gauge!(db, "Size of the largest etcd member's database file (total), and the part in use.");
        let state = |state: PartitionState| (state, metrics::gauge!(partitions, "state" => state.as_str()));
        let forwarded = |result: &'static str| metrics::counter!(forwards, "result" => result);
        let reason = |reason: &'static str| metrics::counter!(given_up, "reason" => reason);
        Self {
            recorder: recorder.clone(),
            partitions: PartitionState::ALL.map(state).into(),
            served: Mutex::default(),
            answered: forwarded("answered"),
            not_owner: forwarded("not_owner"),
            unreached: forwarded("unreached"),
            cut: forwarded("cut"),
            record_wait_for_owner: counter(
                "ratified_held_calls_total",
                "Requests that waited for their partition to get an owner.",
            ),
            lost: reason("lost"),
            failed: reason("failed"),
            refused: reason("refused"),
            db_total: metrics::gauge!(db, "kind" => "total"),
            db_in_use: metrics::gauge!(db, "kind" => "in_use"),
            db_quota: gauge(
                "ratified_etcd_quota_bytes",
                "The configured etcd_quota_bytes. New transactions are rejected at 90%.",
            ),
            etcd: HealthMetrics::register(),
        }
    }

    /// Reports this health from now on.
    pub(crate) fn set_etcd_health(&self, health: Arc<EtcdHealth>) {
        self.etcd.source.get_or_init(|| health);
    }

    /// A call was sent on; what came back, if it was no answer.
    pub(crate) fn record_forward(&self, heard: Option<ForwardFailure>) {
        let counter = match heard {
            None => &self.answered,
            Some(ForwardFailure::NotOwner) => &self.not_owner,
            Some(ForwardFailure::Unreached) => &self.unreached,
            Some(ForwardFailure::Cut) => &self.cut,
        };
        counter.increment(1);
    }

    /// A call finds nobody who serves its partition.
    pub(crate) fn record_wait_for_owner(&self) {
        self.record_wait_for_owner.increment(1);
    }

    /// A partition had to be given up.
    pub(crate) fn record_partition_failure(&self, failure: PartitionFailure) {
        let counter = match failure {
            PartitionFailure::LostOwnership => &self.lost,
            PartitionFailure::Load => &self.refused,
            PartitionFailure::Other => &self.failed,
        };
        counter.increment(1);
    }

    /// A partition is loaded.
    pub(crate) fn record_load(&self, partition: Partition, took: Duration, store: &Arc<StoreStatus>) {
        let label = partition.to_string();
        let (load, unfolded) = metrics::with_local_recorder(&*self.recorder, || {
            let (load, unfolded) = ("ratified_partition_load_seconds", "ratified_partition_unfolded_bytes");
            metrics::describe_gauge!(load, "Duration of this coordinator's last load of the partition.");
            metrics::describe_gauge!(
                unfolded,
                "Size of the partition's uncompacted log in etcd; 0 if it is not served here."
            );
            (metrics::gauge!(load, "partition" => label.clone()), metrics::gauge!(unfolded, "partition" => label))
        });
        load.set(took.as_secs_f64());
        let mut served = self.served.lock().unwrap_or_else(PoisonError::into_inner);
        served.insert(partition, (Arc::downgrade(store), unfolded));
    }

    /// What etcd says of its size.
    #[expect(clippy::cast_precision_loss, reason = "shown, not counted with")]
    pub(crate) fn set_etcd_size(&self, size: &DbSize, quota: u64) {
        self.db_total.set(size.total as f64);
        self.db_in_use.set(size.in_use as f64);
        self.db_quota.set(quota as f64);
    }

    /// How things stand, for who reads the numbers now.
    #[expect(clippy::cast_precision_loss, reason = "shown, not counted with")]
    pub(crate) fn observe(&self, states: &[PartitionState]) {
        self.etcd.observe();
        for (state, gauge) in &self.partitions {
            gauge.set(states.iter().filter(|other| *other == state).count() as f64);
        }
        let served = self.served.lock().unwrap_or_else(PoisonError::into_inner);
        for (store, gauge) in served.values() {
            gauge.set(store.upgrade().map_or(0, |store| store.log_bytes()) as f64);
        }
    }
}

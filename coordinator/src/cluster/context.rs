//! The identity, configuration and etcd client that all tasks of one coordinator node share.
//!
//! A cluster divides its clients into partitions, and each node serves some of them. A polling loop (`node.rs`) reads
//! etcd periodically to decide which ones.

use std::{sync::Arc, time::Duration};

use ratified_cluster::{
    compaction::CompactionThresholds,
    schema::{Keys, NodeId},
};

use crate::{
    config::Config,
    partitions::PartitionTable,
    store::etcd::{EtcdHealth, EtcdOptions, Gateway},
    telemetry::metrics::Metrics,
};

#[derive(Debug)]
pub(super) struct NodeContext {
    /// The configuration, with its limits scaled down to one partition.
    pub(super) config: Config,
    pub(super) gateway: Arc<Gateway>,
    pub(super) health: Arc<EtcdHealth>,
    /// The store's keys in etcd.
    pub(super) keys: Keys,
    /// This node's ID, which is random for each process.
    pub(super) node: NodeId,
    /// The URL at which other nodes reach this one.
    pub(super) url: String,
    /// Where to route the requests for each partition.
    pub(super) partition_table: Arc<PartitionTable>,
    pub(super) metrics: Arc<Metrics>,
}

impl NodeContext {
    pub(super) fn lease_ttl(&self) -> Duration {
        Duration::from_secs(self.config.etcd.lease_ttl_seconds)
    }

    /// Returns the timeout for one exchange of the polling loop with etcd. It is long enough to try two etcd members.
    pub(super) fn poll_timeout(&self) -> Duration {
        Duration::from_millis(self.config.etcd.request_timeout_ms) * 2
    }

    pub(super) fn store_options(&self) -> EtcdOptions {
        EtcdOptions {
            timeout: Duration::from_millis(self.config.storage_timeout_ms),
            max_entry_bytes: self.config.etcd.max_entry_bytes,
            compaction: CompactionThresholds {
                bytes: self.config.etcd.fold_log_bytes,
                entries: CompactionThresholds::ENTRIES,
            },
        }
    }
}

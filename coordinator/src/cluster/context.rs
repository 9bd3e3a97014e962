//! What all partitions that a node takes have in common.

use std::{sync::Arc, time::Duration};

use ratified_cluster::{Keys, NodeId, compaction::CompactionThresholds};

use crate::{
    config::Config,
    partitions::PartitionTable,
    store::etcd::{EtcdHealth, EtcdOptions, Gateway},
    telemetry::metrics::Metrics,
};

/// Who this node is, and what it works with.
#[derive(Debug)]
pub(super) struct NodeContext {
    /// As each partition is to keep to it.
    pub(super) config: Config,
    pub(super) gateway: Arc<Gateway>,
    pub(super) health: Arc<EtcdHealth>,
    pub(super) keys: Keys,
    pub(super) node: NodeId,
    /// Where this node is reached.
    pub(super) url: String,
    pub(super) partition_table: Arc<PartitionTable>,
    pub(super) metrics: Arc<Metrics>,
}

impl NodeContext {
    pub(super) fn lease_ttl(&self) -> Duration {
        Duration::from_secs(self.config.etcd.lease_ttl_seconds)
    }

    /// How long a look at the cluster, or a word to it, is tried before something else is looked after: two members of etcd are
    /// asked.
    pub(super) fn poll_timeout(&self) -> Duration {
        Duration::from_millis(self.config.etcd.request_timeout_ms) * 2
    }

    pub(super) fn store_options(&self) -> EtcdOptions {
        EtcdOptions {
            patience: Duration::from_millis(self.config.storage_timeout_ms),
            max_entry_bytes: self.config.etcd.max_entry_bytes,
            fold: CompactionThresholds {
                bytes: self.config.etcd.fold_log_bytes,
                entries: CompactionThresholds::ENTRIES,
            },
        }
    }
}

//! The value of the key `meta`: the cluster's identity, partition count and state.
//!
//! A *node* is one coordinator process. It *claims* a partition to become its owner. A *store* is all of a
//! coordinator's data, and a *migration* copies it into etcd or out of it. Restoring etcd from a snapshot can lose
//! commits, so an operator must *accept* the restore before nodes serve again.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::codec::PostcardRecord;
use crate::partition::Partitions;

/// The cluster's metadata. The first node writes it, and every claim of a partition requires it to be unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Meta {
    /// A random id, generated when the cluster is created and again when an operator accepts a restore of etcd.
    pub cluster_id: Uuid,
    /// The partition count, which never changes.
    pub partitions: Partitions,
    /// Whether nodes may serve the cluster.
    pub state: ClusterState,
}

/// The state of a cluster. Nodes claim partitions only while it is [`Ready`](Self::Ready).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClusterState {
    /// Nodes may serve requests.
    Ready,
    /// A migration is copying a store into this cluster.
    Importing,
    /// An operator has accepted a restore of etcd, and `ratifyd accept-restore` is still updating the partitions.
    Accepting,
    /// The data was migrated to another store, which replaces this one.
    Moved,
    /// etcd was restored from an older snapshot. The cluster stays halted until an operator accepts the data loss.
    Halted,
}

impl PostcardRecord for Meta {}

//! The value of the etcd key `meta`: the cluster's identity, partition count and state.
//!
//! The state determines whether the *nodes*, which are the coordinator processes, may take ownership of partitions.
//! They must wait during a migration, which copies all data into etcd or out of it. They must also wait after etcd was
//! restored from a snapshot, because that can lose commits. An operator then *accepts* the loss by running `ratifyd
//! accept-restore`, which takes the cluster from `Halted` through `Accepting` to `Ready`.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::codec::PostcardRecord;
use crate::partition::Partitions;

/// The cluster's metadata, which the first node to start creates.
///
/// A node can take a partition only if the metadata is unchanged since the node read it. A change of state therefore
/// also stops a node that has not yet seen the change from taking one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Meta {
    /// A random id, generated when the cluster is created and again when an operator accepts a restore of etcd.
    pub cluster_id: Uuid,
    /// The partition count, which never changes.
    pub partitions: Partitions,
    /// Whether nodes may serve the cluster.
    pub state: ClusterState,
}

/// The state of a cluster. Nodes take partitions only while it is [`Ready`](Self::Ready).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClusterState {
    /// Nodes may serve requests.
    Ready,
    /// A migration is copying a coordinator's data into this cluster.
    Importing,
    /// An operator has accepted a restore of etcd, and `ratifyd accept-restore` is still updating the partitions.
    Accepting,
    /// The data was migrated elsewhere, so the copy in this cluster is obsolete.
    Moved,
    /// etcd was restored from an older snapshot. The cluster stays halted until an operator accepts the data loss.
    Halted,
}

impl PostcardRecord for Meta {}

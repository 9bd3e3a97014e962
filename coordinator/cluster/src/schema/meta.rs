//! What the cluster is.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::codec::PostcardRecord;
use crate::partition::Partitions;

/// Written by the first node that serves, and compared by every claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Meta {
    /// Drawn once, when the cluster is made.
    pub cluster_id: Uuid,
    /// How many partitions there are, for ever.
    pub partitions: Partitions,
    /// Whether it may be served.
    pub state: ClusterState,
}

/// Whether a cluster may be served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClusterState {
    /// It may.
    Ready,
    /// A store is being copied into it.
    Importing,
    /// An operator has accepted that etcd was restored, and what follows from that is being written.
    Accepting,
    /// Another store has taken its place.
    Moved,
    /// etcd was restored from an older snapshot: an operator has to accept that.
    Halted,
}

impl PostcardRecord for Meta {}

//! The response to `GET /v1/cluster`: the coordinators of a cluster, and the owner of each partition.
//!
//! Each client belongs to one partition, and one coordinator at a time owns that partition and serves its requests.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::json::{MaybeKnown, WireEnum};

/// One coordinator's view of the cluster, which may be stale.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClusterResponse {
    /// The UUID of the store, the database that the coordinators share; `null` until it is known.
    pub cluster_id: Option<Uuid>,
    /// The number of partitions in the store.
    pub partitions: u16,
    /// The running coordinators.
    pub members: Vec<Member>,
    /// One entry per partition, in ascending order.
    pub owners: Vec<PartitionOwner>,
}

impl ClusterResponse {
    /// Creates the response.
    pub const fn new(
        cluster_id: Option<Uuid>,
        partitions: u16,
        members: Vec<Member>,
        owners: Vec<PartitionOwner>,
    ) -> Self {
        Self { cluster_id, partitions, members, owners }
    }
}

/// A coordinator of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Member {
    /// The id of the process. It changes with each restart.
    pub node: Uuid,
    /// The advertised URL.
    pub url: String,
    /// The coordinator's version.
    pub version: String,
    /// Whether the coordinator is shutting down and handing its partitions over.
    pub leaving: bool,
}

impl Member {
    /// Creates a member that is not leaving.
    pub const fn new(node: Uuid, url: String, version: String) -> Self {
        Self { node, url, version, leaving: false }
    }
}

/// A partition and its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PartitionOwner {
    /// The partition number.
    pub partition: u16,
    /// The partition's state.
    pub state: MaybeKnown<PartitionState>,
    /// The owner's URL; `null` without an owner, or on a single node with its embedded database.
    pub url: Option<String>,
    /// The number of times that a coordinator has taken the partition over and read its state. It only grows, so a
    /// lower number reveals a rollback.
    #[serde(rename = "loads")]
    pub load_count: u64,
}

impl PartitionOwner {
    /// Creates an entry without an owner URL.
    pub fn new(partition: u16, state: PartitionState, load_count: u64) -> Self {
        Self { partition, state: state.into(), url: None, load_count }
    }
}

/// A partition's state, as the responding coordinator sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PartitionState {
    /// No coordinator owns the partition.
    Free,
    /// Another coordinator owns the partition, and may still be loading it.
    Held,
    /// The responding coordinator is loading the partition.
    Loading,
    /// The responding coordinator serves the partition.
    Serving,
}

impl PartitionState {
    /// Every state.
    pub const ALL: [Self; 4] = [Self::Free, Self::Held, Self::Loading, Self::Serving];

    /// Returns the state's name on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Free => "FREE",
            Self::Held => "HELD",
            Self::Loading => "LOADING",
            Self::Serving => "SERVING",
        }
    }
}

impl WireEnum for PartitionState {
    const WORDS: &'static [Self] = &Self::ALL;

    fn word(self) -> &'static str {
        self.as_str()
    }
}

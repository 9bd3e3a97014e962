//! The *claim*: the value of the etcd key `claims/<partition>`, which names the owner of a partition and fences all
//! earlier owners.
//!
//! The owner is a coordinator process, or *node*. After it has written its claim, it *loads* the partition's data from
//! etcd. Each term of ownership is therefore called a *load*, and has a number.

use std::fmt;

use ratified_protocol::LoadNonce;
use serde::{Deserialize, Serialize, Serializer, de};
use uuid::Uuid;

use super::{NodeId, codec::PostcardRecord};

/// The record of a partition's owner.
///
/// Every write to the partition compares the stored claim byte for byte, and no two claims are equal. etcd therefore
/// rejects a write under an earlier claim, even if the same node made both claims.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// The load number, which grows with each claim like a leader epoch in Kafka. It is at least the etcd revision at
    /// which the node decided to claim, so the numbering does not start over in a restored etcd.
    pub load_count: u64,
    /// The owner, or the last owner if the partition was released.
    pub node: NodeId,
    /// The URL of that node.
    pub url: String,
    /// Whether the node still holds the partition or has released it.
    pub state: ClaimState,
    /// A random value that makes this claim unique.
    #[serde(with = "nonce")]
    pub nonce: LoadNonce,
}

/// Whether a claim is held or released.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClaimState {
    /// The claim's node owns the partition for as long as it is a member of the cluster.
    Held,
    /// The partition was released, and any member may claim it.
    Free,
}

impl PostcardRecord for Claim {}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            ClaimState::Held => write!(f, "load {} of {}", self.load_count, self.url),
            ClaimState::Free => write!(f, "load {}, released by {}", self.load_count, self.url),
        }
    }
}

/// Stores a nonce as 16 bytes. Its own serde form is text, for the HTTP API.
mod nonce {
    use super::{Deserialize, LoadNonce, Serialize, Serializer, Uuid, de};

    pub(super) fn serialize<S: Serializer>(nonce: &LoadNonce, serializer: S) -> Result<S::Ok, S::Error> {
        nonce.as_bytes().serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: de::Deserializer<'de>>(deserializer: D) -> Result<LoadNonce, D::Error> {
        <[u8; 16]>::deserialize(deserializer).map(|bytes| LoadNonce::new(Uuid::from_bytes(bytes)))
    }
}

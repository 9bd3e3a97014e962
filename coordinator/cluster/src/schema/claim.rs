//! Who owns a partition.

use std::fmt;

use ratified_protocol::LoadNonce;
use serde::{Deserialize, Serialize, Serializer, de};
use uuid::Uuid;

use super::{NodeId, codec::PostcardRecord};

/// Who owns a partition. Whatever is written to the partition compares it, byte by byte; no two are equal, so that
/// nothing of an earlier owner, or of the same node's earlier claim, can land.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// The number of the load that it was made for. Grows with each claim, and is greater than the revision that the
    /// claim was decided at: it does not begin anew in an etcd that was restored.
    pub loads: u64,
    /// Whose it is, or was.
    pub node: NodeId,
    /// Where that node is reached.
    pub url: String,
    /// Whether it still is.
    pub tenure: ClaimState,
    /// Drawn at random for it.
    #[serde(with = "nonce")]
    pub nonce: LoadNonce,
}

/// Whether a partition is owned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClaimState {
    /// By the node of the claim.
    Held,
    /// Its owner has given it up.
    Free,
}

impl PostcardRecord for Claim {}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.tenure {
            ClaimState::Held => write!(f, "load {} of {}", self.loads, self.url),
            ClaimState::Free => write!(f, "load {}, released by {}", self.loads, self.url),
        }
    }
}

/// A nonce as sixteen bytes; on the wire it is text.
mod nonce {
    use super::{Deserialize, LoadNonce, Serialize, Serializer, Uuid, de};

    pub(super) fn serialize<S: Serializer>(nonce: &LoadNonce, serializer: S) -> Result<S::Ok, S::Error> {
        nonce.as_bytes().serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: de::Deserializer<'de>>(deserializer: D) -> Result<LoadNonce, D::Error> {
        <[u8; 16]>::deserialize(deserializer).map(|bytes| LoadNonce::new(Uuid::from_bytes(bytes)))
    }
}

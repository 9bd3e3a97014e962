//! What a node has of a partition that it owns: every write to it carries this.

use bytes::Bytes;

use crate::{
    etcd::Compare,
    machine::{MachineError, WriteApplied},
    partition::Partition,
    schema::{Claim, Keys, Record, Stored},
};

/// A partition and the claim by which it is owned.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct FencingToken {
    keys: Keys,
    partition: Partition,
    claim: Stored<Claim>,
}

impl FencingToken {
    pub(crate) const fn new(keys: Keys, partition: Partition, claim: Stored<Claim>) -> Self {
        Self { keys, partition, claim }
    }

    /// Which partition.
    pub const fn partition(&self) -> Partition {
        self.partition
    }

    /// By which claim.
    pub const fn claim(&self) -> &Claim {
        &self.claim.record
    }

    /// Where everything lies.
    pub const fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(crate) fn claim_key(&self) -> Bytes {
        self.keys.claim(self.partition)
    }

    /// The claim as it is written.
    pub(crate) fn claim_bytes(&self) -> Bytes {
        self.claim.bytes.clone()
    }

    /// What a write is bound to.
    pub(crate) fn claim_compare(&self) -> Compare {
        Compare::Equals(self.claim_key(), self.claim_bytes())
    }

    /// Whether the claim that was read is this one.
    pub(crate) fn is_same_claim(&self, found: Option<&Bytes>) -> bool {
        found == Some(&self.claim.bytes)
    }

    /// The partition has another claim.
    pub(crate) fn fenced_error(&self, found: Option<&Bytes>, landed: WriteApplied) -> MachineError {
        // One that cannot be read is one of a newer program.
        let found = found.and_then(|bytes| Claim::decode(&self.claim_key(), bytes).ok()).map(Box::new);
        MachineError::Lost { found, landed }
    }
}

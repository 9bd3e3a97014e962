//! The fencing token that a partition's owner attaches to every write.

use bytes::Bytes;

use crate::{
    etcd::Compare,
    machine::{MachineError, WriteApplied},
    partition::Partition,
    schema::{Claim, Keys, Record, Stored},
};

/// A partition, and the claim under which this node owns it.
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

    /// Returns the owned partition.
    pub const fn partition(&self) -> Partition {
        self.partition
    }

    /// Returns the owner's claim.
    pub const fn claim(&self) -> &Claim {
        &self.claim.record
    }

    /// Returns the builder of the cluster's etcd keys.
    pub const fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(crate) fn claim_key(&self) -> Bytes {
        self.keys.claim(self.partition)
    }

    pub(crate) fn claim_bytes(&self) -> Bytes {
        self.claim.bytes.clone()
    }

    /// Returns the compare that every write to the partition must include.
    pub(crate) fn claim_compare(&self) -> Compare {
        Compare::Equals(self.claim_key(), self.claim_bytes())
    }

    /// Returns whether the value read from the claim's key is this token's claim. `None` means that the key is missing.
    pub(crate) fn is_same_claim(&self, found: Option<&Bytes>) -> bool {
        found == Some(&self.claim.bytes)
    }

    /// Returns the error for an owner that read `found` instead of its own claim.
    pub(crate) fn fenced_error(&self, found: Option<&Bytes>, applied: WriteApplied) -> MachineError {
        // A claim that cannot be decoded was written by a newer release. It fences this node all the same.
        let found = found.and_then(|bytes| Claim::decode(&self.claim_key(), bytes).ok()).map(Box::new);
        MachineError::Lost { found, landed: applied }
    }
}

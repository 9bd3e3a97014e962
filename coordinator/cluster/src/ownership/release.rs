//! Releases a partition by marking its claim as free. Other nodes then need not wait for this node's lease to expire.

use bytes::Bytes;
use ratified_protocol::LoadNonce;

use super::FencingToken;
use crate::{
    etcd::{Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    partition::Partition,
    schema::{Claim, ClaimState, Keys, Record, Stored},
};

/// Frees a partition, if this node's claim is still current.
///
/// The caller must have stopped writing to the partition, because the release replaces the claim on which those writes
/// are conditional. This includes the owner's last log entry, which saves the partition's current time for the next
/// owner. The caller must wait until that entry is durable, or give up on it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReleasePartition {
    token: FencingToken,
    /// The encoded claim that marks the partition as free.
    free_claim: Bytes,
}

impl ReleasePartition {
    /// Creates a release of the token's partition. `nonce` must be a new random value, which keeps the free claim
    /// different from every other claim.
    pub fn new(token: FencingToken, nonce: LoadNonce) -> Self {
        let free = Claim { state: ClaimState::Free, nonce, ..token.claim().clone() };
        Self { token, free_claim: free.encode() }
    }

    /// Creates a release for a node that has stopped serving the partition and dropped its token, but that etcd still
    /// names as the owner. This happens if its first release never reached etcd. `claim` comes from the node's latest
    /// snapshot of the cluster. See [`OwnershipChange::Release`](super::OwnershipChange::Release).
    pub fn from_view(keys: Keys, partition: Partition, claim: Stored<Claim>, nonce: LoadNonce) -> Self {
        Self::new(FencingToken::new(keys, partition, claim), nonce)
    }
}

impl Machine for ReleasePartition {
    type Done = ();

    fn command(&self) -> Txn {
        let key = self.token.claim_key();
        Txn {
            compares: vec![self.token.claim_compare()],
            then: vec![Op::put(key.clone(), self.free_claim.clone())],
            otherwise: vec![Op::get(key)],
        }
    }

    fn handle_response(&mut self, _: TxnResponse) -> Result<Progress<()>, MachineError> {
        // A failed compare means that the claim was already replaced. Either way, this node is no longer the owner.
        Ok(Progress::Done(()))
    }
}

//! Giving a partition up: others may take it at once, not only when the lease has run out.

use bytes::Bytes;
use ratified_protocol::LoadNonce;

use super::FencingToken;
use crate::{
    etcd::{Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    partition::Partition,
    schema::{Claim, ClaimState, Keys, Record, Stored},
};

/// Frees a partition, if the claim is still ours. Nothing may be written to it any more by then: the last batch, with the
/// uptime, has landed, or whether it has is not asked any more.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReleasePartition {
    token: FencingToken,
    free: Bytes,
}

impl ReleasePartition {
    /// Frees this one. The nonce must have been drawn at random for it.
    pub fn new(hold: FencingToken, nonce: LoadNonce) -> Self {
        let free = Claim { tenure: ClaimState::Free, nonce, ..hold.claim().clone() };
        Self { token: hold, free: free.encode() }
    }

    /// Frees what a node holds by a claim that it knows only from a view: see [`super::Act::Release`].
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
            then: vec![Op::put(key.clone(), self.free.clone())],
            otherwise: vec![Op::get(key)],
        }
    }

    fn answer(&mut self, _: TxnResponse) -> Result<Progress<()>, MachineError> {
        // Ours no more, by whatever it was.
        Ok(Progress::Done(()))
    }
}

//! Ends a migration: updates the cluster's metadata, provided that the migration still holds every claim.

use ratified_protocol::LoadNonce;

use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    membership::View,
    ownership::FencingToken,
    partition::Partition,
    schema::{ClusterState, Keys, Meta, Record, Stored},
};

/// Brings a cluster to its next state if these claims still own their partitions; whether it did.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct FinishMigration {
    keys: Keys,
    seen: Stored<Meta>,
    wanted: Stored<Meta>,
    tokens: Vec<FencingToken>,
}

impl FinishMigration {
    /// Makes this of the cluster that was seen so.
    pub fn new(keys: Keys, seen: Stored<Meta>, wanted: Meta, holds: Vec<FencingToken>) -> Self {
        Self { keys, seen, wanted: Stored { bytes: wanted.encode(), record: wanted }, tokens: holds }
    }
}

impl Machine for FinishMigration {
    type Done = bool;

    fn command(&self) -> Txn {
        let meta = self.keys.meta();
        let mut compares = vec![Compare::Equals(meta.clone(), self.seen.bytes.clone())];
        compares.extend(self.tokens.iter().map(FencingToken::claim_compare));
        let first = self.keys.claim(Partition::FIRST);
        let then = vec![Op::put(meta.clone(), self.wanted.bytes.clone())];
        Txn { compares, then, otherwise: vec![Op::get(meta), Op::get(first)] }
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<bool>, MachineError> {
        // An earlier attempt may have landed, and its answer was lost. A cluster that is ready may have an owner by now.
        let is_ready = self.wanted.record.state == ClusterState::Ready;
        let is_ours = is_ready || self.tokens.first().is_none_or(|hold| hold.is_same_claim(answer.value(1)));
        let has_landed = answer.value(0) == Some(&self.wanted.bytes) && is_ours;
        Ok(Progress::Done(answer.succeeded || has_landed))
    }
}

/// The claims of a cluster, if all of them are of the move that has drawn this nonce.
pub fn tokens_for_nonce(keys: &Keys, view: &View, nonce: LoadNonce) -> Option<Vec<FencingToken>> {
    let hold = |partition: Partition| {
        let claim = view.claims.get(&partition).filter(|claim| claim.record.nonce == nonce)?;
        Some(FencingToken::new(keys.clone(), partition, claim.clone()))
    };
    view.meta.record.partitions.all().map(hold).collect()
}

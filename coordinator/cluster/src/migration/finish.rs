//! Ends a *migration*, which copies a coordinator's data into etcd or out of it. This last step sets the cluster's
//! state in its metadata: to `Ready` after an import, or to `Moved` after an export.
//!
//! The step is only correct if nobody else has changed the data during the copy. The migration therefore began by
//! writing each partition's *claim*, the etcd value that names its owner, and kept a copy in a `FencingToken`. Any
//! other writer must replace a claim first. If all claims are unchanged, so is the data.

use ratified_protocol::LoadNonce;

use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    membership::View,
    ownership::FencingToken,
    partition::Partition,
    schema::{ClusterState, Keys, Meta, Record, Stored},
};

// If a condition (*compare*) fails, etcd runs two reads instead. These are their indexes in the response.
const META_READ: usize = 0;
const FIRST_CLAIM_READ: usize = 1;

/// Replaces the cluster's metadata if it and the given claims are unchanged. Returns whether it was replaced.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct FinishMigration {
    keys: Keys,
    expected: Stored<Meta>,
    wanted: Stored<Meta>,
    tokens: Vec<FencingToken>,
}

impl FinishMigration {
    /// Creates an update of the metadata from `expected` to `wanted`. `tokens` must be in partition order.
    pub fn new(keys: Keys, expected: Stored<Meta>, wanted: Meta, tokens: Vec<FencingToken>) -> Self {
        Self { keys, expected, wanted: Stored { bytes: wanted.encode(), record: wanted }, tokens }
    }
}

impl Machine for FinishMigration {
    type Done = bool;

    fn command(&self) -> Txn {
        let meta_key = self.keys.meta();
        let mut compares = vec![Compare::Equals(meta_key.clone(), self.expected.bytes.clone())];
        compares.extend(self.tokens.iter().map(FencingToken::claim_compare));
        let first_claim_key = self.keys.claim(Partition::FIRST);
        let then = vec![Op::put(meta_key.clone(), self.wanted.bytes.clone())];
        Txn { compares, then, otherwise: vec![Op::get(meta_key), Op::get(first_claim_key)] }
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<bool>, MachineError> {
        // If a compare failed, an earlier attempt may have been applied and its response lost. Two things show that:
        // 1. The stored metadata equals `wanted`.
        // 2. Partition 0 still has this migration's claim. A rival migration could have written the same metadata, but
        //    would have replaced every claim first, so checking one is enough.
        //
        // The second check is skipped for `Ready`. Coordinators claim partitions as soon as the cluster is ready, so
        // the claim may have changed although this migration succeeded.
        let has_wanted_meta = response.value(META_READ) == Some(&self.wanted.bytes);
        let is_ready = self.wanted.record.state == ClusterState::Ready;
        let first_claim = response.value(FIRST_CLAIM_READ);
        let holds_first_claim = self.tokens.first().is_none_or(|token| token.is_same_claim(first_claim));
        let was_applied_earlier = has_wanted_meta && (is_ready || holds_first_claim);
        Ok(Progress::Done(response.succeeded || was_applied_earlier))
    }
}

/// Rebuilds the fencing tokens of an interrupted migration. `nonce` is the random value that the migration put into all
/// of its claims.
///
/// Returns `None` unless every partition still has a claim with that nonce.
pub fn tokens_for_nonce(keys: &Keys, view: &View, nonce: LoadNonce) -> Option<Vec<FencingToken>> {
    let token_for = |partition: Partition| {
        let claim = view.claims.get(&partition).filter(|claim| claim.record.nonce == nonce)?;
        Some(FencingToken::new(keys.clone(), partition, claim.clone()))
    };
    view.meta.record.partitions.all().map(token_for).collect()
}

//! Taking a partition.

use ratified_protocol::LoadNonce;

use super::FencingToken;
use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    membership::View,
    partition::Partition,
    schema::{Claim, ClaimState, CompactionState, Entry, Keys, NodeId, Part, Record, Seq, Stored},
};

/// Takes a partition that was free in a view. It fails, and nothing has happened, if the cluster was changed, if somebody
/// else was faster, if this node is no member any more, or if the holder of the claim is one again: two views of the
/// members would otherwise steal from each other in turn.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClaimPartition {
    token: FencingToken,
    compares: Vec<Compare>,
    /// Whether the partition was never owned: its log has to begin.
    is_first: bool,
}

/// What came of a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimResult {
    /// The partition is ours; it can be loaded.
    Ours(Box<FencingToken>),
    /// It is not. The next view tells more.
    Missed,
}

impl ClaimPartition {
    /// Takes a partition for a node that is reached there. The nonce must have been drawn at random for this claim.
    pub fn new(keys: Keys, view: &View, partition: Partition, node: NodeId, url: String, nonce: LoadNonce) -> Self {
        let claim = Claim { loads: view.revision.0, node, url, tenure: ClaimState::Held, nonce };
        let holder = view.claims.get(&partition).map(|old| &old.record);
        let holder = holder.filter(|old| old.tenure == ClaimState::Held && old.node != node);
        let mut compares = vec![Compare::Present(keys.member(node))];
        compares.extend(holder.map(|holder| Compare::Absent(keys.member(holder.node))));
        Self::unchanged(keys, view, partition, claim, compares)
    }

    /// Takes a partition from whoever has it, for somebody who deals with the cluster as a whole and is no member of it: to move
    /// it, or to mend it. The claim has to be free from the beginning, so that whoever lives may take it as soon as the cluster
    /// is ready; its loads are raised if they are not above all before.
    pub fn for_maintenance(keys: Keys, view: &View, partition: Partition, claim: Claim) -> Self {
        Self::unchanged(keys, view, partition, claim, Vec::new())
    }

    /// Takes it if the cluster and the claim are as they were seen.
    fn unchanged(keys: Keys, view: &View, partition: Partition, mut claim: Claim, mut compares: Vec<Compare>) -> Self {
        let (old, key) = (view.claims.get(&partition), keys.claim(partition));
        claim.loads = claim.loads.max(old.map_or(0, |old| old.record.loads).saturating_add(1));
        compares.push(Compare::Equals(keys.meta(), view.meta.bytes.clone()));
        let as_seen = |old: &Stored<Claim>| Compare::Equals(key.clone(), old.bytes.clone());
        compares.push(old.map_or_else(|| Compare::Absent(key.clone()), as_seen));
        let claim = Stored { bytes: claim.encode(), record: claim };
        Self { token: FencingToken::new(keys, partition, claim), compares, is_first: old.is_none() }
    }

    /// The partition that it takes.
    pub const fn partition(&self) -> Partition {
        self.token.partition()
    }
}

/// The entry that a log begins with.
fn first_entry(loads: u64) -> Entry {
    Entry { part: Part { loads, batch: 0, index: 0, is_last: true }, changes: Vec::new() }
}

impl Machine for ClaimPartition {
    type Done = ClaimResult;

    fn command(&self) -> Txn {
        let (keys, partition) = (self.token.keys(), self.token.partition());
        let mut then = vec![Op::put(self.token.claim_key(), self.token.claim_bytes())];
        if self.is_first {
            let entry = first_entry(self.token.claim().loads).encode(partition, Seq(0));
            then.push(Op::put(keys.entry(partition, Seq(0)), entry));
            then.push(Op::put(keys.compaction_state(partition), CompactionState::default().encode()));
        }
        Txn { compares: self.compares.clone(), then, otherwise: vec![Op::get(self.token.claim_key())] }
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<ClaimResult>, MachineError> {
        // An earlier attempt may have landed, and its answer was lost.
        let is_ours = answer.succeeded || self.token.is_same_claim(answer.value(0));
        let ours = || ClaimResult::Ours(Box::new(self.token.clone()));
        Ok(Progress::Done(if is_ours { ours() } else { ClaimResult::Missed }))
    }
}

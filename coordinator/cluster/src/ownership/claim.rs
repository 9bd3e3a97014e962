//! Takes ownership of a partition with a compare-and-swap on its claim, which fences the previous owner.
//!
//! A coordinator process, or *node*, is a *member* of the cluster while its etcd lease is alive. It decides to claim a
//! partition from its latest *view*: a snapshot of the members and the claims.

use ratified_protocol::LoadNonce;

use super::FencingToken;
use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    membership::View,
    partition::Partition,
    schema::{Claim, ClaimState, CompactionState, Entry, Keys, NodeId, Part, Record, Seq, Stored},
};

/// Claims a partition that was free in a [`View`].
///
/// The claim fails without any effect if, since the view was read:
///
/// - the cluster's metadata has changed,
/// - another node has claimed the partition,
/// - this node has lost its membership, or
/// - the previous owner has become a member again. Otherwise two nodes with different views of the members could keep
///   taking the partition from each other.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClaimPartition {
    /// The token that the node holds if the claim succeeds.
    token: FencingToken,
    compares: Vec<Compare>,
    /// Whether the partition was never claimed, so that this claim must also create its log.
    is_first_claim: bool,
}

/// The result of [`ClaimPartition`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimResult {
    /// This node owns the partition, and can load it.
    Claimed(Box<FencingToken>),
    /// The claim failed. The next view shows the partition's current state.
    Failed,
}

impl ClaimPartition {
    /// Creates a claim for `node`, which is reachable at `url`. `nonce` must be a new random value, which makes the
    /// claim unique.
    pub fn new(keys: Keys, view: &View, partition: Partition, node: NodeId, url: String, nonce: LoadNonce) -> Self {
        // `load_count` is the owner's epoch, like a Raft term. It is at least etcd's revision, so that the numbering
        // does not start over in a restored etcd. `if_unchanged` also raises it above the previous claim's epoch.
        // `state` stays `Held` until the owner releases the partition.
        let claim = Claim { load_count: view.revision.0, node, url, state: ClaimState::Held, nonce };
        let mut compares = vec![Compare::Present(keys.member(node))];
        // If the previous claim was never released and names another node, require that node's lease to have expired.
        if let Some(previous) = view.claims.get(&partition)
            && previous.record.state == ClaimState::Held
            && previous.record.node != node
        {
            compares.push(Compare::Absent(keys.member(previous.record.node)));
        }
        Self::if_unchanged(keys, view, partition, claim, compares)
    }

    /// Creates a claim for a command that migrates or repairs the whole cluster. The command is not a member, and takes
    /// the partition from any owner.
    ///
    /// `claim` must be [`ClaimState::Free`]. It fences the previous owner all the same, because it replaces that
    /// owner's claim. It needs no release: any member can take the partition as soon as the cluster is ready. If
    /// necessary, its epoch (`load_count`) is raised above that of the previous claim.
    pub fn for_maintenance(keys: Keys, view: &View, partition: Partition, claim: Claim) -> Self {
        Self::if_unchanged(keys, view, partition, claim, Vec::new())
    }

    /// Creates a claim that requires `compares` to hold, and the metadata and the previous claim to match `view`.
    fn if_unchanged(
        keys: Keys,
        view: &View,
        partition: Partition,
        mut claim: Claim,
        mut compares: Vec<Compare>,
    ) -> Self {
        let previous = view.claims.get(&partition);
        let previous_loads = previous.map_or(0, |previous| previous.record.load_count);
        claim.load_count = claim.load_count.max(previous_loads.saturating_add(1));

        let claim_key = keys.claim(partition);
        compares.push(Compare::Equals(keys.meta(), view.meta.bytes.clone()));
        compares.push(match previous {
            Some(previous) => Compare::Equals(claim_key, previous.bytes.clone()),
            None => Compare::Absent(claim_key),
        });
        let claim = Stored { bytes: claim.encode(), record: claim };
        Self { token: FencingToken::new(keys, partition, claim), compares, is_first_claim: previous.is_none() }
    }

    /// Returns the partition being claimed.
    pub const fn partition(&self) -> Partition {
        self.token.partition()
    }
}

/// Returns the first entry of a new log: batch 0, with no changes, written at the epoch `load_count`. It ensures that a
/// log is never empty, so an owner that finds no entries knows that the log was lost.
fn first_entry(load_count: u64) -> Entry {
    Entry { part: Part { load_count, batch: 0, index: 0, is_last: true }, changes: Vec::new() }
}

impl Machine for ClaimPartition {
    type Done = ClaimResult;

    fn command(&self) -> Txn {
        let keys = self.token.keys();
        let partition = self.token.partition();
        let mut then = vec![Op::put(self.token.claim_key(), self.token.claim_bytes())];
        // The first claim also creates the partition's log, and the key that tracks the log's compaction.
        if self.is_first_claim {
            let entry = first_entry(self.token.claim().load_count).encode(partition, Seq(0));
            then.push(Op::put(keys.entry(partition, Seq(0)), entry));
            then.push(Op::put(keys.compaction_state(partition), CompactionState::default().encode()));
        }
        Txn { compares: self.compares.clone(), then, otherwise: vec![Op::get(self.token.claim_key())] }
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<ClaimResult>, MachineError> {
        // If a condition failed, etcd read the stored claim instead (result 0). If that is this claim, an earlier
        // attempt was applied and its response was lost.
        let is_ours = response.succeeded || self.token.is_same_claim(response.value(0));
        let result = if is_ours { ClaimResult::Claimed(Box::new(self.token.clone())) } else { ClaimResult::Failed };
        Ok(Progress::Done(result))
    }
}

//! What a node could do wrong. Each rule of the cluster is there for one of these.

use bytes::Bytes;
use ratified_cluster::etcd::{Compare, Op, Revision, Txn};

use crate::model::task::TaskKind;

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// Writes are not bound to the claim.
    NoClaimCompare,
    /// Writes are bound to the revision of the claim, which a restored etcd gives out again.
    ComparesRevision,
    /// Two claims of a node are equal.
    EqualClaims,
    /// A load reads what was there before the claim.
    ReadsBeforeClaim,
    /// Requests are carried out before the load record has landed.
    ServesBeforeLoadRecord,
    /// An append without an answer counts as not landed.
    SeqReused,
    /// An append without an answer counts as landed.
    SeqSkipped,
    /// A load takes what is there of a batch whose owner died in the midst of it.
    LoadsIncompleteBatch,
    /// An append is not bound to the entry before it.
    NoPredecessorCompare,
    /// A fold takes the batch that is under way.
    CompactsUnacknowledged,
    /// The log is cut before its records are in the map.
    TruncatesEarly,
    /// A fold is not bound to the count of the folds.
    NoCompactionCountCompare,
    /// A write that was under way counts as proof.
    ConfirmsByEarlierAppend,
    /// What was forwarded is forwarded again.
    ForwardsTwice,
    /// A node has another number of partitions, and nobody compares.
    WrongPartitionCount,
    /// A page leaves out a partition that does not answer.
    PartialPage,
    /// A cursor of another load counts.
    CursorOfOtherLoad,
    /// An answer names the load of another partition.
    WrongStoreId,
}

impl Defect {
    /// Each fault with a seed that finds it. If a change moves it, the test tries other seeds and prints the one to record.
    pub(crate) const ALL: [(Self, u64); 18] = [
        (Self::NoClaimCompare, 5),
        (Self::ComparesRevision, 3),
        (Self::EqualClaims, 0),
        (Self::ReadsBeforeClaim, 5),
        (Self::ServesBeforeLoadRecord, 45),
        (Self::SeqReused, 213),
        (Self::SeqSkipped, 334),
        (Self::LoadsIncompleteBatch, 100),
        (Self::NoPredecessorCompare, 0),
        (Self::CompactsUnacknowledged, 0),
        (Self::TruncatesEarly, 0),
        (Self::NoCompactionCountCompare, 1),
        (Self::ConfirmsByEarlierAppend, 213),
        (Self::ForwardsTwice, 20),
        (Self::WrongPartitionCount, 10),
        (Self::PartialPage, 10),
        (Self::CursorOfOtherLoad, 0),
        (Self::WrongStoreId, 10),
    ];
}

/// Makes of a transaction what a node with this fault would ask for; `before` is a revision at which its partition had another owner.
pub(crate) fn apply_defect(fault: Option<Defect>, work: TaskKind, before: Option<Revision>, txn: &mut Txn) {
    let drop_compares = |txn: &mut Txn, of: &str| {
        let is_of = |key: &Bytes| key.starts_with(of.as_bytes());
        txn.compares.retain(|compare| match compare {
            Compare::Equals(key, _) | Compare::Present(key) => !is_of(key),
            Compare::Absent(_) => true,
        });
    };
    match (fault, work) {
        (Some(Defect::NoClaimCompare), TaskKind::Append | TaskKind::Compact) => drop_compares(txn, "r/claims/"),
        (Some(Defect::NoPredecessorCompare), TaskKind::Append) => drop_compares(txn, "r/log/"),
        (Some(Defect::NoCompactionCountCompare), TaskKind::Compact) => drop_compares(txn, "r/fold/"),
        (Some(Defect::ReadsBeforeClaim), TaskKind::Load) => {
            for op in &mut txn.then {
                if let Op::Range { keys, at, .. } = op
                    && !keys.from.starts_with(b"r/claims/")
                {
                    *at = before.or(*at);
                }
            }
        }
        _ => {}
    }
}

//! Planted defects: deliberate bugs in the simulated coordinator nodes. Each one removes a safety rule of the protocol,
//! and an invariant must detect the result.
//!
//! In the correct protocol, a node takes over a partition in three steps:
//!
//! 1. It writes its *claim*, a unique etcd value that names the owner. Each later write is an etcd transaction that
//!    compares the stored claim with this one, so a newer claim fences the node.
//! 2. It *loads* the partition: it reads the records from etcd, and replays the partition's log over them.
//! 3. It appends its *load number*, an owner epoch like a Raft term, to the log. Then it serves requests.

use ratified_cluster::etcd::{Compare, Op, Revision, Txn};

use crate::model::task::TaskKind;

/// A bug that is enabled for one whole run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// Appends and compactions do not compare the claim, so a fenced owner can still write.
    NoClaimCompare,
    /// Writes compare the claim's revision (etcd's global write counter at the time of the claim) instead of its value.
    /// A restored etcd reuses revisions, so a new claim can get the old claim's revision, and etcd then accepts the old
    /// owner's delayed writes.
    ComparesRevision,
    /// A node reuses its load number and the random part of its claim, so two of its claims have the same value. A
    /// delayed write from its earlier ownership then passes the compare.
    EqualClaims,
    /// A load reads at a revision from before the claim, and can miss the previous owner's last writes.
    ReadsBeforeClaim,
    /// An owner serves requests before the append of its load number is durable. Responses carry that number, and users
    /// send it back. If the append is lost, the next owner does not know the number, and reports data loss.
    ServesBeforeLoadRecord,
    /// An owner assumes that a timed-out append was not applied, and reuses its log position. If that append was
    /// applied after all, the owner finds an entry that it did not expect.
    SeqReused,
    /// An owner assumes that a timed-out append was applied, and continues after its log position. If that append was
    /// lost, the owner acknowledges changes that are not in the log.
    SeqSkipped,
    /// A large batch of changes takes several log entries. A load applies the first entries of a batch whose owner
    /// crashed before it wrote the last, so the batch is no longer atomic.
    LoadsIncompleteBatch,
    /// An append requires only that its log position is free, and not that the previous entry exists. Compaction frees
    /// old positions, so a delayed duplicate of an old append can then write its entry again.
    NoPredecessorCompare,
    /// A compaction copies the log's changes into the records, and then truncates the log. With this defect it also
    /// copies the batch that is still being appended, so it stores changes that may never reach the log.
    CompactsUnacknowledged,
    /// A compaction truncates the log before it has written the compacted records, so a crash in between loses them.
    TruncatesEarly,
    /// A compaction's writes are normally conditional on a counter that each of them advances, so that each applies
    /// only once. Without that condition, a delayed duplicate can overwrite a record with an older value.
    NoCompactionCountCompare,
    /// A successful append proves that the node was still the owner at some time after the append began. This defect
    /// also accepts it as proof for requests that arrived later. The node may have been fenced before they arrived, and
    /// then returns stale state.
    ConfirmsByEarlierAppend,
    /// A node forwards a request that another node forwarded to it, so nodes with different views can form a loop.
    ForwardsTwice,
    /// Some nodes use the wrong partition count, and no node checks the partition of a forwarded request. A client's
    /// requests then reach the wrong partition.
    WrongPartitionCount,
    /// A merged page of clients omits a partition that did not respond, so the listing skips that partition's clients.
    PartialPage,
    /// An owner accepts a poll cursor from another owner, which numbered the commit and abort decisions differently.
    /// The poll then skips some decisions.
    CursorOfOtherLoad,
    /// A response attributes its load number to the wrong partition. The user sends that number to that partition's
    /// owner, which does not know it, and reports data loss.
    WrongStoreId,
}

impl Defect {
    /// Each defect with a random seed whose run detects it. If that seed stops working, the test searches for another
    /// one and prints it.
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

/// Changes `txn` into the transaction that a node with this defect would send.
///
/// `kind` is the operation that `txn` belongs to. `revision_before_claim` is the etcd revision at which the node
/// decided to claim the partition, or `None` if the partition had no previous owner.
pub(crate) fn apply_defect(
    defect: Option<Defect>,
    kind: TaskKind,
    revision_before_claim: Option<Revision>,
    txn: &mut Txn,
) {
    // `r` is the cluster's key prefix in etcd. `r/fold/` holds the counter of compaction writes.
    match (defect, kind) {
        (Some(Defect::NoClaimCompare), TaskKind::Append | TaskKind::Compact) => drop_compares(txn, "r/claims/"),
        // Only the condition on the previous entry is dropped. The one that requires a free position stays.
        (Some(Defect::NoPredecessorCompare), TaskKind::Append) => drop_compares(txn, "r/log/"),
        (Some(Defect::NoCompactionCountCompare), TaskKind::Compact) => drop_compares(txn, "r/fold/"),
        (Some(Defect::ReadsBeforeClaim), TaskKind::Load) => {
            // The claim is still read at the current revision, so that the load does not fail as fenced.
            for op in &mut txn.then {
                if let Op::Range { keys, at, .. } = op
                    && !keys.from.starts_with(b"r/claims/")
                {
                    *at = revision_before_claim.or(*at);
                }
            }
        }
        _ => {}
    }
}

/// Removes the compares that require a key under `prefix` to exist or to have a given value.
fn drop_compares(txn: &mut Txn, prefix: &str) {
    txn.compares.retain(|compare| match compare {
        Compare::Equals(key, _) | Compare::Present(key) => !key.starts_with(prefix.as_bytes()),
        Compare::Absent(_) => true,
    });
}

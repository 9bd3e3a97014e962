//! Planted defects: deliberate bugs in a writer, a reader or a trim, which the simulation must detect.
//!
//! Each defect breaks one rule of the protocol, and so shows why that rule exists. The model injects them around the
//! code under test, mostly by changing or misplacing frames (the log's batches of items).
//!
//! A transaction ends with a commit or abort *marker* (`Item::End`), and is *ongoing* until then. A *snapshot*
//! (`Item::Checkpoint`) stores a writer's state before its frame, so it must be that frame's first item. A *trim*
//! removes the beginning of the log. Each append is conditional on the last frame that its writer has seen.

use bytes::Bytes;
use ratified_protocol::Outcome;
use ratified_topic::{
    Frame, Position,
    frame::{Item, TxnMarker},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// The log ignores the condition of an append.
    AppendsUnconditionally,
    /// A writer that gets no response appends its frame again, without a condition.
    RetriesBlindly,
    /// After a conflict, a writer appends its messages without checking whether a marker has ended the transaction.
    IgnoresMarkers,
    /// A committer reports a transaction as lost because its stale view lacks that transaction.
    TrustsStaleRead,
    /// A snapshot is the last item of its frame, so it follows items that it does not include.
    WritesSnapshotLast,
    /// A committer appends a commit marker without checking for an existing one.
    CommitsTwice,
    /// A trim removes frames of ongoing transactions.
    TrimsOngoing,
    /// A trim removes committed messages that a consumer has not received.
    TrimsUnread,
    /// A trim does not record itself in a snapshot for each client and consumer.
    TrimsWithoutSnapshots,
    /// A reader skips a frame that its lagging replica does not return.
    SkipsMissingFrame,
    /// A reader in log order treats ongoing transactions as aborted.
    SkipsOngoing,
}

impl Defect {
    /// Every defect, with the number of random seeds within which it must be detected. That number is at least three
    /// times the number of seeds that the detection takes.
    pub(crate) const ALL: [(Self, u64); 11] = [
        (Self::AppendsUnconditionally, 20),
        (Self::RetriesBlindly, 20),
        (Self::IgnoresMarkers, 20),
        (Self::TrustsStaleRead, 20),
        (Self::WritesSnapshotLast, 20),
        (Self::CommitsTwice, 20),
        (Self::TrimsOngoing, 20),
        (Self::TrimsUnread, 20),
        (Self::TrimsWithoutSnapshots, 20),
        (Self::SkipsMissingFrame, 20),
        (Self::SkipsOngoing, 20),
    ];
}

/// Returns the frame with its snapshot, if it has one, moved to the end.
pub(crate) fn move_snapshot_last(bytes: &Bytes) -> Bytes {
    let mut frame = Frame::decode(bytes).unwrap();
    if matches!(frame.items[0], Item::Checkpoint(_)) {
        frame.items.rotate_left(1);
    }
    frame.encode()
}

/// Returns the frame at `at` with an abort marker added for each chunk of messages in it.
pub(crate) fn add_abort_markers(at: Position, bytes: &Bytes) -> Bytes {
    let mut frame = Frame::decode(bytes).unwrap();
    let txn_ids = frame.items.iter().filter_map(|item| match item {
        Item::Data(data) => Some(data.txn_id),
        _ => None,
    });
    let abort_marker =
        |txn_id| Item::End(TxnMarker { txn_id, outcome: Outcome::Aborted, prepared: None, first: Some(at) });
    let markers: Vec<_> = txn_ids.map(abort_marker).collect();
    frame.items.extend(markers);
    frame.encode()
}

//! What a writer, a reader or a trim could do wrong. Each rule of a lane is there for one of these.

use bytes::Bytes;
use ratified_protocol::Outcome;
use ratified_topic::{
    Frame, Position,
    frame::{Item, TxnMarker},
};

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// Frames are appended whatever stands before them.
    AppendsUnconditionally,
    /// A frame without an answer is appended again, behind what is there now.
    RetriesBlindly,
    /// A frame that came too late is appended nevertheless: nobody looks for outcomes in between.
    IgnoresMarkers,
    /// A transaction that is not to be seen is taken for lost.
    TrustsStaleRead,
    /// A checkpoint stands behind what it does not know of.
    WritesSnapshotLast,
    /// Two committers both write the outcome.
    CommitsTwice,
    /// A trim takes what transactions without outcome need.
    TrimsOngoing,
    /// A trim takes messages that were committed and not yet told.
    TrimsUnread,
    /// A trim does not tell the lanes.
    TrimsWithoutSnapshots,
    /// A reader goes on although a frame is not to be seen yet.
    SkipsMissingFrame,
    /// A reader by position takes what has no outcome for aborted.
    SkipsOngoing,
}

impl Defect {
    /// Each, and the seeds within which it is found: at least three times what it took.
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

/// The same frame, with its checkpoint at the end.
pub(crate) fn move_snapshot_last(bytes: &Bytes) -> Bytes {
    let mut frame = Frame::decode(bytes).unwrap();
    if matches!(frame.items[0], Item::Checkpoint(_)) {
        frame.items.rotate_left(1);
    }
    frame.encode()
}

/// The same frame, with an outcome for each transaction that has messages in it.
pub(crate) fn add_abort_markers(at: Position, bytes: &Bytes) -> Bytes {
    let mut frame = Frame::decode(bytes).unwrap();
    let ends = frame.items.iter().filter_map(|item| match item {
        Item::Data(data) => Some(data.txn_id),
        _ => None,
    });
    let end = |txn_id| Item::End(TxnMarker { txn_id, outcome: Outcome::Aborted, prepared: None, first: Some(at) });
    let ends: Vec<_> = ends.map(end).collect();
    frame.items.extend(ends);
    frame.encode()
}

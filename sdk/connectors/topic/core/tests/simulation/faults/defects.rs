//! Planted defects: deliberate bugs that the simulation of a topic must detect. Each breaks one rule of the protocol,
//! and so shows why that rule exists.
//!
//! The code under test is not changed. The simulation injects each defect around it, mostly by changing or misplacing
//! *frames*, the batches of items that the log appends atomically.

use bytes::Bytes;
use ratified_protocol::Outcome;
use ratified_topic_core::{Frame, Item, Position, TxnMarker};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// An append should succeed only if its writer has seen the previous frame. Here the log ignores that condition, so
    /// it stores frames that were validated against outdated state, such as the messages of a fenced writer.
    AppendsUnconditionally,
    /// A writer that gets no response appends its frame again, without a condition. If the first attempt succeeded, the
    /// frame is stored twice.
    RetriesBlindly,
    /// After a conflict, a writer appends its messages without checking whether a commit or abort marker has ended the
    /// transaction. Messages can then follow their own marker.
    IgnoresMarkers,
    /// A process that commits a transaction trusts its cached state without reading the log. If the transaction was
    /// written after that state was cached, the process does not find it, and wrongly reports it as lost.
    TrustsStaleRead,
    /// A snapshot (`Item::Snapshot`) stores a writer's state as it was before the snapshot's frame, so it must be
    /// that frame's first item. Here it is the last, so it lacks the effects of the items that precede it.
    WritesSnapshotLast,
    /// A committer appends a commit marker without checking for an existing one, so the transaction can be delivered
    /// twice.
    CommitsTwice,
    /// A trim, which deletes the log's oldest frames, ignores transactions that have no marker yet. If one commits
    /// later, its messages are gone.
    TrimsOngoing,
    /// A trim keeps only the frames from a consumer's position on. But a consumer may fetch a transaction's messages
    /// only when it reaches the commit marker. With messages at 5, the consumer at 7 and the marker at 9, the trim
    /// deletes messages that the consumer still needs.
    TrimsUnread,
    /// A trim does not first append a snapshot for each client and consumer. Their state is then lost with the deleted
    /// frames.
    TrimsWithoutSnapshots,
    /// A reader skips a frame that its lagging replica does not return, and so misses messages or markers.
    SkipsMissingFrame,
    /// A reader that should wait for a transaction's marker treats the transaction as aborted, and so drops messages
    /// that are committed later.
    SkipsOngoing,
}

impl Defect {
    /// Every defect, with the number of simulation runs (one per random seed) within which it must be detected. As a
    /// margin, that is at least three times as many runs as its detection needs.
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
    if matches!(frame.items[0], Item::Snapshot(_)) {
        frame.items.rotate_left(1);
    }
    frame.encode()
}

/// Returns the frame at `at` with an abort marker (`Item::End`) added for each chunk of messages (`Item::Data`) in it.
/// A reader that receives this frame skips those chunks at once, which simulates `SkipsOngoing`.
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

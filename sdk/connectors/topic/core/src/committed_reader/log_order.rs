//! Decides which messages a reader in *log order* may deliver. Like a `read_committed` Kafka consumer, such a reader
//! delivers each committed message at its own position, so it must read ahead to learn the message's outcome.
//!
//! For each chunk that the reader reaches:
//!
//! 1. Find the transaction's first marker after the chunk. If none is known, scan the following frames. The reader is
//!    blocked until the marker appears, as at Kafka's last stable offset or Pulsar's max read position.
//! 2. If the transaction was aborted, skip the chunk.
//! 3. If it was committed, fetch its prepare record. Deliver the chunk only if the record lists the chunk's frame.
//! 4. Check that the chunks are consecutive and, at the prepare record, that none is missing from the end.
//!
//! The markers and prepare records in memory are limited. Those that were dropped are read again when needed.

use std::collections::BTreeMap;

use bytes::Bytes;
use ratified_protocol::{Outcome, TxnId};

use super::{Next, commit_order::read_prepare_record, frame_cache::FrameCache, gaps::Gaps};
use crate::{
    frame::{Damaged, Data, Frame, Item, Place, Position, Prepared, TxnMarker},
    lane_name::LaneName,
};

const DEFAULT_MAX_MARKERS: usize = 100_000;
/// The limit on the total [weight](CachedRecord::weight) of the prepare records in memory: about 4 MB.
const MAX_RECORDS_WEIGHT: usize = 500_000;

/// The markers and prepare records that a reader in log order has found ahead of its position, the *cursor*.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    pub(crate) max_markers: usize,
    /// The lost ranges of the log. A transaction that has lost frames to these gaps is skipped as if it were aborted.
    pub(crate) gaps: Gaps,
    /// The key includes the marker's `Place`, which is the position of its frame and its index in that frame. A
    /// transaction can have several markers, and only the first after a chunk applies to that chunk.
    markers: BTreeMap<(TxnId, Place), Marker>,
    /// The position at which the scan for markers continues.
    scanned_to: Position,
    /// The scan position at which `markers` became full, or `None` while there is space.
    ///
    /// One slow transaction can make the scan pass the markers of millions of others. To bound memory, the scan keeps
    /// only the markers of transactions that began before the cutoff. Those are all that the chunks before the cutoff
    /// need. When the reader reaches a later chunk whose marker is unknown, the scan starts again from that chunk.
    cutoff: Option<Position>,
    /// The ongoing transaction that blocks the reader, and the position before which it has no marker.
    blocked: Option<(TxnId, Position)>,
    records: PrepareRecords,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Marker {
    /// A commit marker, with the location of the transaction's prepare record.
    Committed(Place),
    Aborted,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    Deliver,
    Skip,
    /// The reader must fetch frames, and then check the chunk again. `Next::Read` requests consecutive frames to scan
    /// for the marker, and `Next::Get` requests the frame with the prepare record.
    Needs(Next),
}

impl ReadAhead {
    pub(crate) fn new(start: Place) -> Self {
        // A reader that starts within a frame may have missed chunks in that frame.
        let complete_from = if start.item == 0 { start.at } else { start.at.next() };
        Self {
            max_markers: DEFAULT_MAX_MARKERS,
            gaps: Gaps::default(),
            markers: BTreeMap::new(),
            scanned_to: start.at,
            cutoff: None,
            blocked: None,
            records: PrepareRecords { by_place: BTreeMap::new(), total_weight: 0, complete_from },
        }
    }

    pub(crate) const fn scanned_to(&self) -> Position {
        self.scanned_to
    }

    /// Returns whether the reader is blocked by a transaction that is known to have no marker before `end`.
    pub(crate) fn is_blocked_through(&self, end: Position) -> bool {
        self.blocked.is_some_and(|(_, scanned_to)| scanned_to >= end)
    }

    pub(crate) fn blocking_txn(&self) -> Option<TxnId> {
        self.blocked.map(|(txn_id, _)| txn_id)
    }

    /// The reader has delivered everything before `cursor_at`. The frames must begin there or at
    /// [`scanned_to`](Self::scanned_to).
    pub(crate) fn scan_for_markers(
        &mut self,
        cursor_at: Position,
        frames: &[(Position, LaneName, Bytes)],
    ) -> Result<(), Damaged> {
        self.scanned_to = self.scanned_to.max(cursor_at);
        for (at, _, bytes) in frames {
            if *at < self.scanned_to {
                continue;
            }
            let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?;
            for (item, index) in frame.items.iter().zip(0..) {
                if let Item::End(marker) = item
                    && self.should_keep(marker)
                {
                    self.record_marker(Place { at: *at, item: index }, marker)?;
                }
            }
            self.scanned_to = at.next();
            self.enforce_marker_limit(cursor_at);
        }
        Ok(())
    }

    /// `marker.first` is the position of the transaction's first frame, or `None` if it has no messages.
    fn should_keep(&self, marker: &TxnMarker) -> bool {
        marker.first.is_some_and(|first| self.cutoff.is_none_or(|cutoff| first < cutoff))
    }

    fn record_marker(&mut self, place: Place, marker: &TxnMarker) -> Result<(), Damaged> {
        let recorded = match marker.outcome {
            Outcome::Committed if self.gaps.has_lost_frames_of(marker) => Marker::Aborted, // It cannot be whole.
            Outcome::Committed => {
                Marker::Committed(marker.prepare_record_position().map_err(|damaged| damaged.at(place.at))?)
            }
            Outcome::Aborted => Marker::Aborted,
        };
        self.markers.insert((marker.txn_id, place), recorded);
        Ok(())
    }

    /// At the limit, drops the markers that the reader has passed. If that frees less than half, also sets the cutoff.
    fn enforce_marker_limit(&mut self, cursor_at: Position) {
        if self.cutoff.is_some() || self.markers.len() < self.max_markers {
            return;
        }
        self.markers.retain(|(_, place), _| place.at >= cursor_at);
        if self.markers.len() > self.max_markers / 2 {
            self.cutoff = Some(self.scanned_to);
        }
    }

    pub(crate) fn check_visibility(
        &mut self,
        place: Place,
        data: &Data,
        cache: &FrameCache,
    ) -> Result<Visibility, Damaged> {
        self.blocked = None;
        match self.first_marker_after(data.txn_id, place) {
            None => {
                let from = self.resume_scan(place.at);
                self.blocked = Some((data.txn_id, from));
                Ok(Visibility::Needs(Next::Read(from)))
            }
            Some(Marker::Committed(record_place)) if record_place > place => {
                self.records.check_visibility(place, record_place, data, cache)
            }
            // A chunk after the prepare record is not part of the committed transaction.
            Some(Marker::Committed(_) | Marker::Aborted) => Ok(Visibility::Skip),
        }
    }

    fn first_marker_after(&self, txn_id: TxnId, place: Place) -> Option<Marker> {
        let ((found_txn_id, _), marker) = self.markers.range((txn_id, place)..).next()?;
        (*found_txn_id == txn_id).then_some(*marker)
    }

    /// Returns the position from which to scan for the unknown marker of the chunk at `chunk_at`.
    fn resume_scan(&mut self, chunk_at: Position) -> Position {
        if self.cutoff.is_some_and(|cutoff| cutoff <= chunk_at) {
            self.markers.clear();
            self.cutoff = None;
            self.scanned_to = chunk_at;
        }
        self.scanned_to = self.scanned_to.max(chunk_at);
        self.scanned_to
    }

    /// Handles the prepare record at `place`, which the reader reaches after all of its transaction's chunks. If those
    /// were delivered, checks that none is missing from the end. The error messages call a chunk a part.
    pub(crate) fn check_complete(&mut self, place: Place, prepared: &Prepared) -> Result<(), Damaged> {
        let record = self.records.remove(place);
        match record.and_then(|record| record.next_chunk) {
            Some(delivered) if delivered != prepared.chunks => {
                let Prepared { txn_id, chunks, .. } = prepared;
                let why = format!("{txn_id} has {delivered} parts, and was prepared with {chunks}");
                Err(Damaged::new(why).at(place.at))
            }
            _ => Ok(()),
        }
    }
}

/// The prepare records of the committed transactions that are being delivered.
#[derive(Debug)]
struct PrepareRecords {
    by_place: BTreeMap<Place, CachedRecord>,
    total_weight: usize,
    /// The reader has counted every chunk from this position on. So if a transaction begins here or later, its first
    /// chunk must have index 0. An earlier transaction may rightly continue at a higher index: its first chunks were
    /// delivered before this reader started, or their count was dropped with the cached records.
    complete_from: Position,
}

#[derive(Debug)]
struct CachedRecord {
    /// The positions of the transaction's frames, in ascending order.
    frames: Vec<Position>,
    /// The index that the next chunk must have. `None` if earlier chunks may have been delivered without being counted.
    next_chunk: Option<u32>,
}

impl CachedRecord {
    /// Returns the record's memory use in units of one position, including a fixed overhead.
    const fn weight(&self) -> usize {
        self.frames.len() + 8
    }
}

impl PrepareRecords {
    fn check_visibility(
        &mut self,
        chunk_place: Place,
        record_place: Place,
        data: &Data,
        cache: &FrameCache,
    ) -> Result<Visibility, Damaged> {
        if !self.by_place.contains_key(&record_place) {
            let Some(bytes) = cache.get(record_place.at) else {
                return Ok(Visibility::Needs(Next::Get(vec![record_place.at])));
            };
            let frame = Frame::decode(&bytes).map_err(|damaged| damaged.at(record_place.at))?;
            let (_, frames) = read_prepare_record(&frame, record_place, data.txn_id)?;
            self.put(chunk_place.at, record_place, frames);
        }
        let Some(record) = self.by_place.get_mut(&record_place) else { return Ok(Visibility::Skip) };
        if record.frames.binary_search(&chunk_place.at).is_err() {
            return Ok(Visibility::Skip);
        }
        // If the expected index is unknown, this chunk is accepted and the count continues from it.
        if let Some(expected) = record.next_chunk.replace(data.index.saturating_add(1)) {
            data.check_index(expected, chunk_place.at)?;
        }
        Ok(Visibility::Deliver)
    }

    fn put(&mut self, cursor_at: Position, record_place: Place, frames: Vec<Position>) {
        let counts_all_chunks = frames.first().is_some_and(|first| *first >= self.complete_from);
        let record = CachedRecord { frames, next_chunk: counts_all_chunks.then_some(0) };
        if self.total_weight + record.weight() > MAX_RECORDS_WEIGHT {
            // The dropped records are read again when they are needed, but their chunk counts are lost.
            self.by_place.clear();
            self.total_weight = 0;
            self.complete_from = cursor_at.next();
        }
        self.total_weight += record.weight();
        self.by_place.insert(record_place, record);
    }

    fn remove(&mut self, place: Place) -> Option<CachedRecord> {
        let record = self.by_place.remove(&place)?;
        self.total_weight -= record.weight();
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::tests::frame_id;

    fn id(number: u64) -> TxnId {
        format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse().unwrap()
    }

    /// Returns a frame at position `at` with an abort marker for each transaction in `numbers`. Each marker says that
    /// its transaction began at position `first`.
    fn abort_markers(at: u64, numbers: std::ops::Range<u64>, first: u64) -> (Position, LaneName, Bytes) {
        let marker = |number| {
            let first = Some(Position::new(first));
            Item::End(TxnMarker { txn_id: id(number), outcome: Outcome::Aborted, prepared: None, first })
        };
        let frame =
            Frame { id: frame_id(at), after: None, previous_snapshot: None, items: numbers.map(marker).collect() };
        (Position::new(at), LaneName::Client("a".parse().unwrap()), frame.encode())
    }

    /// Returns the visibility of a chunk of the transaction `number` at the position `at`.
    fn visibility(ahead: &mut ReadAhead, at: u64, number: u64) -> Visibility {
        let data = Data { txn_id: id(number), epoch: ratified_protocol::Epoch::FIRST, index: 0, messages: Vec::new() };
        ahead.check_visibility(Place { at: Position::new(at), item: 0 }, &data, &FrameCache::default()).unwrap()
    }

    #[test]
    fn at_the_limit_only_markers_of_transactions_before_the_cutoff_are_kept() {
        let first = Position::new(1);
        let mut ahead = ReadAhead::new(Place { at: first, item: 0 });
        // The reader stays at position 1, so no marker can be dropped. The 100,000th marker, in frame 6, reaches the
        // limit. The cutoff is the position after that frame.
        ahead.scan_for_markers(first, &[abort_markers(5, 0..99_999, 1)]).unwrap();
        assert_eq!((ahead.markers.len(), ahead.cutoff), (99_999, None));
        ahead.scan_for_markers(first, &[abort_markers(6, 99_999..100_000, 2)]).unwrap();
        assert_eq!((ahead.markers.len(), ahead.cutoff), (100_000, Some(Position::new(7))));
        ahead
            .scan_for_markers(first, &[abort_markers(9, 100_000..200_000, 7), abort_markers(10, 200_000..200_001, 6)])
            .unwrap();
        // Frame 9's transactions began at the cutoff, so their markers were not kept. Frame 10's began before it.
        assert_eq!(ahead.markers.len(), 100_001);
        // The marker that was kept shows that its chunk, in frame 6, is aborted.
        assert_eq!(visibility(&mut ahead, 6, 200_000), Visibility::Skip);
        // An unknown transaction before the cutoff makes the scan continue after frame 10.
        assert_eq!(visibility(&mut ahead, 6, 300_000), Visibility::Needs(Next::Read(Position::new(11))));
        // Transaction 100,000's marker, in frame 9, was not kept. So at its chunk the scan is reset, and starts again.
        assert_eq!(visibility(&mut ahead, 7, 100_000), Visibility::Needs(Next::Read(Position::new(7))));
        assert_eq!((ahead.markers.len(), ahead.cutoff), (0, None));
    }

    #[test]
    fn markers_before_the_cursor_are_dropped_at_the_limit() {
        let mut ahead = ReadAhead::new(Place { at: Position::new(1), item: 0 });
        ahead.max_markers = 4;
        // With the cursor at position 1, scan frame 2, which has three markers.
        ahead.scan_for_markers(Position::new(1), &[abort_markers(2, 0..3, 1)]).unwrap();
        // Two more markers exceed the limit. The cursor has passed frame 2, so its three markers are dropped.
        ahead.scan_for_markers(Position::new(3), &[abort_markers(3, 3..5, 1)]).unwrap();
        assert_eq!((ahead.markers.len(), ahead.cutoff), (2, None));
    }

    #[test]
    fn chunk_that_the_prepare_record_does_not_list_is_skipped() {
        let place = |at, item| Place { at: Position::new(at), item };
        let data = |index| Data { txn_id: id(1), epoch: ratified_protocol::Epoch::FIRST, index, messages: Vec::new() };
        let mut ahead = ReadAhead::new(place(1, 0));
        // The log has chunk 0 in frame 1, chunk 1 and the prepare record in frame 5, and the commit marker in frame 6.
        let mut cache = FrameCache::default();
        // The record lists frame 1 and, implicitly, its own frame 5. It does not list frame 3.
        let record = Prepared { txn_id: id(1), chunks: 2, messages: 2, frames: vec![1] };
        let marker = TxnMarker {
            txn_id: id(1),
            outcome: Outcome::Committed,
            prepared: Some(place(5, 1)),
            first: Some(Position::new(1)),
        };
        let lane = LaneName::Client("a".parse().unwrap());
        let frame = |items| Frame { id: frame_id(1), after: None, previous_snapshot: None, items }.encode();
        ahead.scan_for_markers(Position::new(1), &[(Position::new(6), lane, frame(vec![Item::End(marker)]))]).unwrap();
        // The first check requests the record's frame. Once that is cached, the listed chunks are delivered.
        let get = Visibility::Needs(Next::Get(vec![Position::new(5)]));
        assert_eq!(ahead.check_visibility(place(1, 0), &data(0), &cache), Ok(get));
        cache.put(Position::new(5), frame(vec![Item::Data(data(1)), Item::Prepared(record.clone())]));
        assert_eq!(ahead.check_visibility(place(1, 0), &data(0), &cache), Ok(Visibility::Deliver));
        // `place(3, 0)` is item 0 of frame 3, which the record does not list.
        assert_eq!(ahead.check_visibility(place(3, 0), &data(0), &cache), Ok(Visibility::Skip));
        assert_eq!(ahead.check_visibility(place(5, 0), &data(1), &cache), Ok(Visibility::Deliver));
        assert_eq!(ahead.check_complete(place(5, 1), &record), Ok(()));
        // A chunk after the prepare record is skipped, even in a listed frame.
        assert_eq!(ahead.check_visibility(place(5, 2), &data(2), &cache), Ok(Visibility::Skip));
    }

    #[test]
    fn cached_prepare_records_are_dropped_at_the_weight_limit() {
        let mut records = ReadAhead::new(Place { at: Position::new(1), item: 0 }).records;
        let place = |at| Place { at: Position::new(at), item: 0 };
        let frames = |count| (1..=count).map(Position::new).collect();
        // A record weighs its number of frames plus 8, so the first two reach the limit exactly: 499,991 + 9.
        records.put(Position::new(1), place(900_000), frames(499_983));
        records.put(Position::new(1), place(900_001), frames(1));
        assert_eq!((records.by_place.len(), records.total_weight), (2, 500_000));
        // A third record exceeds the limit, so the first two are dropped. Their chunk counts are lost, so
        // `complete_from` moves past the cursor at position 1.
        records.put(Position::new(1), place(900_002), frames(1));
        assert_eq!((records.by_place.len(), records.total_weight, records.complete_from), (1, 9, Position::new(2)));
        assert!(records.remove(place(900_002)).is_some());
        assert_eq!(records.total_weight, 0);
    }
}

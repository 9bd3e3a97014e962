//! What a reader in the order of the log must know of what stands further on: how a transaction ended, before any of it is told.

use std::collections::BTreeMap;

use bytes::Bytes;
use ratified_protocol::{Outcome, TxnId};

use super::{Next, commit_order::read_prepare_record, frame_cache::FrameCache, gaps::Gaps};
use crate::{
    frame::{Damaged, Data, Frame, Item, Place, Position, Prepared, TxnMarker},
    lane_name::LaneName,
};

/// How many outcomes are remembered, if nothing else is said. Beyond them only those of transactions that had begun by then.
const MAX_MARKERS: usize = 100_000;
/// How many positions the lists of transactions that are being told may have together.
const MAX_LISTED: usize = 500_000;

/// See the module.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    pub(crate) max_markers: usize,
    /// Transactions with frames in these are passed like aborted ones.
    pub(crate) gaps: Gaps,
    /// By transaction and place: the first behind its messages counts.
    markers: BTreeMap<(TxnId, Place), Ended>,
    /// The log was looked through up to here.
    scanned_to: Position,
    /// There were too many outcomes by then: those of transactions that begin here or further on are not remembered.
    bound: Option<Position>,
    /// What is to be told next is of this transaction, which had no outcome before this position.
    blocked: Option<(TxnId, Position)>,
    lists: Lists,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ended {
    /// What it holds is listed there.
    Committed(Place),
    Aborted,
}

/// What becomes of a part of a transaction.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    Deliver,
    Skip,
    /// It is not known yet. This is needed first.
    Needs(Next),
}

impl ReadAhead {
    /// For a reader that begins with this item.
    pub(crate) fn new(begin: Place) -> Self {
        let whole_from = if begin.item == 0 { begin.at } else { begin.at.next() };
        Self {
            max_markers: MAX_MARKERS,
            gaps: Gaps::default(),
            markers: BTreeMap::new(),
            scanned_to: begin.at,
            bound: None,
            blocked: None,
            lists: Lists { by_place: BTreeMap::new(), positions: 0, whole_from },
        }
    }

    /// The log was looked through up to here.
    pub(crate) const fn scanned_to(&self) -> Position {
        self.scanned_to
    }

    /// Whether it is known that what is to be told next had no outcome before this position.
    pub(crate) fn is_blocked_through(&self, end: Position) -> bool {
        self.blocked.is_some_and(|(_, seen)| seen >= end)
    }

    /// The transaction without whose outcome nothing more is told, if there is one.
    pub(crate) fn blocking_txn(&self) -> Option<TxnId> {
        self.blocked.map(|(txn_id, _)| txn_id)
    }

    /// Takes frames of all lanes that follow each other, for a reader that has told everything before `told`. They begin there,
    /// or where the log was looked through to.
    pub(crate) fn scan_for_markers(
        &mut self,
        told: Position,
        frames: &[(Position, LaneName, Bytes)],
    ) -> Result<(), Damaged> {
        self.scanned_to = self.scanned_to.max(told);
        for (at, _, bytes) in frames {
            if *at < self.scanned_to {
                continue;
            }
            let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?;
            for (item, number) in frame.items.iter().zip(0..) {
                if let Item::End(end) = item
                    && self.is_needed(end)
                {
                    let ended = match end.outcome {
                        Outcome::Committed if self.gaps.has_lost_frames_of(end) => Ended::Aborted,
                        Outcome::Committed => {
                            Ended::Committed(end.prepare_record_position().map_err(|damaged| damaged.at(*at))?)
                        }
                        Outcome::Aborted => Ended::Aborted,
                    };
                    self.markers.insert((end.txn_id, Place { at: *at, item: number }), ended);
                }
            }
            self.scanned_to = at.next();
            if self.bound.is_none() && self.markers.len() >= self.max_markers {
                self.markers.retain(|(_, place), _| place.at >= told);
                self.bound = (self.markers.len() > self.max_markers / 2).then_some(self.scanned_to);
            }
        }
        Ok(())
    }

    /// An outcome without messages before it tells nothing.
    fn is_needed(&self, end: &TxnMarker) -> bool {
        end.first.is_some_and(|first| self.bound.is_none_or(|bound| first < bound))
    }

    /// What becomes of the part of a transaction that stands at this place.
    pub(crate) fn check_visibility(
        &mut self,
        place: Place,
        data: &Data,
        cache: &FrameCache,
    ) -> Result<Visibility, Damaged> {
        self.blocked = None;
        let behind = self.markers.range((data.txn_id, place)..).next();
        match behind.filter(|((txn_id, _), _)| *txn_id == data.txn_id).map(|(_, ended)| *ended) {
            None => {
                let from = self.look_on(place.at);
                self.blocked = Some((data.txn_id, from));
                Ok(Visibility::Needs(Next::Read(from)))
            }
            Some(Ended::Committed(list)) if list > place => self.lists.check_visibility(place, list, data, cache),
            Some(Ended::Committed(_) | Ended::Aborted) => Ok(Visibility::Skip),
        }
    }

    /// From where on an outcome is to be looked for that is not known.
    fn look_on(&mut self, at: Position) -> Position {
        if self.bound.is_some_and(|bound| bound <= at) {
            // It may have been seen and not remembered.
            self.markers.clear();
            (self.bound, self.scanned_to) = (None, at);
        }
        self.scanned_to = self.scanned_to.max(at);
        self.scanned_to
    }

    /// The list of a transaction was reached: if it was told, it was told whole.
    pub(crate) fn check_complete(&mut self, place: Place, prepared: &Prepared) -> Result<(), Damaged> {
        match self.lists.remove(place).and_then(|list| list.next_chunk) {
            Some(told) if told != prepared.chunks => {
                let (txn_id, chunks) = (prepared.txn_id, prepared.chunks);
                Err(Damaged::new(format!("{txn_id} has {told} parts, and was prepared with {chunks}")).at(place.at))
            }
            _ => Ok(()),
        }
    }
}

/// The lists of committed transactions that are being told, by their places.
#[derive(Debug)]
struct Lists {
    by_place: BTreeMap<Place, List>,
    positions: usize,
    /// Of transactions that begin here or further on every part was met.
    whole_from: Position,
}

#[derive(Debug)]
struct List {
    frames: Vec<Position>,
    /// The part that is due, if that is known.
    next_chunk: Option<u32>,
}

impl List {
    /// What it counts for, with what it takes beside its positions.
    const fn weight(&self) -> usize {
        self.frames.len() + 8
    }
}

impl Lists {
    /// Only what the transaction's list names is told.
    fn check_visibility(
        &mut self,
        place: Place,
        list: Place,
        data: &Data,
        cache: &FrameCache,
    ) -> Result<Visibility, Damaged> {
        if !self.by_place.contains_key(&list) {
            let Some(bytes) = cache.get(list.at) else { return Ok(Visibility::Needs(Next::Get(vec![list.at]))) };
            let frame = Frame::decode(&bytes).map_err(|damaged| damaged.at(list.at))?;
            let (_, frames) = read_prepare_record(&frame, list, data.txn_id)?;
            self.put(place.at, list, frames);
        }
        let listed = self.by_place.get_mut(&list).filter(|list| list.frames.binary_search(&place.at).is_ok());
        let Some(list) = listed else { return Ok(Visibility::Skip) };
        match list.next_chunk.replace(data.index.saturating_add(1)) {
            Some(expected) if expected != data.index => {
                let (txn_id, found) = (data.txn_id, data.index);
                let told = format!("part {expected} of {txn_id} is missing: there is part {found}");
                Err(Damaged::new(told).at(place.at))
            }
            _ => Ok(Visibility::Deliver),
        }
    }

    fn put(&mut self, at: Position, place: Place, frames: Vec<Position>) {
        let is_whole = frames.first().is_some_and(|first| *first >= self.whole_from);
        let list = List { frames, next_chunk: is_whole.then_some(0) };
        if self.positions + list.weight() > MAX_LISTED {
            // They are read again when they are needed.
            self.by_place.clear();
            (self.positions, self.whole_from) = (0, at.next());
        }
        self.positions += list.weight();
        self.by_place.insert(place, list);
    }

    fn remove(&mut self, place: Place) -> Option<List> {
        let list = self.by_place.remove(&place)?;
        self.positions -= list.weight();
        Some(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> TxnId {
        format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse().unwrap()
    }

    /// Outcomes of transactions that begin at this position.
    fn ends(at: u64, numbers: std::ops::Range<u64>, first: u64) -> (Position, LaneName, Bytes) {
        let end = |number| {
            let first = Some(Position::new(first));
            Item::End(TxnMarker { txn_id: id(number), outcome: Outcome::Aborted, prepared: None, first })
        };
        let id = crate::frame::tests::id(at);
        let frame = Frame { id, after: None, checkpoint: None, items: numbers.map(end).collect() };
        (Position::new(at), LaneName::Client("a".parse().unwrap()), frame.encode())
    }

    fn judge(ahead: &mut ReadAhead, at: u64, number: u64) -> Visibility {
        let data = Data { txn_id: id(number), epoch: ratified_protocol::Epoch::FIRST, index: 0, messages: Vec::new() };
        ahead.check_visibility(Place { at: Position::new(at), item: 0 }, &data, &FrameCache::default()).unwrap()
    }

    #[test]
    fn beyond_the_bound_only_outcomes_of_transactions_that_had_begun_are_remembered() {
        let first = Position::new(1);
        let mut ahead = ReadAhead::new(Place { at: first, item: 0 });
        ahead.scan_for_markers(first, &[ends(5, 0..99_999, 1)]).unwrap();
        assert_eq!((ahead.markers.len(), ahead.bound), (99_999, None));
        ahead.scan_for_markers(first, &[ends(6, 99_999..100_000, 2)]).unwrap();
        assert_eq!((ahead.markers.len(), ahead.bound), (100_000, Some(Position::new(7))));
        ahead.scan_for_markers(first, &[ends(9, 100_000..200_000, 7), ends(10, 200_000..200_001, 6)]).unwrap();
        assert_eq!(ahead.markers.len(), 100_001);
        assert_eq!(judge(&mut ahead, 6, 200_000), Visibility::Skip);
        assert_eq!(judge(&mut ahead, 6, 300_000), Visibility::Needs(Next::Read(Position::new(11))));
        // What was seen and not remembered is looked for again once it is its turn.
        assert_eq!(judge(&mut ahead, 7, 100_000), Visibility::Needs(Next::Read(Position::new(7))));
        assert_eq!((ahead.markers.len(), ahead.bound), (0, None));
    }

    #[test]
    fn outcomes_that_were_passed_make_room() {
        let mut ahead = ReadAhead::new(Place { at: Position::new(1), item: 0 });
        ahead.max_markers = 4;
        ahead.scan_for_markers(Position::new(1), &[ends(2, 0..3, 1)]).unwrap();
        ahead.scan_for_markers(Position::new(3), &[ends(3, 3..5, 1)]).unwrap();
        assert_eq!((ahead.markers.len(), ahead.bound), (2, None));
    }

    #[test]
    fn what_the_list_of_its_transaction_does_not_name_is_not_told() {
        let place = |at, item| Place { at: Position::new(at), item };
        let data = |index| Data { txn_id: id(1), epoch: ratified_protocol::Epoch::FIRST, index, messages: Vec::new() };
        let (mut ahead, mut cache) = (ReadAhead::new(place(1, 0)), FrameCache::default());
        let list = Prepared { txn_id: id(1), chunks: 2, messages: 2, frames: vec![1] };
        let end = TxnMarker {
            txn_id: id(1),
            outcome: Outcome::Committed,
            prepared: Some(place(5, 1)),
            first: Some(Position::new(1)),
        };
        let (lane, name) = (LaneName::Client("a".parse().unwrap()), crate::frame::tests::id(1));
        let frame = |items| Frame { id: name, after: None, checkpoint: None, items }.encode();
        ahead.scan_for_markers(Position::new(1), &[(Position::new(6), lane, frame(vec![Item::End(end)]))]).unwrap();
        let get = Visibility::Needs(Next::Get(vec![Position::new(5)]));
        assert_eq!(ahead.check_visibility(place(1, 0), &data(0), &cache), Ok(get));
        cache.put(Position::new(5), frame(vec![Item::Data(data(1)), Item::Prepared(list.clone())]));
        assert_eq!(ahead.check_visibility(place(1, 0), &data(0), &cache), Ok(Visibility::Deliver));
        assert_eq!(ahead.check_visibility(place(3, 0), &data(0), &cache), Ok(Visibility::Skip));
        assert_eq!(ahead.check_visibility(place(5, 0), &data(1), &cache), Ok(Visibility::Deliver));
        assert_eq!(ahead.check_complete(place(5, 1), &list), Ok(()));
        assert_eq!(ahead.check_visibility(place(5, 2), &data(2), &cache), Ok(Visibility::Skip));
    }

    #[test]
    fn lists_are_kept_up_to_their_bound() {
        let mut lists = ReadAhead::new(Place { at: Position::new(1), item: 0 }).lists;
        let place = |at| Place { at: Position::new(at), item: 0 };
        let frames = |count| (1..=count).map(Position::new).collect();
        lists.put(Position::new(1), place(900_000), frames(499_983));
        lists.put(Position::new(1), place(900_001), frames(1));
        assert_eq!((lists.by_place.len(), lists.positions), (2, 500_000));
        lists.put(Position::new(1), place(900_002), frames(1));
        assert_eq!((lists.by_place.len(), lists.positions, lists.whole_from), (1, 9, Position::new(2)));
        assert!(lists.remove(place(900_002)).is_some());
        assert_eq!(lists.positions, 0);
    }
}

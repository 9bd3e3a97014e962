//! The terminal outcomes of one client and one kind: in order of termination, found by id, and as small as they can be,
//! since most of what a coordinator holds in memory are these.

use std::{cmp::Ordering, collections::VecDeque, ops::Bound};

use ratified_protocol::{CheckpointId, EndReason, Outcome, TxnId, WallTime};

use super::OutcomeEntry;
use crate::types::{OutcomeRecord, Revision, Uptime};

/// An outcome without anything that lies elsewhere: its kind is that of its ring.
#[derive(Debug, Clone, Copy)]
struct Packed {
    id: TxnId,
    termination: u64,
    ended: Uptime,
    end_time: WallTime,
    /// 0 without one, if `has_checkpoint` says so.
    checkpoint_id: u64,
    revision: Revision,
    end_reason: EndReason,
    has_checkpoint: bool,
    flushed: bool,
}

impl Packed {
    fn new(id: TxnId, record: &OutcomeRecord, changed: Revision) -> Self {
        Self {
            id,
            termination: record.termination,
            ended: record.ended,
            end_time: record.end_time,
            checkpoint_id: record.checkpoint_id.map_or(0, CheckpointId::as_u64),
            revision: changed,
            end_reason: record.end_reason,
            has_checkpoint: record.checkpoint_id.is_some(),
            flushed: false,
        }
    }

    fn entry(&self, outcome: Outcome) -> OutcomeEntry {
        let checkpoint_id = self.has_checkpoint.then(|| CheckpointId::new(self.checkpoint_id));
        let record = OutcomeRecord {
            outcome,
            end_reason: self.end_reason,
            checkpoint_id,
            end_time: self.end_time,
            ended: self.ended,
            termination: self.termination,
        };
        OutcomeEntry {
            outcome,
            end_reason: self.end_reason,
            checkpoint_id,
            terminal: Some(record),
            flushed: self.flushed,
            revision: self.revision,
        }
    }
}

/// An outcome takes this many bytes, its place among the ids included, and at most a quarter more.
const BYTES_PER_OUTCOME: usize = size_of::<Packed>() + size_of::<u32>();
const _: () = assert!(BYTES_PER_OUTCOME * 5 / 4 <= 100, "an outcome is compact");

/// Outcomes in order of termination.
#[derive(Debug, Clone)]
pub(super) struct OutcomeRing {
    outcome: Outcome,
    entries: VecDeque<Packed>,
    /// The entries by id, each as its number: the numbers go on from `first`, the number of the oldest entry.
    by_id: VecDeque<u32>,
    first: u32,
    /// Whether sweeps pass over it.
    is_expiry_paused: bool,
}

impl OutcomeRing {
    pub(super) const fn new(outcome: Outcome) -> Self {
        Self { outcome, entries: VecDeque::new(), by_id: VecDeque::new(), first: 0, is_expiry_paused: false }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// What it takes in memory.
    pub(super) fn bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Packed>() + self.by_id.capacity() * size_of::<u32>()
    }

    /// When the oldest one ended, unless sweeps pass over it.
    pub(super) fn oldest_expirable(&self) -> Option<Uptime> {
        self.entries.front().filter(|_| !self.is_expiry_paused).map(|oldest| oldest.ended)
    }

    pub(super) const fn set_expiry_paused(&mut self, is_held: bool) {
        self.is_expiry_paused = is_held;
    }

    /// Takes many that are flushed, in order of termination.
    pub(super) fn load(&mut self, outcomes: &[(TxnId, OutcomeRecord)]) {
        self.entries.reserve_exact(outcomes.len());
        self.by_id.reserve_exact(outcomes.len());
        for (id, record) in outcomes {
            self.push(*id, record, Revision::default());
            if let Some(newest) = self.entries.back_mut() {
                newest.flushed = true;
            }
        }
    }

    /// Takes the newest one. It is new: an id is terminal once.
    pub(super) fn push(&mut self, id: TxnId, record: &OutcomeRecord, changed: Revision) {
        let Err(place) = self.search(id) else {
            debug_assert!(false, "an id is terminal once");
            return;
        };
        grow(&mut self.entries);
        grow(&mut self.by_id);
        let number = self.first.wrapping_add(u32::try_from(self.entries.len()).unwrap_or(u32::MAX));
        self.entries.push_back(Packed::new(id, record, changed));
        self.by_id.insert(place, number);
    }

    /// Gives up the oldest one; and whether the store holds it.
    pub(super) fn pop_oldest(&mut self) -> Option<(TxnId, OutcomeEntry)> {
        let oldest = *self.entries.front()?;
        // Mostly its id is the smallest, too.
        let place = if self.by_id.front() == Some(&self.first) { Ok(0) } else { self.search(oldest.id) };
        if let Ok(place) = place {
            self.by_id.remove(place);
        }
        self.entries.pop_front();
        self.first = self.first.wrapping_add(1);
        shrink(&mut self.entries);
        shrink(&mut self.by_id);
        Some((oldest.id, oldest.entry(self.outcome)))
    }

    pub(super) fn get(&self, id: TxnId) -> Option<OutcomeEntry> {
        let place = self.search(id).ok()?;
        Some(self.at(*self.by_id.get(place)?)?.entry(self.outcome))
    }

    /// Takes one as written; what has to be written of it.
    pub(super) fn mark_flushed(&mut self, id: TxnId) -> Option<OutcomeRecord> {
        let outcome = self.outcome;
        let one = self.find_mut(id)?;
        one.flushed = true;
        one.entry(outcome).terminal
    }

    /// What is told about one changes.
    pub(super) fn set_revision(&mut self, id: TxnId, at: Revision) {
        if let Some(one) = self.find_mut(id) {
            one.revision = at;
        }
    }

    /// The first id in a range.
    pub(super) fn first_id(&self, (from, to): (Bound<TxnId>, Bound<TxnId>)) -> Option<TxnId> {
        let place = match from {
            Bound::Unbounded => 0,
            Bound::Included(id) => self.search(id).unwrap_or_else(|place| place),
            Bound::Excluded(id) => self.search(id).map_or_else(|place| place, |place| place + 1),
        };
        let id = self.at(*self.by_id.get(place)?)?.id;
        let is_within = match to {
            Bound::Unbounded => true,
            Bound::Included(last) => id <= last,
            Bound::Excluded(end) => id < end,
        };
        is_within.then_some(id)
    }

    /// Where an id is among the ids, or would be. Ids grow with time, and mostly one of the newest is looked for: so from the
    /// end, by steps that double.
    fn search(&self, id: TxnId) -> Result<usize, usize> {
        let compare = |place: usize| {
            let one = self.by_id.get(place).and_then(|number| self.at(*number));
            one.map_or(Ordering::Greater, |one| one.id.cmp(&id))
        };
        let (mut end, mut step) = (self.by_id.len(), 1_usize);
        let mut begin = loop {
            let Some(place) = end.checked_sub(step) else { break 0 };
            match compare(place) {
                Ordering::Less => break place + 1,
                Ordering::Equal => return Ok(place),
                Ordering::Greater => end = place,
            }
            step = step.saturating_mul(2);
        };
        while begin < end {
            let middle = begin + (end - begin) / 2;
            match compare(middle) {
                Ordering::Less => begin = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => end = middle,
            }
        }
        Err(begin)
    }

    fn position(&self, number: u32) -> usize {
        number.wrapping_sub(self.first) as usize
    }

    fn at(&self, number: u32) -> Option<&Packed> {
        self.entries.get(self.position(number))
    }

    fn find_mut(&mut self, id: TxnId) -> Option<&mut Packed> {
        let number = *self.by_id.get(self.search(id).ok()?)?;
        let position = self.position(number);
        self.entries.get_mut(position)
    }
}

/// Room for one more, and at most a quarter more than there is.
fn grow<T>(entries: &mut VecDeque<T>) {
    if entries.len() == entries.capacity() {
        entries.reserve_exact((entries.len() / 4).max(2));
    }
}

/// Gives back room when less than half of it is used.
fn shrink<T>(entries: &mut VecDeque<T>) {
    if entries.capacity() > entries.len() * 2 + 8 {
        entries.shrink_to(entries.len() + entries.len() / 4);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::id, *};

    fn record(termination: u64) -> OutcomeRecord {
        OutcomeRecord {
            outcome: Outcome::Aborted,
            end_reason: EndReason::Fenced,
            checkpoint_id: termination.is_multiple_of(2).then(|| CheckpointId::new(termination)),
            end_time: WallTime::from_unix_millis(termination),
            ended: Uptime::from_millis(termination),
            termination,
        }
    }

    fn ring(ids: &[u8]) -> OutcomeRing {
        let mut ring = OutcomeRing::new(Outcome::Aborted);
        for (n, one) in ids.iter().enumerate() {
            ring.push(id(*one), &record(n as u64 + 1), Revision(7));
        }
        ring
    }

    #[test]
    fn what_is_put_in_any_order_of_ids_is_found_and_given_up_in_order_of_termination() {
        let mut ring = ring(&[5, 9, 1, 7]);
        for (n, one) in [5, 9, 1, 7].iter().enumerate() {
            assert_eq!(ring.get(id(*one)).and_then(|entry| entry.terminal), Some(record(n as u64 + 1)));
        }
        assert_eq!(ring.get(id(2)).map(|entry| entry.outcome), None);
        let left: Vec<_> = std::iter::from_fn(|| ring.pop_oldest()).map(|(id, _)| id).collect();
        assert_eq!(left, [id(5), id(9), id(1), id(7)]);
        assert_eq!(ring.oldest_expirable(), None);
    }

    #[test]
    fn every_id_is_found_wherever_it_is_and_every_other_one_has_its_place() {
        for count in 0..=40 {
            let ring = ring(&(0..count).map(|n| 2 * n + 1).collect::<Vec<_>>());
            for n in 0..count {
                assert_eq!(ring.search(id(2 * n + 1)), Ok(n.into()), "{n} of {count}");
                assert_eq!(ring.search(id(2 * n)), Err(n.into()), "before {n} of {count}");
            }
            assert_eq!(ring.search(id(2 * count)), Err(count.into()));
        }
    }

    #[test]
    fn numbers_wrap_around_and_ids_are_found_all_the_same() {
        let mut ring = OutcomeRing::new(Outcome::Aborted);
        ring.first = u32::MAX - 1;
        for n in 1..=4 {
            ring.push(id(n), &record(n.into()), Revision(0));
        }
        assert_eq!(ring.pop_oldest().map(|(id, _)| id), Some(id(1)));
        ring.push(id(0), &record(5), Revision(0));
        let found: Vec<_> = (0..=4).map(|n| ring.get(id(n)).map(|e| e.terminal.unwrap().termination)).collect();
        assert_eq!(found, [Some(5), None, Some(2), Some(3), Some(4)]);
    }

    #[test]
    fn ids_are_walked_in_their_order() {
        let ring = ring(&[5, 9, 1]);
        let next = |from| ring.first_id((from, Bound::Unbounded));
        assert_eq!(next(Bound::Unbounded), Some(id(1)));
        assert_eq!(next(Bound::Excluded(id(1))), Some(id(5)));
        assert_eq!(next(Bound::Included(id(5))), Some(id(5)));
        assert_eq!(next(Bound::Excluded(id(6))), Some(id(9)));
        assert_eq!(next(Bound::Excluded(id(9))), None);
        assert_eq!(ring.first_id((Bound::Excluded(id(1)), Bound::Excluded(id(5)))), None);
        assert_eq!(ring.first_id((Bound::Excluded(id(1)), Bound::Included(id(5)))), Some(id(5)));
    }

    #[test]
    fn room_follows_what_is_there() {
        let mut ring = ring(&(0..200).collect::<Vec<_>>());
        assert!(ring.bytes() <= 200 * 100, "{} bytes", ring.bytes());
        while ring.len() > 4 {
            ring.pop_oldest();
        }
        assert!(ring.bytes() <= 16 * 100, "{} bytes", ring.bytes());
        let mut restored = OutcomeRing::new(Outcome::Aborted);
        restored.load(&[(id(1), record(1)), (id(2), record(2)), (id(3), record(3))]);
        assert_eq!(restored.bytes(), 3 * BYTES_PER_OUTCOME);
        assert_eq!(restored.get(id(2)).map(|entry| entry.flushed), Some(true));
    }
}

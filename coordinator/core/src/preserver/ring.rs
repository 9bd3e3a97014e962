//! A ring buffer of one client's finished commits, or of its finished aborts.
//!
//! It keeps outcomes in the order in which their transactions finished, so that the oldest is removed first. A sorted
//! index finds them by transaction id. Outcomes take most of a coordinator's memory, so the layout is compact.
//!
//! An outcome is *flushed* once it is handed to the store for writing. Its *revision* numbers the change that must be
//! durable before a response reports it.

use std::{cmp::Ordering, collections::VecDeque, ops::Bound};

use ratified_protocol::{CheckpointId, EndReason, Outcome, TxnId, WallTime};

use super::OutcomeEntry;
use crate::types::{OutcomeRecord, Revision, Uptime};

/// The compact form of an [`OutcomeEntry`]. It omits the kind of outcome, which is the same for the whole ring.
#[derive(Debug, Clone, Copy)]
struct PackedEntry {
    id: TxnId,
    /// The position among all of the store's finished transactions. It is unrelated to the ring's sequence numbers.
    termination: u64,
    /// When the transaction finished, on the coordinator's own clock. `end_time` is the same moment in wall-clock time.
    ended: Uptime,
    end_time: WallTime,
    /// Valid only if `has_checkpoint` is set. An `Option` would take 8 more bytes.
    checkpoint_id: u64,
    revision: Revision,
    end_reason: EndReason,
    has_checkpoint: bool,
    flushed: bool,
}

impl PackedEntry {
    fn new(id: TxnId, record: &OutcomeRecord, revision: Revision) -> Self {
        Self {
            id,
            termination: record.termination,
            ended: record.ended,
            end_time: record.end_time,
            checkpoint_id: record.checkpoint_id.map_or(0, CheckpointId::as_u64),
            revision,
            end_reason: record.end_reason,
            has_checkpoint: record.checkpoint_id.is_some(),
            flushed: false,
        }
    }

    fn unpack(&self, outcome: Outcome) -> OutcomeEntry {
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

/// The size of one outcome, including its slot in the id index. Growing a ring reserves up to a quarter more.
const BYTES_PER_OUTCOME: usize = size_of::<PackedEntry>() + size_of::<u32>();
const _: () = assert!(BYTES_PER_OUTCOME * 5 / 4 <= 100, "an outcome must take at most 100 bytes");

#[derive(Debug, Clone)]
pub(super) struct OutcomeRing {
    outcome: Outcome,
    /// The outcomes, oldest first. They have consecutive, wrapping sequence numbers, starting at `first_sequence`.
    entries: VecDeque<PackedEntry>,
    /// The entries' sequence numbers, sorted by transaction id. Unlike positions, they survive removal of the oldest.
    by_id: VecDeque<u32>,
    first_sequence: u32,
    is_expiry_paused: bool,
}

impl OutcomeRing {
    pub(super) const fn new(outcome: Outcome) -> Self {
        Self { outcome, entries: VecDeque::new(), by_id: VecDeque::new(), first_sequence: 0, is_expiry_paused: false }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the allocated memory, including spare capacity.
    pub(super) fn bytes(&self) -> usize {
        self.entries.capacity() * size_of::<PackedEntry>() + self.by_id.capacity() * size_of::<u32>()
    }

    /// Returns when the oldest transaction finished, or `None` if the ring is empty or its expiry is paused.
    pub(super) fn oldest_expirable(&self) -> Option<Uptime> {
        if self.is_expiry_paused {
            return None;
        }
        self.entries.front().map(|oldest| oldest.ended)
    }

    pub(super) const fn set_expiry_paused(&mut self, is_paused: bool) {
        self.is_expiry_paused = is_paused;
    }

    /// Appends outcomes that were read from the store. `records` must be in the order in which they finished.
    pub(super) fn load(&mut self, records: &[(TxnId, OutcomeRecord)]) {
        self.entries.reserve_exact(records.len());
        self.by_id.reserve_exact(records.len());
        for (id, record) in records {
            self.push(*id, record, Revision::default());
            if let Some(newest) = self.entries.back_mut() {
                newest.flushed = true;
            }
        }
    }

    /// Appends the newest outcome. The id must be new, because a transaction finishes only once.
    pub(super) fn push(&mut self, id: TxnId, record: &OutcomeRecord, revision: Revision) {
        let Err(index) = self.search(id) else {
            debug_assert!(false, "the transaction has already finished");
            return;
        };
        grow_if_full(&mut self.entries);
        grow_if_full(&mut self.by_id);
        let sequence = self.first_sequence.wrapping_add(u32::try_from(self.entries.len()).unwrap_or(u32::MAX));
        self.entries.push_back(PackedEntry::new(id, record, revision));
        self.by_id.insert(index, sequence);
    }

    pub(super) fn pop_oldest(&mut self) -> Option<(TxnId, OutcomeEntry)> {
        let oldest = *self.entries.front()?;
        // The oldest outcome usually has the smallest id too, which saves the search.
        let has_smallest_id = self.by_id.front() == Some(&self.first_sequence);
        let index = if has_smallest_id { Ok(0) } else { self.search(oldest.id) };
        if let Ok(index) = index {
            self.by_id.remove(index);
        }
        self.entries.pop_front();
        self.first_sequence = self.first_sequence.wrapping_add(1);
        shrink_if_sparse(&mut self.entries);
        shrink_if_sparse(&mut self.by_id);
        Some((oldest.id, oldest.unpack(self.outcome)))
    }

    pub(super) fn get(&self, id: TxnId) -> Option<OutcomeEntry> {
        let index = self.search(id).ok()?;
        Some(self.nth_by_id(index)?.unpack(self.outcome))
    }

    /// Marks an outcome as flushed and returns its record for writing. Returns `None` if the id is not in this ring.
    pub(super) fn mark_flushed(&mut self, id: TxnId) -> Option<OutcomeRecord> {
        let outcome = self.outcome;
        let entry = self.find_mut(id)?;
        entry.flushed = true;
        entry.unpack(outcome).terminal
    }

    /// Sets the revision that responses about this outcome wait for. Does nothing if the id is not in this ring.
    pub(super) fn set_revision(&mut self, id: TxnId, revision: Revision) {
        if let Some(entry) = self.find_mut(id) {
            entry.revision = revision;
        }
    }

    pub(super) fn first_id(&self, (from, to): (Bound<TxnId>, Bound<TxnId>)) -> Option<TxnId> {
        let index = match from {
            Bound::Unbounded => 0,
            Bound::Included(id) => match self.search(id) {
                Ok(index) | Err(index) => index,
            },
            Bound::Excluded(id) => match self.search(id) {
                Ok(index) => index + 1,
                Err(index) => index,
            },
        };
        let id = self.nth_by_id(index)?.id;
        let is_in_range = match to {
            Bound::Unbounded => true,
            Bound::Included(last) => id <= last,
            Bound::Excluded(end) => id < end,
        };
        is_in_range.then_some(id)
    }

    /// Searches `by_id`. Like `binary_search`, it returns `Ok` with the id's index or `Err` with its insertion point.
    ///
    /// Ids grow with time, and most lookups are for a recent one. So this is an exponential search from the end.
    fn search(&self, id: TxnId) -> Result<usize, usize> {
        let compare = |index: usize| self.nth_by_id(index).map_or(Ordering::Greater, |entry| entry.id.cmp(&id));

        // Move backwards in doubling strides until `begin..end` brackets the id.
        let mut end = self.by_id.len();
        let mut stride = 1_usize;
        let mut begin = loop {
            let Some(index) = end.checked_sub(stride) else { break 0 };
            match compare(index) {
                Ordering::Less => break index + 1,
                Ordering::Equal => return Ok(index),
                Ordering::Greater => end = index,
            }
            stride = stride.saturating_mul(2);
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

    fn position(&self, sequence: u32) -> usize {
        sequence.wrapping_sub(self.first_sequence) as usize
    }

    fn nth_by_id(&self, index: usize) -> Option<&PackedEntry> {
        let sequence = *self.by_id.get(index)?;
        self.entries.get(self.position(sequence))
    }

    fn find_mut(&mut self, id: TxnId) -> Option<&mut PackedEntry> {
        let index = self.search(id).ok()?;
        let position = self.position(*self.by_id.get(index)?);
        self.entries.get_mut(position)
    }
}

/// Grows a full queue by a quarter, which wastes less memory than the default doubling.
fn grow_if_full<T>(queue: &mut VecDeque<T>) {
    if queue.len() == queue.capacity() {
        queue.reserve_exact((queue.len() / 4).max(2));
    }
}

/// Releases memory when less than half of the capacity is in use.
fn shrink_if_sparse<T>(queue: &mut VecDeque<T>) {
    if queue.capacity() > queue.len() * 2 + 8 {
        queue.shrink_to(queue.len() + queue.len() / 4);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::id, *};

    /// Returns the record of the transaction that finished in this position. Every second one has a checkpoint id.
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

    /// Returns a ring whose transactions finished in the given order.
    fn ring(ids: &[u8]) -> OutcomeRing {
        let mut ring = OutcomeRing::new(Outcome::Aborted);
        for (position, n) in ids.iter().enumerate() {
            ring.push(id(*n), &record(position as u64 + 1), Revision(7));
        }
        ring
    }

    #[test]
    fn outcomes_are_found_by_id_and_popped_in_finishing_order() {
        let mut ring = ring(&[5, 9, 1, 7]);
        for (position, n) in [5, 9, 1, 7].iter().enumerate() {
            assert_eq!(ring.get(id(*n)).and_then(|entry| entry.terminal), Some(record(position as u64 + 1)));
        }
        assert_eq!(ring.get(id(2)).map(|entry| entry.outcome), None);
        let popped: Vec<_> = std::iter::from_fn(|| ring.pop_oldest()).map(|(id, _)| id).collect();
        assert_eq!(popped, [id(5), id(9), id(1), id(7)]);
        assert_eq!(ring.oldest_expirable(), None);
    }

    #[test]
    fn search_returns_the_index_or_the_insertion_point() {
        for count in 0..=40 {
            // The ring holds the odd ids, so each even id is missing.
            let ring = ring(&(0..count).map(|n| 2 * n + 1).collect::<Vec<_>>());
            for n in 0..count {
                assert_eq!(ring.search(id(2 * n + 1)), Ok(n.into()), "{n} of {count}");
                assert_eq!(ring.search(id(2 * n)), Err(n.into()), "before {n} of {count}");
            }
            assert_eq!(ring.search(id(2 * count)), Err(count.into()));
        }
    }

    #[test]
    fn lookups_work_after_sequence_numbers_wrap_around() {
        let mut ring = OutcomeRing::new(Outcome::Aborted);
        ring.first_sequence = u32::MAX - 1;
        for n in 1..=4 {
            ring.push(id(n), &record(n.into()), Revision(0));
        }
        assert_eq!(ring.pop_oldest().map(|(id, _)| id), Some(id(1)));
        ring.push(id(0), &record(5), Revision(0));
        // Look up the position in which each of the ids 0 to 4 finished. Id 0 was the fifth, and id 1 was removed.
        let found: Vec<_> = (0..=4).map(|n| ring.get(id(n)).map(|e| e.terminal.unwrap().termination)).collect();
        assert_eq!(found, [Some(5), None, Some(2), Some(3), Some(4)]);
    }

    #[test]
    fn first_id_returns_the_smallest_id_within_the_bounds() {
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
    fn memory_use_tracks_the_number_of_outcomes() {
        let mut ring = ring(&(0..200).collect::<Vec<_>>());
        // An outcome may take up to 100 bytes. A nearly empty ring may keep the space for 16 outcomes.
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

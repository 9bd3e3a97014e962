//! The order in which an instance applies its own decisions. No I/O.
//!
//! A message waits for every commit that had returned when its own `commit` was called. Commits that overlapped have no
//! order, so they are applied concurrently and the sink can batch them.

use std::collections::BTreeMap;

use ratified_protocol::{Outcome, TxnId};

/// How far applying may run ahead of the oldest unacknowledged decision. That decision can be replayed, so this bounds
/// the number of commits that a sink must be able to prove.
const WINDOW: u64 = 32;

/// A place in the queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueuePosition(u64);

/// Unacknowledged decisions. The coordinator's `max_unfinished_per_client` bounds their number.
pub(crate) struct ApplyQueue<T> {
    entries: BTreeMap<QueuePosition, Entry<T>>,
    places: BTreeMap<TxnId, QueuePosition>,
    end: QueuePosition,
    is_halted: bool,
}

struct Entry<T> {
    /// Every commit before this place must be published first.
    after: QueuePosition,
    is_unpublished_commit: bool,
    /// `None` once it has started.
    work: Option<T>,
}

impl<T> ApplyQueue<T> {
    pub(crate) fn new() -> Self {
        Self { entries: BTreeMap::new(), places: BTreeMap::new(), end: QueuePosition(0), is_halted: false }
    }

    pub(crate) fn end(&self) -> QueuePosition {
        self.end
    }

    /// Adds a decision unless it is queued. `called_at` is the queue's end when the caller requested it, if known.
    pub(super) fn push(&mut self, id: TxnId, outcome: Outcome, called_at: Option<QueuePosition>, work: T) {
        let is_commit = outcome == Outcome::Committed;
        let after = if is_commit { called_at.unwrap_or(self.end) } else { QueuePosition(0) };
        if let Some(entry) = self.entry(id) {
            entry.after = entry.after.min(after);
            return;
        }
        self.entries.insert(self.end, Entry { after, is_unpublished_commit: is_commit, work: Some(work) });
        self.places.insert(id, self.end);
        self.end.0 += 1;
    }

    /// Takes a decision that may be applied now.
    pub(super) fn start_next(&mut self) -> Option<T> {
        let window = ..QueuePosition(self.entries.first_key_value()?.0.0 + WINDOW);
        let unpublished = self.entries.range(window).find(|(_, entry)| entry.is_unpublished_commit);
        let published_to = unpublished.map_or(self.end, |(place, _)| *place);
        let mut ready = self.entries.range_mut(window).filter(|(_, entry)| entry.after <= published_to);
        ready.find_map(|(_, entry)| entry.work.take())
    }

    pub(super) fn mark_published(&mut self, id: TxnId) {
        if let Some(entry) = self.entry(id) {
            entry.is_unpublished_commit = false;
        }
    }

    pub(super) fn mark_acknowledged(&mut self, id: TxnId) {
        if let Some(place) = self.places.remove(&id) {
            self.entries.remove(&place);
        }
    }

    /// Records that nothing more will be applied.
    pub(super) fn halt(&mut self) {
        self.is_halted = true;
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.is_halted || self.entries.is_empty()
    }

    fn entry(&mut self, id: TxnId) -> Option<&mut Entry<T>> {
        self.entries.get_mut(self.places.get(&id)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> TxnId {
        format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse().unwrap()
    }

    fn started(queue: &mut ApplyQueue<u64>) -> Vec<u64> {
        std::iter::from_fn(|| queue.start_next()).collect()
    }

    #[test]
    fn consecutive_commits_wait_for_each_other_and_aborts_do_not() {
        let mut queue = ApplyQueue::new();
        for (n, outcome) in [(7, Outcome::Committed), (8, Outcome::Aborted), (3, Outcome::Committed)] {
            queue.push(id(n), outcome, Some(queue.end()), n);
        }
        assert_eq!(started(&mut queue), [7, 8]);
        queue.mark_published(id(7));
        assert_eq!(started(&mut queue), [3]);
    }

    #[test]
    fn overlapping_commits_start_together_and_once_when_the_feed_reports_them_first() {
        let mut queue = ApplyQueue::new();
        let called_at = queue.end();
        (0..3).for_each(|n| queue.push(id(n), Outcome::Committed, None, n));
        assert_eq!(started(&mut queue), [0]);
        (0..3).for_each(|n| queue.push(id(n), Outcome::Committed, Some(called_at), n));
        assert_eq!(started(&mut queue), [1, 2]);
    }

    #[test]
    fn a_missing_acknowledgement_holds_back_everything_past_the_window() {
        let mut queue = ApplyQueue::new();
        (0..100).for_each(|n| queue.push(id(n), Outcome::Committed, None, n));
        assert_eq!(started(&mut queue), [0]);
        queue.mark_published(id(0));
        for n in 1..WINDOW {
            assert_eq!(started(&mut queue), [n]);
            queue.mark_acknowledged(id(n));
        }
        assert_eq!(queue.start_next(), None);
        queue.mark_acknowledged(id(0));
        assert_eq!(started(&mut queue), [WINDOW]);
    }
}

//! The order in which an instance applies the decisions of its own messages to the sink. No I/O.
//!
//! A decision is queued, started, published (applied to the sink) and acknowledged, which removes it from the queue.
//!
//! If the application's `commit` of message A returns before its `commit` of message B is called, B waits until A is
//! published. If the two calls overlap, the messages have no order, so they are applied concurrently and the sink can
//! batch them. Aborts do not wait for commits.

use std::collections::BTreeMap;

use ratified_protocol::{Outcome, TxnId};

/// A decision may start only if it is fewer than `WINDOW` positions after the oldest unacknowledged one.
///
/// After a crash, an unacknowledged commit is applied again, and the sink must recognise it as a repetition. The window
/// limits how many newer commits can have reached the sink by then, and so how many the sink must remember.
const WINDOW: u64 = 32;

/// The sequence number of a decision in the queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueuePosition(u64);

/// The unacknowledged decisions, each with the value `T` that the caller needs to apply it. The queue has no limit of
/// its own: the coordinator's setting `max_unfinished_per_client` bounds their number.
pub(crate) struct ApplyQueue<T> {
    entries: BTreeMap<QueuePosition, Entry<T>>,
    positions: BTreeMap<TxnId, QueuePosition>,
    /// The position that the next decision gets.
    end: QueuePosition,
    /// Set once a failure has stopped the task that applies decisions.
    is_halted: bool,
}

struct Entry<T> {
    /// This entry may start only when every commit before this position is published.
    wait_until: QueuePosition,
    is_unpublished_commit: bool,
    /// `None` once `start_next` has returned it.
    work: Option<T>,
}

impl<T> ApplyQueue<T> {
    pub(crate) fn new() -> Self {
        Self { entries: BTreeMap::new(), positions: BTreeMap::new(), end: QueuePosition(0), is_halted: false }
    }

    pub(crate) fn end(&self) -> QueuePosition {
        self.end
    }

    /// Adds a decision, unless it is already queued.
    ///
    /// `called_at` is the value of `end()` when the application called `commit`, which waits for the commits before it.
    ///
    /// `called_at` is `None` if the decision came from polling the coordinator or from recovery. The time of the call
    /// is then unknown, so a commit waits for all commits that are already queued.
    pub(super) fn push(&mut self, id: TxnId, outcome: Outcome, called_at: Option<QueuePosition>, work: T) {
        let is_commit = outcome == Outcome::Committed;
        // No commit lies before position 0, so an abort never waits for one.
        let wait_until = if is_commit { called_at.unwrap_or(self.end) } else { QueuePosition(0) };
        if let Some(entry) = self.entry(id) {
            // A poll can report a decision before the application's `commit` returns. Only the call knows its real
            // start, so keeping the lower `wait_until` lets overlapping commits still run concurrently.
            entry.wait_until = entry.wait_until.min(wait_until);
            return;
        }
        self.entries.insert(self.end, Entry { wait_until, is_unpublished_commit: is_commit, work: Some(work) });
        self.positions.insert(id, self.end);
        self.end.0 += 1;
    }

    pub(super) fn start_next(&mut self) -> Option<T> {
        let (oldest, _) = self.entries.first_key_value()?;
        let window = ..QueuePosition(oldest.0 + WINDOW);
        // Every commit before `published_until` is published.
        let first_unpublished = self.entries.range(window).find(|(_, entry)| entry.is_unpublished_commit);
        let published_until = first_unpublished.map_or(self.end, |(position, _)| *position);
        for (_, entry) in self.entries.range_mut(window) {
            if entry.wait_until <= published_until && entry.work.is_some() {
                return entry.work.take();
            }
        }
        None
    }

    pub(super) fn mark_published(&mut self, id: TxnId) {
        if let Some(entry) = self.entry(id) {
            entry.is_unpublished_commit = false;
        }
    }

    pub(super) fn mark_acknowledged(&mut self, id: TxnId) {
        if let Some(position) = self.positions.remove(&id) {
            self.entries.remove(&position);
        }
    }

    pub(super) fn halt(&mut self) {
        self.is_halted = true;
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.is_halted || self.entries.is_empty()
    }

    fn entry(&mut self, id: TxnId) -> Option<&mut Entry<T>> {
        self.entries.get_mut(self.positions.get(&id)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> TxnId {
        format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse().unwrap()
    }

    fn start_all(queue: &mut ApplyQueue<u64>) -> Vec<u64> {
        std::iter::from_fn(|| queue.start_next()).collect()
    }

    #[test]
    fn consecutive_commits_wait_for_each_other_and_aborts_do_not() {
        let mut queue = ApplyQueue::new();
        for (n, outcome) in [(7, Outcome::Committed), (8, Outcome::Aborted), (3, Outcome::Committed)] {
            // Each call starts after the previous one was queued. The numbers are arbitrary transaction ids, and also
            // serve as the work items that `start_all` returns.
            queue.push(id(n), outcome, Some(queue.end()), n);
        }
        // The first commit and the abort start at once. Commit 3 must wait until commit 7 is published.
        assert_eq!(start_all(&mut queue), [7, 8]);
        queue.mark_published(id(7));
        assert_eq!(start_all(&mut queue), [3]);
    }

    #[test]
    fn overlapping_commits_start_together_and_only_once_even_if_a_poll_reports_them_first() {
        let mut queue = ApplyQueue::new();
        let called_at = queue.end();
        // A poll reports three commits (`None`), so each waits for the one before it.
        (0..3).for_each(|n| queue.push(id(n), Outcome::Committed, None, n));
        assert_eq!(start_all(&mut queue), [0]);
        // The three `commit` calls return. They all began when the queue was empty, so they overlapped, and 1 and 2
        // need not wait any longer. Commit 0 has already started, and must not start again.
        (0..3).for_each(|n| queue.push(id(n), Outcome::Committed, Some(called_at), n));
        assert_eq!(start_all(&mut queue), [1, 2]);
    }

    #[test]
    fn a_missing_acknowledgement_holds_back_everything_past_the_window() {
        let mut queue = ApplyQueue::new();
        // Queue 100 commits, each of which waits for the one before it.
        (0..100).for_each(|n| queue.push(id(n), Outcome::Committed, None, n));
        assert_eq!(start_all(&mut queue), [0]);
        // Decision 0 is published but not acknowledged, so the window stays in place while the next ones finish.
        queue.mark_published(id(0));
        for n in 1..WINDOW {
            assert_eq!(start_all(&mut queue), [n]);
            queue.mark_acknowledged(id(n));
        }
        // The next decision lies outside the window. It starts only once decision 0 is acknowledged.
        assert_eq!(queue.start_next(), None);
        queue.mark_acknowledged(id(0));
        assert_eq!(start_all(&mut queue), [WINDOW]);
    }
}

//! Detects a transform with hidden state when a job returns to its last commit. A filter that remembers its inputs, for
//! example, would drop all the uncommitted records that it sees a second time.

use std::collections::VecDeque;

use crate::job::{JobError, step::Counts};

const MAX_INPUTS: usize = 1 << 20;
const UNKNOWN: u8 = u8::MAX;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The number of outputs of each input since the last commit, when it was first transformed.
    counts: VecDeque<u8>,
    /// The inputs that this attempt has transformed since the last commit.
    transformed: usize,
    /// The number and the inputs of a commit whose outcome is not known yet.
    committing: Option<(u64, usize)>,
    /// The end of the last skipped batch, until a later input is committed. The next attempt may have other inputs up
    /// to there.
    skipped_until: Option<usize>,
}

impl History {
    /// Returns to the last commit. `checkpoint` is the number of the next one.
    pub(super) fn resume(&mut self, checkpoint: u64) {
        // If its number is still free, the last commit has failed.
        if self.committing.is_some_and(|(number, _)| number == checkpoint) {
            self.committing = None;
        }
        self.committed();
        self.transformed = 0;
        if self.skipped_until.take().is_some() {
            self.counts.clear();
        }
    }

    pub(super) fn committing(&mut self, checkpoint: u64, inputs: usize) {
        self.committing = Some((checkpoint, inputs));
    }

    pub(super) fn committed(&mut self) {
        let inputs = self.committing.take().map_or(0, |(_, inputs)| inputs);
        self.counts.drain(..inputs.min(self.counts.len()));
        self.transformed = self.transformed.saturating_sub(inputs);
        self.skipped_until = self.skipped_until.and_then(|end| end.checked_sub(inputs));
    }

    /// Passes a batch that the source may have returned differently before, or may do so later. That also shifts later
    /// inputs.
    pub(super) fn skip(&mut self, inputs: usize) {
        self.counts.truncate(self.transformed);
        self.transformed += inputs;
        self.skipped_until = Some(self.transformed);
    }

    /// Records the next batch, or compares it with its first run.
    pub(super) fn check(&mut self, batch: &Counts) -> Result<(), JobError> {
        let start = self.transformed.min(MAX_INPUTS);
        self.transformed += batch.inputs();
        self.counts.resize(self.transformed.clamp(self.counts.len(), MAX_INPUTS), UNKNOWN);
        for (first, second) in self.counts.range_mut(start..).zip(batch.iter()) {
            if *first != UNKNOWN && usize::from(*first) != second {
                let cause = "an outage or a rejected record (see the preceding warning)".to_owned();
                return Err(JobError::ReplayDiverged { first: usize::from(*first), second, cause });
            }
            *first = u8::try_from(second).unwrap_or(UNKNOWN);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(each: &[usize]) -> Counts {
        let mut counts = Counts::default();
        each.iter().for_each(|count| counts.push(*count, 1));
        counts
    }

    #[test]
    fn a_skipped_batch_ends_the_comparison_with_the_previous_attempt() {
        let mut history = History::default();
        history.check(&counts(&[1, 1, 1, 1])).unwrap();
        history.resume(1);
        history.check(&counts(&[1])).unwrap();
        history.skip(1);
        history.check(&counts(&[0, 0])).unwrap();
    }

    #[test]
    fn the_comparison_returns_once_an_input_after_a_skipped_batch_is_committed() {
        for skipped in [0, 2] {
            for committed in 0..=skipped + 2 {
                let mut history = History::default();
                history.check(&counts(&[1])).unwrap();
                history.skip(skipped);
                history.check(&counts(&[1, 1])).unwrap();
                history.committing(1, committed);
                history.resume(2);
                let is_compared = history.check(&counts(&[0, 0, 0, 0, 0])).is_err();
                assert_eq!(is_compared, committed == skipped + 2, "{skipped} skipped, {committed} committed");
            }
        }
    }

    #[test]
    fn the_comparison_starts_after_an_unanswered_commit_only_if_it_succeeded() {
        for (checkpoint, repeated) in [(1, &[1, 0, 300, 2][..]), (2, &[300, 2])] {
            let mut history = History::default();
            history.check(&counts(&[1, 0, 300, 2, 1])).unwrap();
            history.committing(1, 2);
            history.resume(checkpoint);
            history.check(&counts(repeated)).unwrap();
            assert!(matches!(history.check(&counts(&[0])), Err(JobError::ReplayDiverged { first: 1, second: 0, .. })));
        }
    }
}

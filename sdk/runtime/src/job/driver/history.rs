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
}

impl History {
    /// Returns to the last commit, given the number of the next.
    pub(super) fn resume(&mut self, checkpoint: u64) {
        // If its number is still free, the last commit has failed.
        if self.committing.is_some_and(|(number, _)| number == checkpoint) {
            self.committing = None;
        }
        self.committed();
        self.transformed = 0;
    }

    pub(super) fn committing(&mut self, checkpoint: u64, inputs: usize) {
        self.committing = Some((checkpoint, inputs));
    }

    pub(super) fn committed(&mut self) {
        let inputs = self.committing.take().map_or(0, |(_, inputs)| inputs);
        self.counts.drain(..inputs.min(self.counts.len()));
        self.transformed = self.transformed.saturating_sub(inputs);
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

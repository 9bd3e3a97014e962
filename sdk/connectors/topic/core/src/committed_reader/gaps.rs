//! The lost ranges of a log that a reader may skip, in its middle or at its trimmed beginning. Positions start at 1. A
//! reader normally fails if it needs a missing frame. If the frame is in a gap, it skips the affected transaction.

use serde::{Deserialize, Serialize};

use crate::frame::{Position, TxnMarker};

/// The lost ranges of a log. They are sorted, disjoint and half-open: `(from, next)` means `from..next`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Gaps(Vec<(Position, Position)>);

impl Gaps {
    /// Returns the gap that a trim leaves in a log that begins at `first`.
    pub fn below(first: Position) -> Self {
        let mut gaps = Self::default();
        gaps.add(Position::new(1), first);
        gaps
    }

    /// Adds the positions `from..next`, and merges them with the ranges that they overlap or touch.
    pub fn add(&mut self, mut from: Position, mut next: Position) {
        if from >= next {
            return;
        }
        self.0.retain(|&(start, end)| {
            let is_apart = end < from || next < start;
            if !is_apart {
                from = from.min(start);
                next = next.max(end);
            }
            is_apart
        });
        self.0.push((from, next));
        self.0.sort_unstable();
    }

    /// Returns the ranges in ascending order.
    pub fn ranges(&self) -> &[(Position, Position)] {
        &self.0
    }

    /// Returns the position after the gap that contains `at`, or `None` if `at` is in no gap.
    pub fn end_of(&self, at: Position) -> Option<Position> {
        self.0.iter().find(|(from, next)| (from..next).contains(&&at)).map(|(_, next)| *next)
    }

    /// Returns whether the transaction that this commit or abort marker ends has lost its first frame, or the frame
    /// with its prepare record (which follows its last message). The marker has both positions.
    pub fn has_lost_frames_of(&self, marker: &TxnMarker) -> bool {
        let is_lost = |at: Position| self.end_of(at).is_some();
        marker.first.is_some_and(is_lost) || marker.prepared.is_some_and(|record| is_lost(record.at))
    }

    /// Returns these gaps without the one at the beginning of the log, which a trim left.
    pub(crate) fn without_trimmed_prefix(&self) -> Self {
        Self(self.0.iter().copied().filter(|(from, _)| *from > Position::new(1)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_touch_are_merged() {
        let at = Position::new;
        // A log that begins at position 1 has lost nothing.
        let mut gaps = Gaps::below(at(1));
        assert_eq!(gaps, Gaps::default());
        // The last range, 5..6, joins 3..5 and 6..7 into 3..7.
        for (from, next) in [(9, 10), (3, 5), (6, 7), (5, 6)] {
            gaps.add(at(from), at(next));
        }
        assert_eq!(gaps.ranges(), [(at(3), at(7)), (at(9), at(10))]);
        assert_eq!([2, 3, 6, 7].map(|number| gaps.end_of(at(number))), [None, Some(at(7)), Some(at(7)), None]);
    }
}

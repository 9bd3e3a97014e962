//! Ranges of a log that are gone, and that a reader passes without an error.

use serde::{Deserialize, Serialize};

use crate::frame::{Position, TxnMarker};

/// Sorted, disjoint ranges, each from its first position to the one after its last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Gaps(Vec<(Position, Position)>);

impl Gaps {
    /// The trimmed part of a log that now begins at `first`.
    pub fn below(first: Position) -> Self {
        let mut gaps = Self::default();
        gaps.add(Position::new(1), first);
        gaps
    }

    /// Adds the positions `from..next`.
    pub fn add(&mut self, mut from: Position, mut next: Position) {
        if from >= next {
            return;
        }
        self.0.retain(|&(start, end)| {
            let is_apart = end < from || next < start;
            if !is_apart {
                (from, next) = (from.min(start), next.max(end));
            }
            is_apart
        });
        self.0.push((from, next));
        self.0.sort_unstable();
    }

    /// The ranges.
    pub fn ranges(&self) -> &[(Position, Position)] {
        &self.0
    }

    /// The position after the gap that contains `at`.
    pub fn end_of(&self, at: Position) -> Option<Position> {
        self.0.iter().find(|(from, next)| (from..next).contains(&&at)).map(|(_, next)| *next)
    }

    /// Whether the first or the last frame of this transaction is gone.
    pub fn has_lost_frames_of(&self, end: &TxnMarker) -> bool {
        end.first.into_iter().chain(end.prepared.map(|list| list.at)).any(|at| self.end_of(at).is_some())
    }

    /// The gaps other than the trimmed beginning.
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
        let mut gaps = Gaps::below(at(1));
        assert_eq!(gaps, Gaps::default());
        for (from, next) in [(9, 10), (3, 5), (6, 7), (5, 6)] {
            gaps.add(at(from), at(next));
        }
        assert_eq!(gaps.ranges(), [(at(3), at(7)), (at(9), at(10))]);
        assert_eq!([2, 3, 6, 7].map(|number| gaps.end_of(at(number))), [None, Some(at(7)), Some(at(7)), None]);
    }
}

//! Which defect of the state machine is on: in this copy of the workspace all are seeded.

use super::source_edits::listed_defects;

/// A defect that the simulation looks for, by its place in the list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CoreDefect(usize);

impl CoreDefect {
    /// Every one of them.
    pub fn all() -> impl Iterator<Item = Self> {
        listed_defects()
            .into_iter()
            .enumerate()
            .filter(|(_, defect)| defect.seed.is_some())
            .map(|(place, _)| Self(place))
    }

    /// Its name.
    pub fn name(self) -> String {
        listed_defects().swap_remove(self.0).name
    }
}

/// Switches on a defect in every state machine of this thread, or none.
pub fn activate(defect: Option<CoreDefect>) {
    ratified_core::seeded::seed(defect.map(|defect| defect.0));
}

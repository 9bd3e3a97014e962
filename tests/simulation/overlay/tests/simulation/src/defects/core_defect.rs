//! Activates the state machine's seeded defects, which are the deliberate bugs in `defects.toml`.
//!
//! This file replaces the stub of the same name in the edited copy of the workspace. It compiles only there, because
//! only that copy has the module `ratified_core::seeded`.

use super::source_edits::listed_defects;

/// A defect that the simulation must find, identified by its index in `defects.toml`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CoreDefect(usize);

impl CoreDefect {
    /// Returns the defects that have a recorded seed. Named tests catch the others.
    pub fn all() -> impl Iterator<Item = Self> {
        listed_defects()
            .into_iter()
            .enumerate()
            .filter(|(_, defect)| defect.seed.is_some())
            .map(|(index, _)| Self(index))
    }

    /// Returns the defect's name in `defects.toml`.
    pub fn name(self) -> String {
        listed_defects().swap_remove(self.0).name
    }
}

/// Activates a defect in every state machine on this thread. `None` deactivates all defects.
pub fn activate(defect: Option<CoreDefect>) {
    ratified_core::seeded::seed(defect.map(|defect| defect.0));
}

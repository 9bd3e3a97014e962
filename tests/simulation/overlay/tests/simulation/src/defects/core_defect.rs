//! Activates the defects that `defects.toml` plants in the coordinator's state machine, to prove that the simulation
//! finds them.
//!
//! The real sources contain no such defects. A tool copies the workspace, inserts each defect behind a runtime switch,
//! and replaces the stub `src/defects/core_defect.rs` with this file. This file compiles only in that copy, because
//! only the copy has the switch, `ratified_core::seeded`.

use super::source_edits::listed_defects;

/// A defect that the simulation must find, identified by its index in `defects.toml`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CoreDefect(usize);

impl CoreDefect {
    /// Returns the defects for which `defects.toml` records a random seed that finds them. Ordinary tests catch the
    /// others.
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
    // Here `seed` means "plant this defect". Its argument is the index of the defect, not a random seed.
    ratified_core::seeded::seed(defect.map(|defect| defect.0));
}

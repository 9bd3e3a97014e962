//! Switches on a planted defect: a deliberate bug in the coordinator's state machine (`ratified_core`), which the
//! simulation must find. `defects.toml` describes each defect as an edit of the source code.
//!
//! The real sources contain none of these edits. `defects/workspace_copy.rs` copies the workspace, and applies all
//! edits to the copy, each behind a runtime switch. In the copy, this file replaces the stub
//! `src/defects/core_defect.rs`. It compiles only there, because only the copy has the module with the switch,
//! `ratified_core::seeded`.

use super::source_edits::listed_defects;

/// A defect that the simulation must find, identified by its index in `defects.toml`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CoreDefect(usize);

impl CoreDefect {
    /// Returns the defects that the simulation must find. For each, `defects.toml` has a `seed`: the random seed of a
    /// simulation run that finds it. The other defects in that file are left to ordinary tests.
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

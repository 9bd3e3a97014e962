//! The runtime switch for planted ("seeded") defects: the deliberate bugs in `tests/simulation/defects.toml`.
//!
//! To check that the tests find these bugs, a tool copies the workspace and inserts all of them into the copy, each
//! guarded by a call of `is_on`. It also adds this file as a module to each package that it edits.

use std::{cell::Cell, env};

thread_local! {
    // Every thread starts with the defect in `SEEDED_DEFECT`, so a defect also reaches a test's threads and child
    // processes.
    static ACTIVE_DEFECT: Cell<Option<usize>> =
        Cell::new(env::var("SEEDED_DEFECT").ok().and_then(|index| index.parse().ok()));
}

/// Activates the defect with this index in `defects.toml` on the current thread. `None` deactivates all defects.
pub fn seed(defect: Option<usize>) {
    ACTIVE_DEFECT.set(defect);
}

pub(crate) fn is_on(defect: usize) -> bool {
    ACTIVE_DEFECT.get() == Some(defect)
}

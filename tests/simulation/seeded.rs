//! The runtime switch for planted defects: the deliberate bugs in `tests/simulation/defects.toml`, which the tests must
//! find. In this file, "seed" means to plant a defect, and has nothing to do with random seeds.
//!
//! `src/defects/workspace_copy.rs` copies the workspace, and inserts all the defects into the copy, each guarded by a
//! call of `is_on`. It also adds this file as a module to each package that it edits. One build can then test every
//! defect, by switching on one at a time.

use std::{cell::Cell, env};

thread_local! {
    // The index of this thread's active defect. It starts as the value of the environment variable `SEEDED_DEFECT`.
    // Setting that variable therefore activates a defect in all threads of a test, and in its child processes.
    static ACTIVE_DEFECT: Cell<Option<usize>> =
        Cell::new(env::var("SEEDED_DEFECT").ok().and_then(|index| index.parse().ok()));
}

/// Activates the defect with this index in `defects.toml` on the current thread. `None` deactivates all defects.
pub fn seed(defect: Option<usize>) {
    ACTIVE_DEFECT.set(defect);
}

/// Returns whether the defect with this index is active on the current thread.
pub(crate) fn is_on(defect: usize) -> bool {
    ACTIVE_DEFECT.get() == Some(defect)
}

//! The runtime switch for seeded defects, which are the deliberate bugs in `tests/simulation/defects.toml`.
//!
//! The edited copy of the workspace adds this module to each package that has defects. Each edit calls `is_on`.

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

//! Whether this program may continue this job. No check writes anything.

pub(super) mod deploy;
pub(super) mod diskless;
pub(super) mod redriven;
pub(super) mod renames;
pub(super) mod required_position;
pub(super) mod restores;

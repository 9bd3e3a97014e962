//! Whether this program may continue this job. No check writes anything.
//!
//! A `glance` reads a client's stored state. `inspect` also compares it with the output, and sets `problem` if they
//! differ. A running copy of the job holds a *claim*, a record in the destination. An *exclusive* authority is the
//! embedded coordinator, whose lock excludes other copies. `before_switch` gives the coordinator or sink that has the
//! state until the job moves it into the destination.

pub(super) mod deploy;
pub(super) mod diskless;
pub(super) mod redriven;
pub(super) mod renames;
pub(super) mod required_position;
pub(super) mod restores;

//! Coverage counters for the rare code paths of the simulation. A test fails if no random seed reaches one of them.
//!
//! - [`probes`](mod@probes) lists the paths. A probe is the counter of one path.
//! - [`rare_paths`] recognizes the coordinator's paths from its statistics, state changes and responses.

pub mod probes;
pub mod rare_paths;

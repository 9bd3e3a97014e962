//! The faults and defects that the simulation injects.
//!
//! The code under test must survive the faults of `unreliable_log.rs`, and random restarts of its processes. The
//! planted defects of `defects.rs` break a rule on purpose, to show that the checks detect it.

pub(crate) mod defects;
pub(crate) mod unreliable_log;

//! What goes wrong in a run.
//!
//! The code under test must survive the faults of `unreliable_log.rs`, and the restarts that the model draws. The
//! seeded defects of `defects.rs` break a rule on purpose, to show that the invariants notice.

pub(crate) mod defects;
pub(crate) mod unreliable_log;

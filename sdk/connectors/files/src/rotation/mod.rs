//! Finds where a log has gone after a rotation, and reads on from there.

pub(crate) mod edits;
pub(crate) mod follow;
pub(crate) mod generations;
pub(crate) mod names;
pub(crate) mod replaced;

//! Head records in the destination.

pub(crate) mod log;
pub(crate) mod rules;
pub(crate) mod takeover;

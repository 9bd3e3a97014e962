//! When a checkpoint is due.

pub(super) mod cadence;
pub(super) mod write_limit;

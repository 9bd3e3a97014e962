//! TODO

pub mod probes;
pub mod rare_paths;

//! TODO

pub mod convergence;
pub mod job_errors;
pub mod responses;
mod sink;

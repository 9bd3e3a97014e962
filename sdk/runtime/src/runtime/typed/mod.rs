//! The public sinks. They add the record type to implementations that are compiled once.

mod engine_sink;
mod job_sink;

pub use self::{engine_sink::EngineSink, job_sink::JobSink};

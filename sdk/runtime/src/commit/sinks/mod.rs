//! The two kinds of open sink, without their record type. Each opens its clients, and commits through `write/`.
//!
//! `job.rs` takes its own checkpoints. `engine.rs` follows those of a stream engine.

mod engine;
mod job;
mod unnamed;
mod worker;

pub use self::engine::EngineDriven;
pub(crate) use self::{engine::DynEngineSink, job::DynJobSink};

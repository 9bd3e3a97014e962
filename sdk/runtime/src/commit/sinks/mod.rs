//! The two kinds of open sink, without their record type. `job.rs` takes its own checkpoints, and `engine.rs` follows
//! those of a stream engine. Each opens its clients, and commits through `write/`.

mod engine;
mod job;
mod unnamed;
mod worker;

pub use self::engine::EngineDriven;
pub(crate) use self::{engine::DynEngineSink, job::DynJobSink};

//! `JobSink`, `EngineSink` and their builder. They add the record type to `commit/`, whose code is compiled once.

mod builder;
mod engine_sink;
mod job_sink;
mod own_loop;
mod standby;

pub(crate) use self::own_loop::{EmbeddedCoordinator, OwnLoop, Start};
pub use self::{
    builder::{EngineSinkBuilder, JobSinkBuilder, SelfCheckpointing, SinkBuilder},
    engine_sink::EngineSink,
    job_sink::JobSink,
};

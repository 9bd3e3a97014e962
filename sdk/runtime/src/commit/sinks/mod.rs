//! The folder `sinks`.

mod engine;
mod job;
mod start_over;
mod unnamed;
mod worker;

pub use self::engine::EngineDriven;
pub(crate) use self::{engine::DynEngineSink, job::DynJobSink, start_over::open_or_start_over};

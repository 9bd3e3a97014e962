//! The two ways to build a job. [`Job::named`] adds a supervisor and a dead-letter sink to the driver that [`Job::new`]
//! runs once.

mod availability;
#[cfg(feature = "cli")]
mod cli;
mod connectors;
mod inline;
mod job_builder;
mod jobs;
mod named;
mod named_sink;
mod pipeline;
mod runner;
mod single_run;
#[cfg(feature = "testkit")]
pub(super) mod testing;

pub use self::{
    connectors::{CustomSource, IntoSink, JobSource, RecordOf, SinkContext},
    job_builder::JobBuilder,
    jobs::Jobs,
    named_sink::NamedSink,
    pipeline::{NamedJob, Pipeline},
    runner::Runner,
    single_run::Job,
};
use super::MemorySource;
use crate::connector::composite::Composite;

// The type arguments are placeholders, so that `Job::named` needs no annotation.
impl Job<MemorySource<()>, (), Composite<()>> {
    /// Starts building a job that registers itself, recovers from outages and stops gracefully on SIGTERM. The name
    /// identifies its position, and must belong to this job permanently.
    pub fn named(name: impl std::fmt::Display) -> NamedJob {
        NamedJob(name.to_string())
    }
}

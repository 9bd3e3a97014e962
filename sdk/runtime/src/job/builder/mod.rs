//! The builder of a job, from [`Job::named`] to `run`.

mod availability;
#[cfg(feature = "cli")]
mod cli;
mod connectors;
mod inline;
mod input;
mod job_builder;
mod jobs;
mod named;
mod named_sink;
mod pipeline;
mod runner;
#[cfg(feature = "testkit")]
pub(crate) mod testing;

pub use self::{
    connectors::{CustomSource, IntoSink, JobSource, RecordOf, SinkContext},
    input::{JobHooks, JobInput},
    job_builder::JobBuilder,
    jobs::Jobs,
    named_sink::NamedSink,
    pipeline::{Job, Pipeline},
    runner::Runner,
};

//! How a source starts its job.

use std::fmt;

use async_trait::async_trait;
use futures_util::future::BoxFuture;

use super::{connectors::JobSource, runner::Runner};
use crate::{connector::Source, job::JobError};

type Start<S> = Box<dyn FnOnce(Runner<S>) -> BoxFuture<'static, Result<(), JobError>> + Send>;

/// The source of a job, as [`JobSource::into_input`] returns it.
pub struct JobInput<S> {
    pub(super) start: Start<S>,
    pub(super) has_large_records: bool,
}

impl<S: Source> JobInput<S> {
    /// The job reads this source under its own name.
    pub fn new(source: S) -> Self {
        let start: Start<S> = Box::new(|job| Box::pin(async move { job.run(source).await }));
        Self { start, has_large_records: false }
    }
}

impl<S> fmt::Debug for JobInput<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobInput").finish_non_exhaustive()
    }
}

/// A built-in source that takes settings from its job, or runs it once per partition.
#[async_trait]
pub trait JobHooks: JobSource {
    /// Whether records of many megabytes are ordinary input. A `FileSink` then raises its default size limit.
    const HAS_LARGE_RECORDS: bool = false;

    /// Runs the job, usually as `job.run(self).await`. A partitioned source calls [`Runner::run_split`] instead.
    ///
    /// # Errors
    /// The job failed.
    async fn run(self, job: Runner<Self::Source>) -> Result<(), JobError>;

    /// Runs a [command](Runner::command) instead of the job. The default calls `run`, whose [`Runner::run`] then
    /// carries out the command. A partitioned source passes all its partitions to [`Runner::operate`] instead.
    ///
    /// # Errors
    /// The command failed.
    async fn operate(self, job: Runner<Self::Source>) -> Result<(), JobError> {
        self.run(job).await
    }

    /// The result of [`JobSource::into_input`].
    fn hooked(self) -> JobInput<Self::Source> {
        let start: Start<Self::Source> =
            Box::new(|job| if job.command().is_some() { self.operate(job) } else { self.run(job) });
        JobInput { start, has_large_records: Self::HAS_LARGE_RECORDS }
    }
}

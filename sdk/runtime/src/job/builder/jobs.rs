//! Several jobs in one process.

use std::{collections::BTreeSet, panic::resume_unwind};

use ratified_protocol::ClientName;
use tokio::task::JoinSet;
use tracing::{Instrument as _, instrument::WithSubscriber as _};

use super::named::DynJob;
use crate::{
    connector::TwoPhaseSink,
    job::{JobBuilder, JobSource, RunError, Summary},
};

/// The jobs of one program. They run at the same time, and share one command line.
///
/// ```no_run
/// use ratified::{job::Jobs, prelude::*};
///
/// # async fn run() -> Result<(), RunError> {
/// let copy = |name: &str| {
///     let job = Job::named(name).source(LineSource::new(format!("{name}.log"))).sink(FileSink::json(name));
///     job.coordinator("http://127.0.0.1:7117")
/// };
/// Jobs::new().add(copy("orders")).add(copy("refunds")).run().await?;
/// # Ok(()) }
/// ```
#[derive(Default)]
#[must_use = "jobs do nothing until they are run"]
pub struct Jobs(Vec<DynJob>);

impl Jobs {
    /// An empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a job. Each needs its own name, and its own `state_dir` if it has one.
    #[allow(clippy::should_implement_trait, reason = "a builder method, not arithmetic")]
    pub fn add<J: JobSource, S: TwoPhaseSink>(mut self, job: JobBuilder<J, S>) -> Self {
        self.0.push(job.job);
        self
    }

    /// Runs every job to its end, and returns their reports in the order of the list.
    ///
    /// # Errors
    /// If a job is misconfigured or two have the same name, none runs. If a job fails, the others stop gracefully, and
    /// this returns the first error. A job that [parks](JobBuilder::park_on_error) leaves the others running.
    pub async fn run(self) -> Result<Vec<Summary>, RunError> {
        run_together(self.named()?).await
    }

    pub(super) fn named(self) -> Result<Vec<(ClientName, DynJob)>, RunError> {
        let jobs: Vec<_> = self.0.into_iter().map(DynJob::with_name).collect::<Result<_, _>>()?;
        let mut names = BTreeSet::new();
        if let Some((name, _)) = jobs.iter().find(|(name, _)| !names.insert(name)) {
            return Err(RunError::setup(format!("two jobs are named {name}; give each its own name")));
        }
        Ok(jobs)
    }
}

pub(super) async fn run_together(jobs: Vec<(ClientName, DynJob)>) -> Result<Vec<Summary>, RunError> {
    let stops: Vec<_> = jobs.iter().map(|(_, job)| job.process.stop.clone()).collect();
    let mut running = JoinSet::new();
    for (index, (name, job)) in jobs.into_iter().enumerate() {
        let run = job.run().in_current_span().with_current_subscriber();
        running.spawn(async move { run.await.map(|summary| (index, summary)).map_err(|error| error.of_job(&name)) });
    }
    let mut summaries = Vec::new();
    let mut failure = None;
    while let Some(joined) = running.join_next().await {
        match joined {
            Ok(Ok(summary)) => summaries.push(summary),
            Ok(Err(error)) if failure.is_some() => tracing::warn!("{error}"),
            Ok(Err(error)) => {
                stops.iter().for_each(|stop| stop.stop());
                failure = Some(error);
            }
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(error) => return Err(RunError::setup(error)),
        }
    }
    summaries.sort_by_key(|(index, _)| *index);
    failure.map_or_else(|| Ok(summaries.into_iter().map(|(_, summary)| summary).collect()), Err)
}

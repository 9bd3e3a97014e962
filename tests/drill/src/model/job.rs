//! The part of a crash test that runs inside the job's process.
//!
//! The test is the parent process. It must be able to pause the job at a *kill point*, which is a named step of a
//! commit, and kill it there. The job's process supports that in three steps:
//!
//! 1. `CommonArgs::start` connects to the parent and to a coordinator, and returns an `InstrumentedJob`.
//! 2. `InstrumentedJob::run` runs an unmodified example job, with a hook at each kill point.
//! 3. `InstrumentedJob::finish` reports to the parent that the job has reached the end of its input.

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::{Args, ValueEnum as _};
use ratified::{
    ApiOptions, CoordinatorApi, TwoPhaseSink,
    engine::SinkBuilder,
    job::{JobBuilder, JobSource, Summary},
    pending::FileStore,
    spi::RetryDelays,
};
use ratified_coordinator::{Config, Coordinator, Handle};

use crate::{Control, CrashTestError, InstrumentedSink, JobOptions, Sabotage, other_error};

/// The delays between retries of a request. They are short, because the coordinator is local and restarts quickly.
const RETRY_DELAYS: RetryDelays = RetryDelays { first: Duration::from_millis(10), longest: Duration::from_millis(500) };

/// The options of every job in a crash test.
#[derive(Debug, Clone, Args)]
pub struct CommonArgs {
    /// The directory for the SDK's list of unfinished transactions, and for an embedded coordinator's store.
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
    /// The coordinator's URL. Without one, the job embeds a coordinator.
    #[arg(long)]
    pub(crate) coordinator: Option<String>,
    /// A deliberate defect of the sink.
    #[arg(long, value_enum)]
    pub(crate) sabotage: Option<Sabotage>,
}

impl CommonArgs {
    /// Converts the options to the command line from which the job's process parses them again.
    pub(crate) fn into_job_options(self) -> JobOptions {
        let sabotage = self.sabotage.and_then(|sabotage| sabotage.to_possible_value());
        let mut options = vec![("data-dir", self.data_dir.display().to_string())];
        options.extend(self.coordinator.map(|url| ("coordinator", url)));
        options.extend(sabotage.map(|value| ("sabotage", value.get_name().to_owned())));
        options
    }

    /// Connects to the parent process and to the coordinator.
    ///
    /// # Errors
    /// The coordinator's URL is invalid, or the embedded coordinator does not start.
    pub async fn start(&self) -> Result<InstrumentedJob, CrashTestError> {
        let control = Control::start().map_err(|source| CrashTestError::Process { name: "job", source })?;
        let (url, embedded) = match &self.coordinator {
            Some(url) => (url.clone(), None),
            None => {
                let started = Coordinator::start(Config::local(self.data_dir.join("coordinator"))).await;
                let handle = started.map_err(|error| other_error(format!("cannot start the coordinator: {error}")))?;
                (handle.base_url(), Some(handle))
            }
        };
        let api =
            CoordinatorApi::with_options(&url, ApiOptions::default().delays(RETRY_DELAYS)).map_err(other_error)?;
        Ok(InstrumentedJob {
            control,
            api,
            embedded,
            pending_dir: self.data_dir.join("pending"),
            sabotage: self.sabotage,
        })
    }
}

/// Puts an unmodified example job under the control of its crash test.
pub struct InstrumentedJob {
    /// The channel to the parent. It blocks the job at the kill point that the parent has chosen.
    pub control: Arc<Control>,
    /// The HTTP client that calls the coordinator.
    pub api: CoordinatorApi,
    /// The coordinator, if it runs inside this process.
    embedded: Option<Handle>,
    /// The directory of the *pending store*, in which the SDK records the ids of unfinished transactions for recovery.
    pending_dir: PathBuf,
    /// A defect to plant in the sink, which proves that the test can fail.
    sabotage: Option<Sabotage>,
}

impl InstrumentedJob {
    /// Returns a function that wraps the output sink. After a restart, the sink finishes the commits that the killed
    /// process left behind. The wrapper reports each of those to the parent, which counts them. It also adds the
    /// planted defect, if `--sabotage` selects one.
    pub fn sink_wrapper<S: TwoPhaseSink>(&self) -> impl Fn(S) -> InstrumentedSink<S> + Send + Sync + use<S> {
        let control = self.control.clone();
        let sabotage = self.sabotage;
        move |sink| InstrumentedSink::new(sink, control.clone(), sabotage)
    }

    /// Applies [`sink_wrapper`](Self::sink_wrapper) to one sink.
    pub fn wrap_sink<S: TwoPhaseSink>(&self, sink: S) -> InstrumentedSink<S> {
        self.sink_wrapper()(sink)
    }

    /// Returns a function that gives a sink builder the pending store, and a hook that runs at each kill point.
    pub fn sink_options<S, D>(&self) -> impl Fn(SinkBuilder<S, D>) -> SinkBuilder<S, D> + Send + Sync + use<S, D> {
        let control = self.control.clone();
        let pending_dir = self.pending_dir.clone();
        move |options| {
            let control = control.clone();
            options.pending(FileStore::new(&pending_dir)).on_point(move |point| control.point(point))
        }
    }

    /// Runs a job that was built with `Job::named`, with this coordinator and the [`sink_options`](Self::sink_options).
    ///
    /// # Errors
    /// The job fails.
    pub async fn run<J: JobSource, S: TwoPhaseSink>(&self, job: JobBuilder<J, S>) -> Result<Summary, CrashTestError> {
        job.coordinator_api(self.api.clone()).sink_options(self.sink_options()).run().await.map_err(other_error)
    }

    /// Stops an embedded coordinator, and reports the end of the input with a summary of one line.
    ///
    /// # Errors
    /// The embedded coordinator has failed.
    pub async fn finish(self, summary: &str) -> Result<(), CrashTestError> {
        if let Some(coordinator) = self.embedded {
            coordinator.shutdown().await.map_err(|error| other_error(format!("the coordinator failed: {error}")))?;
        }
        self.control.done(summary);
        Ok(())
    }
}

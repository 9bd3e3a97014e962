//! The process around a job: its coordinator, signals, warnings and metrics server.

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool},
};

use futures_util::future::{BoxFuture, OptionFuture};

use super::{
    directory_lock,
    outcome::{RunError, Summary},
    signals,
};
use crate::{
    api::{ApiOptions, CoordinatorApi, Credential},
    caller_loop::{EmbeddedCoordinator, JobSinkBuilder},
    commit::{Authority, Coordinator, HeadRecords, Settings},
    connector::{Capabilities, author::check_local},
    error::Cause,
    job::{Health, Readiness, StopHandle, checks::diskless::check_directories},
    pending::{FileStore, MemoryStore},
    redact::escaped,
};

/// Runs beside a job. Its error ends the job.
pub type Service = BoxFuture<'static, Result<(), Cause>>;

/// Starts a coordinator in a state directory. The returned service shuts it down once the handle is stopped.
pub type EmbeddedLauncher = fn(PathBuf, StopHandle) -> BoxFuture<'static, Result<(CoordinatorApi, Service), Cause>>;

const PROMPT_WITHDRAWN: &str =
    "another process has started in the state directory, so nothing was changed; run the command again";

type SinkOption = Box<dyn FnOnce(JobSinkBuilder<()>) -> JobSinkBuilder<()> + Send>;
type StartJob = Box<dyn FnOnce(Context) -> BoxFuture<'static, Result<Summary, RunError>> + Send>;

/// The options that the `ratified` crate sets, because it alone links the coordinator and the metrics server.
pub trait ProcessOptions {
    /// Sets the state directory, and the function that starts a coordinator in it.
    fn set_state_dir(&mut self, dir: PathBuf, launcher: Option<EmbeddedLauncher>);

    /// Runs a service beside the job.
    fn set_service(&mut self, service: Service);
}

#[derive(Default)]
pub(in crate::job) struct Process {
    pub(in crate::job) coordinator: Option<Result<CoordinatorApi, RunError>>,
    pub(in crate::job) state_dir: Option<PathBuf>,
    pub(in crate::job) launcher: Option<EmbeddedLauncher>,
    pub(in crate::job) is_in_destination: bool, // The job keeps its state in the destination.
    pub(in crate::job) durable_dirs: Vec<PathBuf>, // The directories that the program has declared durable.
    pub(in crate::job) service: Option<Service>,
    pub(in crate::job) sink_options: Vec<SinkOption>,
    pub(in crate::job) ignores_signals: bool,
    pub(in crate::job) idles_when_fenced: bool,
    pub(in crate::job) has_commands: bool,
    /// For a command that gives the state directory up to a starting job: whether it waits at its prompt.
    pub(in crate::job) is_at_prompt: Option<Arc<AtomicBool>>,
    pub(in crate::job) stop: StopHandle,
    pub(in crate::job) readiness: Readiness,
    pub(in crate::job) health: Health,
}

pub(in crate::job) struct Context {
    pub(in crate::job) options: JobSinkBuilder<()>,
    pub(in crate::job) is_embedded: bool,
    pub(in crate::job) state_dir: Option<PathBuf>,
    pub(in crate::job) durable_dirs: Vec<PathBuf>,
    pub(in crate::job) stop: StopHandle,
    pub(in crate::job) readiness: Readiness,
}

impl Process {
    /// Uses the coordinator of a job that is running in the state directory, if there is one. Returns whether there is.
    pub(in crate::job) fn attach(&mut self) -> bool {
        let Some(dir) = self.state_dir.as_ref().filter(|_| self.coordinator.is_none()) else { return false };
        if !directory_lock::is_in_use(dir) {
            return false;
        }
        let Ok(url) = fs::read_to_string(dir.join("url")) else { return false };
        let options = ApiOptions::default().credential(Credential::token_file(dir.join("token")));
        self.coordinator = Some(CoordinatorApi::with_options(&url, options).map_err(RunError::setup));
        true
    }

    pub(in crate::job) async fn run(mut self, job: StartJob) -> Result<Summary, RunError> {
        let signals = (!self.ignores_signals).then(|| signals::register(self.stop.clone())).transpose();
        let registration = signals.map_err(|error| RunError::setup(format!("cannot handle signals: {error}")))?;
        let service = OptionFuture::from(self.service.take());
        let summary = tokio::select! {
            // The metrics recorder must be installed before the job registers its metrics.
            biased;
            Some(Err(cause)) = service => Err(RunError::setup(cause)),
            result = self.with_coordinator(job) => result,
        }?;
        // A script that removes the input after an exit code of 0 would lose the rest of it.
        if summary.has_unread_input && registration.is_some_and(|registration| registration.was_signalled()) {
            return Err(RunError::interruption(summary));
        }
        Ok(summary)
    }

    /// A program that names no place for its state keeps it in the destination, unless a sink needs this host's disk.
    pub(in crate::job) fn choose_default_place(&mut self, sinks: &Capabilities) {
        let has_place = self.coordinator.is_some() || self.state_dir.is_some();
        self.is_in_destination |= !has_place && check_directories(sinks, None, &self.durable_dirs).is_ok();
    }

    /// Chooses what decides commits: a coordinator, which this starts if it is embedded, or the destination itself.
    pub(in crate::job) async fn start(
        &mut self,
    ) -> Result<(JobSinkBuilder<()>, Option<EmbeddedCoordinator>), RunError> {
        let is_local = self.state_dir.as_deref().map_or(Ok(()), check_local);
        is_local.map_err(|error| RunError::setup(format!("cannot use the state directory: {error}")))?;
        if self.is_in_destination && self.coordinator.is_none() {
            // Such a job uses its state directory only to take over the state of an earlier embedded coordinator.
            self.state_dir.take_if(|dir| !dir.join("coordinator").exists());
        }
        let (api, embedded) = match self.coordinator.take() {
            Some(shared) => (Some(shared?), None),
            None if self.is_in_destination && self.state_dir.is_none() => (None, None),
            None => self.launch().await.map(|(api, embedded)| (Some(api), Some(embedded)))?,
        };
        let delays = api.as_ref().map(CoordinatorApi::retry_delays).unwrap_or_default();
        let mut settings = Settings { delays, commits_directly: true, ..Settings::default() };
        let coordinator = api.map(|api| -> Arc<dyn Authority> { Arc::new(Coordinator::new(api, embedded.is_some())) });
        let authority = match coordinator {
            Some(coordinator) if !self.is_in_destination => coordinator,
            earlier => {
                settings.earlier_authority = earlier; // The job moves its state from there into the destination.
                Arc::new(HeadRecords::new())
            }
        };
        let pending = Arc::new(MemoryStore::new());
        let mut options =
            JobSinkBuilder { sink: Arc::new(()), authority, pending, settings, driver: Default::default() };
        if let Some(dir) = &self.state_dir {
            options = options.pending(FileStore::new(dir.join("pending")));
        }
        Ok((self.sink_options.drain(..).fold(options, |options, change| change(options)), embedded))
    }

    pub(in crate::job) async fn launch(&mut self) -> Result<(CoordinatorApi, EmbeddedCoordinator), RunError> {
        let Some((launch, dir)) = self.launcher.zip(self.state_dir.clone()) else {
            return Err(RunError::setup(
                "the job has no coordinator; call .coordinator(url), or enable the feature `embedded` of ratified and \
                 call .state_dir(path). A job needs neither if all its sinks, that of dead letters too, are remote or \
                 in a .durable_dir(path)",
            ));
        };
        let done = StopHandle::default();
        let (coordinator, service) = launch(dir, done.clone()).await.map_err(RunError::setup)?;
        Ok((coordinator, EmbeddedCoordinator::new(service, move || done.stop())))
    }

    async fn with_coordinator(mut self, job: StartJob) -> Result<Summary, RunError> {
        let (options, embedded) = self.start().await?;
        let Some(embedded) = embedded else { return self.run_job(job, options, false).await };
        let prompt = self.state_dir.clone().zip(self.is_at_prompt.take());
        let wanted = prompt.as_ref().map(|(dir, is_at_prompt)| directory_lock::wanted_during_prompt(dir, is_at_prompt));
        let result = tokio::select! {
            result = self.run_job(job, options, true) => result,
            Some(()) = OptionFuture::from(wanted) => {
                // The prompt's thread can keep the process from ending, and so from printing the error.
                tracing::warn!("{PROMPT_WITHDRAWN}");
                Err(RunError::setup(PROMPT_WITHDRAWN))
            }
            cause = embedded.failed() => return Err(RunError::setup(cause)),
        };
        let closed = embedded.shut_down().await.map_err(RunError::setup);
        result.and_then(|summary| closed.map(|()| summary))
    }

    async fn run_job(self, job: StartJob, options: JobSinkBuilder<()>, is_embedded: bool) -> Result<Summary, RunError> {
        let Self { state_dir, durable_dirs, stop, readiness, idles_when_fenced, .. } = self;
        let running = readiness.clear_on_drop();
        let result =
            job(Context { options, is_embedded, state_dir, durable_dirs, stop: stop.clone(), readiness }).await;
        drop(running);
        if let Some(error) = result.as_ref().err().filter(|error| idles_when_fenced && error.is_fenced()) {
            tracing::warn!(error = %escaped(error), "this instance is fenced and stays idle until it is stopped");
            stop.stopped().await;
        }
        result
    }
}

pub(in crate::job) fn connect(urls: &str) -> Result<CoordinatorApi, RunError> {
    CoordinatorApi::from_environment(urls).map_err(RunError::setup)
}

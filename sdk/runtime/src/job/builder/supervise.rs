//! Runs the driver, and reopens it after temporary failures.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ratified_protocol::{ClientName, EndReason};
use tokio::time::Instant;

use super::{
    connectors::{JobSource, RecordOf},
    dead_letter::{Item, escape_nul},
    launch::Context,
    outcome::{RunError, Summary, reason},
    outlet::Outlet,
    pipeline::Steps,
    runner::{Runner, Split},
};
use crate::{
    connector::TwoPhaseSink,
    error::{ApiError, SinkError},
    job::{DeadLetterBudget, Ended, Job, JobError, Progress, Source, StateStore, Step},
    pending::MemoryStore,
    runtime::{JobSinkBuilder, Ownership, RuntimeError},
};

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// An attempt that lasts this long resets the backoff, even if it commits nothing.
const STABLE_AFTER: Duration = Duration::from_secs(60);

type ProgressObserver = Arc<Mutex<dyn FnMut(&Progress) + Send>>;
type Driver<J, S> = Job<<J as JobSource>::Source, Step<RecordOf<J>, Item<<S as TwoPhaseSink>::Record>>, Outlet<S>>;

/// The driver's options; `None` keeps its default.
#[derive(Default)]
pub(super) struct Limits {
    pub(super) checkpoint_records: Option<u64>,
    pub(super) checkpoint_bytes: Option<u64>,
    pub(super) checkpoint_interval: Option<Duration>,
    pub(super) batch_records: Option<usize>,
    pub(super) replay_buffer_bytes: Option<usize>,
    pub(super) budget: DeadLetterBudget,
    pub(super) state_store: Option<Arc<dyn StateStore>>,
    pub(super) on_progress: Option<ProgressObserver>,
}

pub(super) struct Supervisor<J: JobSource, S: TwoPhaseSink> {
    name: ClientName,
    steps: Steps<J, S::Record>,
    outlet: Arc<Outlet<S>>,
    limits: Limits,
    context: Context,
    summary: Mutex<Summary>,
    /// Until a split has opened, an unreachable server is more likely a wrong address than an outage.
    has_opened: AtomicBool,
}

impl<J: JobSource, S: TwoPhaseSink> Supervisor<J, S> {
    pub(super) fn new(
        name: ClientName,
        steps: Steps<J, S::Record>,
        outlet: Outlet<S>,
        limits: Limits,
        context: Context,
    ) -> Self {
        let summary = Mutex::new(Summary::new(name.clone()));
        Self { name, steps, outlet: Arc::new(outlet), limits, context, summary, has_opened: AtomicBool::new(false) }
    }

    pub(super) async fn run(self, source: J) -> Result<Summary, RunError> {
        let (this, started) = (Arc::new(self), Instant::now());
        let fenced = metrics::gauge!(description: "1 if another instance took the job over.", "ratified_job_fenced", "client" => this.name.to_string());
        fenced.set(0);
        let shared = this.clone();
        let runner = Runner {
            name: this.name.clone(),
            coordinator: this.context.options.coordinator.clone(),
            is_embedded: this.context.is_embedded,
            state_dir: this.context.state_dir.clone(),
            stop: this.context.stop.clone(),
            start: Arc::new(move |source, split| Box::pin(shared.clone().supervise(source, split))),
        };
        source
            .run(runner)
            .await
            .map_err(RunError::from)
            .inspect_err(|error| fenced.set(u8::from(error.is_fenced())))?;
        let ended = if this.context.stop.is_stopped() { Ended::Stopped } else { Ended::EndOfInput };
        Ok(this.update(|summary| Summary { ended, elapsed: started.elapsed(), ..summary.clone() }))
    }

    fn update<T>(&self, change: impl FnOnce(&mut Summary) -> T) -> T {
        change(&mut self.summary.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn supervise(self: Arc<Self>, source: J::Source, split: Option<Split>) -> Result<(), JobError> {
        let ownership = Arc::new(Ownership::default());
        let mut counted = Counted { job: self.driver(source, split, ownership.clone()), supervisor: &self };
        let (job, mut backoff, mut outage) = (&mut counted.job, Duration::ZERO, None);
        let (client, stop) = (job.client.clone(), job.stop.clone());
        let restarts = metrics::counter!(description: "Temporary failures after which the job reopened.", "ratified_job_restarts_total", "client" => client.to_string());
        loop {
            let (started, commits) = (Instant::now(), job.totals().commits);
            let result = job.attempt().await;
            let had_opened = self.has_opened.fetch_or(ownership.has_opened(), Ordering::Relaxed);
            self.update(|summary| summary.resumed |= ownership.has_resumed());
            let error = match result {
                Ok(report) if client == self.name => {
                    self.update(|summary| summary.report = Some(Arc::new(report)));
                    return Ok(());
                }
                Ok(_) => return Ok(()),
                // Stopped while opening. After an outage, commits of this run may still be unpublished.
                Err(JobError::StopIncomplete { unfinished: 0, records: 0 }) => return outage.map_or(Ok(()), Err),
                Err(error) if is_temporary(&error) && (had_opened || ownership.has_opened()) && !stop.is_stopped() => {
                    error
                }
                // A successor can cause these, for example by deleting state. A supervisor would restart this process.
                Err(
                    error @ (JobError::Source(_) | JobError::State(_) | JobError::Runtime(RuntimeError::Sink { .. })),
                ) => {
                    let fenced =
                        ownership.find_successor(&job.sink.coordinator, &client, &job.sink.settings.owner).await;
                    return Err(fenced.map_or(error, JobError::Runtime));
                }
                Err(error) => return Err(error),
            };
            let was_healthy = job.totals().commits > commits || started.elapsed() >= STABLE_AFTER;
            backoff = if was_healthy { MIN_BACKOFF } else { (backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF) };
            let cause = match &error {
                JobError::Runtime(RuntimeError::TxnAborted { txn_id, .. }) => format!("transaction {txn_id} timed out"),
                other => other.to_string(),
            };
            tracing::warn!(%client, %cause, "temporary failure; resuming from the last commit in {backoff:?}");
            restarts.increment(1);
            self.update(|summary| summary.restarts += 1);
            if tokio::time::timeout(backoff, stop.stopped()).await.is_ok() {
                return Err(error);
            }
            outage = Some(error);
        }
    }

    fn driver(&self, source: J::Source, split: Option<Split>, ownership: Arc<Ownership>) -> Driver<J, S> {
        let JobSinkBuilder { coordinator, mut pending, mut settings, driver, .. } = self.context.options.clone();
        if split.is_some() {
            // A partition moves between processes, so it must hold no file lock.
            pending = Arc::new(MemoryStore::new());
        }
        let split = split.unwrap_or_else(|| Split::new(self.name.clone(), self.context.stop.clone()));
        settings.ownership = Some(ownership);
        settings.first_start |= split.first_start;
        settings.generation = split.generation.or(settings.generation);
        settings.owner = split.owner.unwrap_or(settings.owner);
        let sink = JobSinkBuilder { sink: self.outlet.clone(), coordinator, pending, settings, driver };
        let has_boundaries = source.capabilities().has_boundaries;
        let mut job = self.apply_limits(Job::from_step(split.client, source, (self.steps)(), sink).tuned());
        job.stop = split.stop;
        if !self.outlet.has_letters() {
            return job;
        }
        job = job.dead_letter_budget(self.limits.budget);
        job.diverted = Some(|item| item.as_ref().err().map(|letter| letter.reason.as_str()));
        if has_boundaries {
            return job;
        }
        job.on_rejected(|record, rejection, emit| {
            let mut letter = J::dead_letter(&record, reason(&rejection.error));
            if letter.position.is_empty() {
                letter.position = escape_nul(&rejection.position);
            }
            emit.push(Err(Box::new(letter)));
            Ok(())
        })
    }

    fn apply_limits(&self, mut job: Driver<J, S>) -> Driver<J, S> {
        let limits = &self.limits;
        job = limits.checkpoint_records.into_iter().fold(job, Job::checkpoint_records);
        job = limits.checkpoint_bytes.into_iter().fold(job, Job::checkpoint_bytes);
        job = limits.checkpoint_interval.into_iter().fold(job, Job::checkpoint_interval);
        job = limits.batch_records.into_iter().fold(job, Job::batch_records);
        job = limits.replay_buffer_bytes.into_iter().fold(job, Job::replay_buffer_bytes);
        job.state_store.clone_from(&limits.state_store);
        let Some(observer) = limits.on_progress.clone() else { return job };
        job.on_progress(move |progress| observer.lock().unwrap_or_else(PoisonError::into_inner)(progress))
    }
}

/// Adds a driver's totals to the summary, also when its future is dropped.
struct Counted<'a, J: JobSource, S: TwoPhaseSink> {
    job: Driver<J, S>,
    supervisor: &'a Supervisor<J, S>,
}

impl<J: JobSource, S: TwoPhaseSink> Drop for Counted<'_, J, S> {
    fn drop(&mut self) {
        let totals = self.job.totals();
        self.supervisor.update(|summary| {
            summary.records_in += totals.rows_in;
            summary.records_out += totals.rows_out;
            summary.dead_letters += totals.rejected;
            summary.commits += totals.commits;
        });
    }
}

fn is_temporary(error: &JobError) -> bool {
    match error {
        JobError::Source(cause) | JobError::Transform(cause) | JobError::State(cause) => cause.is_temporary(),
        JobError::Runtime(RuntimeError::TxnAborted { end_reason, .. }) => {
            *end_reason == Some(EndReason::Timeout.into())
        }
        JobError::Runtime(error) => matches!(
            error,
            RuntimeError::Coordinator(ApiError::Unanswered { .. })
                | RuntimeError::Sink { error: SinkError::Retry { .. }, .. }
                | RuntimeError::OpenIncomplete { .. }
        ),
        _ => false,
    }
}

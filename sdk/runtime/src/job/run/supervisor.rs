//! Runs one split's driver in *attempts*. Each opens the client, and reads from the last commit until the job ends or
//! fails. A temporary failure leads to another attempt after a backoff.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use ratified_protocol::Epoch;
use tokio::time::{Instant, timeout};

use super::permit::Permit;
use crate::{
    boxed::boxed,
    commit::{Ownership, RuntimeError},
    connector::erased::Position,
    job::{
        JobError, JobReport, Readiness, RetryPolicy,
        driver::{Attempt, Driver},
        progress::restarts_counter,
        repeat::Repeatability,
    },
};

/// An attempt that has caught up after this time has made progress, even if it committed nothing.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// After this many restarts without progress, the size of the reads may be what fails.
const RESTARTS_AT_FULL_SIZE: u32 = 3;
const RELEASE_WAIT: Duration = Duration::from_secs(1);

pub(super) struct Supervisor {
    pub(in crate::job) driver: Driver,
    policy: RetryPolicy,
    /// The split continues from a position that it has read, and its source handles fencing.
    is_continuing: bool,
    ownership: Arc<Ownership>, // Keeps the job's epoch across attempts, so that a fenced job never reopens.
    /// Shared by all splits. Until one has opened, an unreachable server is more likely a wrong address than an outage.
    has_opened: Arc<AtomicBool>,
    pub(in crate::job) readiness: Readiness,
    pub(in crate::job) start_check: Option<StartCheck>,
    pub(super) permit: Option<Permit>, // This copy's right to run the job. The next command ends it.
}

/// Runs between each `open` and the first read. Its argument says whether an outage came before.
pub(super) type StartCheck = Box<dyn Fn(bool) -> BoxFuture<'static, Result<(), JobError>> + Send + Sync>;

impl Supervisor {
    pub(in crate::job) fn new(
        mut driver: Driver,
        policy: RetryPolicy,
        has_opened: Arc<AtomicBool>,
        epoch: Option<Epoch>,
    ) -> Self {
        let ownership = Arc::new(Ownership::new(has_opened.clone(), epoch));
        driver.sink.settings.opener = Some(ownership.clone());
        let is_continuing = epoch.is_some();
        driver.retry = Some(policy);
        let readiness = Readiness::default();
        Self { driver, policy, is_continuing, ownership, has_opened, readiness, start_check: None, permit: None }
    }

    /// Returns the report of the last attempt, or `None` if a stop left it nothing to report.
    pub(in crate::job) async fn run(&mut self) -> Result<Option<JobReport<Position>>, JobError> {
        let Driver { client, sink, reporter, .. } = &self.driver;
        let client = client.clone();
        let sink = sink.clone();
        let work = reporter.sink_work.clone(); // Its `watch` warns while the job waits long for these servers.
        let servers = || {
            let mut servers = sink.sink.capabilities().described();
            if sink.authority.coordinator().is_some() && !sink.authority.is_exclusive() {
                servers.push("the coordinator".to_owned()); // It is not exclusive, and so not embedded.
            }
            servers.join(", ")
        };
        tokio::select! {
            biased;
            result = self.run_attempts() => result,
            never = work.watch(client.as_str(), servers) => match never {},
        }
    }

    /// Makes the job hold nothing, and its next run take the client over.
    pub(super) async fn stand_down(&mut self) {
        if let Ok(mut source) = timeout(RELEASE_WAIT, self.driver.source().lock_owned()).await {
            source.disconnect();
            source.clear_cache();
        }
        self.ownership.release();
        self.driver.stand_down();
    }

    async fn run_attempts(&mut self) -> Result<Option<JobReport<Position>>, JobError> {
        let client = self.driver.client.clone();
        let stop = self.driver.stop.clone();
        // An alert on an increase needs the series to exist before its first event.
        restarts_counter(client.as_str()).increment(0);
        let mut restarts = 0;
        // The failure that the next `open` recovers from. A stop returns it, because commits may still be unpublished.
        let mut outage = None;
        loop {
            let started = Instant::now();
            let commits = self.driver.reporter.checkpoints;
            let result = tokio::select! {
                biased;
                () = stop.stopped() => return outage.map_or(Ok(None), Err),
                opened = boxed(self.open()) => opened,
            };
            let error = match async { result?.run().await }.await {
                Ok(report) => return Ok(Some(report)),
                Err(JobError::StopIncomplete { unfinished: 0, records: 0 }) => return Ok(None),
                Err(error) => error,
            };
            // A read that was cancelled may still hold the source for a moment.
            if let Ok(mut source) = timeout(RELEASE_WAIT, self.driver.source().lock_owned()).await {
                source.disconnect();
            }
            if self.separate_inputs(&error).await {
                continue;
            }
            let may_retry = error.is_temporary() && self.has_opened.load(Relaxed) && !stop.is_stopped();
            if !may_retry {
                return Err(self.final_error(error).await);
            }
            let was_stable = self.driver.reporter.caught_up_at >= Some(started + STABLE_AFTER);
            if was_stable || self.driver.reporter.checkpoints > commits {
                restarts = 0;
            }
            let Some(delay) = self.policy.delay(restarts) else {
                return Err(JobError::RestartsExhausted { restarts, last: Box::new(error) });
            };
            let delay = delay.max(error.retry_after().unwrap_or_default());
            self.driver.reporter.restarting(client.as_str(), &error, delay);
            self.shrink_next_attempt(&error, restarts);
            restarts += 1;
            outage = Some(error);
            let _ = timeout(delay, stop.stopped()).await;
        }
    }

    fn shrink_next_attempt(&mut self, error: &JobError, restarts: u32) {
        // A step that cannot be retried by itself may fail too often for a whole checkpoint ever to commit.
        // Small checkpoints also commit the inputs before a blocked record.
        let may_be_of_input = matches!(error, JobError::Transform(_)) || error.blockage().is_some();
        self.driver.starts_slowly = may_be_of_input && (restarts > 0 || self.driver.starts_slowly);
        if matches!(error, JobError::Transform(_)) {
            self.driver.read_size.reset();
        } else if restarts >= RESTARTS_AT_FULL_SIZE {
            self.driver.read_size.halve();
        }
    }

    /// Switches to a transaction per input if the sink asks for that. Returns whether the job can try again.
    async fn separate_inputs(&mut self, error: &JobError) -> bool {
        if !error.is_shared_transaction() || self.driver.config.is_per_input {
            return false;
        }
        let source = self.driver.source().lock_owned().await.capabilities();
        if !Repeatability::of(source).after_restart() {
            return false;
        }
        tracing::warn!(client = %self.driver.client, "the records of a transaction may affect each other, so the job \
            commits each input alone from now on, which is slower");
        self.driver.config.commit_each_input();
        true
    }

    async fn open(&mut self) -> Result<Attempt<'_>, JobError> {
        let follows_outage = self.driver.reporter.restarts > 0;
        let client = self.driver.client.clone();
        let attempt = self.driver.open().await?;
        // A command writes its flags before it fences. So after `open`, this copy either sees them or gets fenced.
        if let Some(permit) = &self.permit {
            match permit.is_valid().await {
                Ok(true) => {}
                Ok(false) => return Err(attempt.abandon(RuntimeError::Contended { client }.into()).await),
                Err(error) => return Err(attempt.abandon(error).await),
            }
        }
        if let Some(check) = &self.start_check
            && let Err(error) = check(follows_outage).await
        {
            return Err(attempt.abandon(error).await);
        }
        self.readiness.set();
        Ok(attempt)
    }

    async fn final_error(&mut self, error: JobError) -> JobError {
        // A successor can cause other errors, for example by deleting state. As fencing, they keep a process manager
        // from restarting this process.
        let may_hide_fencing = self.is_continuing
            || matches!(error, JobError::Source(_) | JobError::State(_) | JobError::Runtime(RuntimeError::Sink { .. }));
        let sink = &self.driver.sink;
        let client = &self.driver.client;
        let fenced = if may_hide_fencing { self.ownership.find_successor(sink, client).await } else { None };
        fenced.map_or(error, JobError::Runtime)
    }
}

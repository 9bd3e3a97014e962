//! Measures the availability of a cluster of coordinators.
//!
//! The coordinators divide their clients into *partitions*, each with one owner. The prober has one client in each
//! partition, called a *caller*. Each caller loops:
//!
//! 1. Begin and commit an empty transaction, and record how long that took.
//! 2. Read the transaction's state from any coordinator, and count a response other than "committed".
//! 3. Pause for a fixed time. The test can end the pause early, which is a *wake-up*.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use ratified::{
    ApiError, Cause, ClientName, CoordinatorApi, TxnId,
    protocol::{BeginRequest, CommitRequest, Epoch},
};
use ratified_drill::{CrashTestError, other_error};
use ratified_protocol::{Incarnation, OpenRequest};
use tokio::{runtime::Handle, sync::watch, task::JoinHandle};
use uuid::Uuid;

use super::cluster::RECOVERY_TIMEOUT;
use crate::invariants::OutcomeChecker;

/// The pause between two checks of the callers' progress.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The callers' client names. Each belongs to a different partition.
const CALLERS: [&str; 8] =
    ["prober-a", "prober-b", "prober-c", "prober-d", "prober-e", "prober-f", "prober-g", "prober-h"];

/// The totals of one caller, or of all.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ProbeCounts {
    pub(crate) commits: u64,
    /// Successful commits for which a coordinator later reported another state.
    pub(crate) contradicted: u64,
}

/// The counters that a running caller shares with the test's thread.
#[derive(Default)]
struct CallerProgress {
    commits: AtomicU64,
    /// The wake-up number that was current when the caller began its last committed transaction.
    last_wake_up: AtomicU64,
    /// The duration of the slowest transaction since the last [`Prober::take_max_latency`].
    max_latency_ms: AtomicU64,
}

struct Caller {
    name: &'static str,
    progress: Arc<CallerProgress>,
    task: JoinHandle<Result<ProbeCounts, ApiError>>,
}

/// The test's handle to the running callers.
pub(crate) struct Prober {
    callers: Vec<Caller>,
    /// The number of wake-ups so far. A change ends each caller's pause.
    wake_ups: watch::Sender<u64>,
    should_stop: Arc<AtomicBool>,
}

/// The clients and signals that each caller's task needs.
#[derive(Clone)]
struct CallerContext {
    api: CoordinatorApi,
    checker: OutcomeChecker,
    /// The pause between two transactions.
    pause: Duration,
    wake_ups: watch::Receiver<u64>,
    should_stop: Arc<AtomicBool>,
}

impl Prober {
    /// Starts the callers. They commit through `api`, and check each outcome with `checker`.
    pub(crate) fn start(runtime: &Handle, api: CoordinatorApi, checker: OutcomeChecker, pause: Duration) -> Self {
        let (sender, receiver) = watch::channel(0);
        let should_stop = Arc::<AtomicBool>::default();
        let context = CallerContext { api, checker, pause, wake_ups: receiver, should_stop: should_stop.clone() };
        let start_caller = |name| {
            let progress = Arc::<CallerProgress>::default();
            let probing = probe(name, context.clone(), progress.clone());
            let task =
                runtime.spawn(async move { probing.await.inspect_err(|error| eprintln!("{name} has ended: {error}")) });
            Caller { name, progress, task }
        };
        Self { callers: CALLERS.into_iter().map(start_caller).collect(), wake_ups: sender, should_stop }
    }

    /// Makes each caller begin its next transaction without a pause. Returns the number of this wake-up.
    pub(crate) fn wake_callers(&self) -> u64 {
        self.wake_ups.send_modify(|count| *count += 1);
        *self.wake_ups.borrow()
    }

    /// Keeps the callers busy until `has_happened` returns true, for a fault that needs traffic to take effect.
    /// `event` describes the condition in the timeout error.
    pub(crate) fn drive_until(&self, event: &str, has_happened: impl Fn() -> bool) -> Result<(), CrashTestError> {
        let started = Instant::now();
        while !has_happened() {
            if started.elapsed() > RECOVERY_TIMEOUT {
                return Err(other_error(format!("saw no {event} within {} s", RECOVERY_TIMEOUT.as_secs())));
            }
            self.wake_callers();
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits until each caller has committed a transaction that began after this call. Only such a commit shows that
    /// the partition works after a fault.
    ///
    /// Wake-ups are numbered for this purpose. A caller reads the current number before it begins a transaction, and
    /// stores it in `last_wake_up` after the commit. So if this call causes wake-up 7, it waits until each caller has
    /// stored at least 7.
    ///
    /// Fails if a caller has ended, or commits nothing for [`RECOVERY_TIMEOUT`].
    pub(crate) fn wait_for_commits(&self) -> Result<(), CrashTestError> {
        let started = Instant::now();
        let wake_up = self.wake_callers();
        for Caller { name, progress, task } in &self.callers {
            let mut seen_commits = progress.commits.load(Ordering::SeqCst);
            let mut last_progress = started;
            while progress.last_wake_up.load(Ordering::SeqCst) < wake_up {
                // The commit of an older transaction does not end the wait, but it restarts the timeout.
                let commits = progress.commits.load(Ordering::SeqCst);
                if seen_commits != commits {
                    seen_commits = commits;
                    last_progress = Instant::now();
                }
                if task.is_finished() {
                    return Err(other_error(format!("{name} has ended: see above, and the coordinators' logs")));
                }
                if last_progress.elapsed() > RECOVERY_TIMEOUT {
                    return Err(other_error(format!(
                        "{name} has committed nothing for {} s",
                        RECOVERY_TIMEOUT.as_secs()
                    )));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Returns the duration of the slowest transaction since the last call, and resets it.
    pub(crate) fn take_max_latency(&self) -> Duration {
        let latencies = self.callers.iter().map(|caller| caller.progress.max_latency_ms.swap(0, Ordering::SeqCst));
        Duration::from_millis(latencies.max().unwrap_or_default())
    }

    /// Stops the callers, waits up to `timeout` for each, and returns their totals.
    pub(crate) fn stop(self, runtime: &Handle, timeout: Duration) -> Result<ProbeCounts, CrashTestError> {
        self.should_stop.store(true, Ordering::SeqCst);
        self.wake_callers();
        let mut totals = ProbeCounts::default();
        for caller in self.callers {
            let joined = runtime
                .block_on(async { tokio::time::timeout(timeout, caller.task).await })
                .map_err(|_| other_error(format!("{} did not end within {} s", caller.name, timeout.as_secs())))?;
            let caller_result = joined.map_err(other_error)?;
            let counts = caller_result.map_err(other_error)?;
            totals.commits += counts.commits;
            totals.contradicted += counts.contradicted;
        }
        Ok(totals)
    }
}

/// Runs one caller's loop until the prober is stopped.
async fn probe(name: &str, mut context: CallerContext, progress: Arc<CallerProgress>) -> Result<ProbeCounts, ApiError> {
    let client: ClientName = name.parse().map_err(|error| ApiError::Setup(Cause::new(error)))?;
    let epoch = Some(open(&context.api, &client).await?);
    let mut counts = ProbeCounts::default();
    while !context.should_stop.load(Ordering::SeqCst) {
        // Read the wake-up number before the begin, and publish it only after the commit: see `wait_for_commits`.
        let wake_up = *context.wake_ups.borrow_and_update();
        let id = TxnId::try_from(Uuid::now_v7()).map_err(|error| ApiError::Setup(Cause::new(error)))?;
        let started = Instant::now();
        context.api.begin(&client, id, &BeginRequest { epoch, ..BeginRequest::default() }).await?;
        context.api.commit(&client, id, &CommitRequest { epoch, ..CommitRequest::default() }, None).await?;
        let latency_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        progress.max_latency_ms.fetch_max(latency_ms, Ordering::SeqCst);
        progress.commits.fetch_add(1, Ordering::SeqCst);
        progress.last_wake_up.store(wake_up, Ordering::SeqCst);
        counts.commits += 1;
        // The commit has succeeded, so a coordinator that now reports another state contradicts it.
        if !context.checker.is_committed(&client, id).await {
            counts.contradicted += 1;
        }
        // Pause, unless a wake-up comes first.
        let _ = tokio::time::timeout(context.pause, context.wake_ups.changed()).await;
    }
    Ok(counts)
}

/// Registers the client with the coordinator. Returns its epoch, the fencing token that its requests carry.
async fn open(api: &CoordinatorApi, client: &ClientName) -> Result<Epoch, ApiError> {
    // The incarnation is a random id of this attempt to open, by which the coordinator recognises a retry.
    let incarnation = Incarnation::new(Uuid::new_v4());
    // `create` registers the client if the coordinator does not know it yet.
    let request = OpenRequest { incarnation, owner: None, create: true, generation: None, if_epoch: None };
    Ok(api.open(client, &request).await?.epoch)
}

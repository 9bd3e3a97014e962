//! Callers who commit one transaction after the other, one in each partition, and ask any coordinator about each: what takes long
//! is a gap.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use ratified::{
    ApiError, Cause, ClientName, CoordinatorApi, TxnId,
    protocol::{BeginRequest, CommitRequest, Epoch, Incarnation, OpenRequest},
};
use ratified_drill::{DrillError, of_subject};
use tokio::{runtime::Handle, sync::watch, task::JoinHandle};
use uuid::Uuid;

use super::cluster::RECOVERY_TIMEOUT;
use crate::invariants::OutcomeChecker;

/// How often is looked what the callers have done.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Who commits: one in each partition.
const CALLERS: [&str; 8] =
    ["prober-a", "prober-b", "prober-c", "prober-d", "prober-e", "prober-f", "prober-g", "prober-h"];

/// What was found.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ProbeCounts {
    pub(crate) commits: u64,
    /// Commits that somebody else was told to be something else.
    pub(crate) contradicted: u64,
}

/// What a caller has done so far.
#[derive(Default)]
struct CallerProgress {
    commits: AtomicU64,
    /// How often all were hurried before the last of these began.
    last_wake_up: AtomicU64,
    /// The longest that one of them took since it was asked last, in milliseconds.
    max_latency_ms: AtomicU64,
}

struct Caller {
    name: &'static str,
    done: Arc<CallerProgress>,
    run: JoinHandle<Result<ProbeCounts, ApiError>>,
}

pub(crate) struct Prober {
    callers: Vec<Caller>,
    /// How often all were hurried: whoever pauses goes on at once then.
    wake_ups: watch::Sender<u64>,
    stops: Arc<AtomicBool>,
}

/// What a caller works with.
#[derive(Clone)]
struct CallerContext {
    commits: CoordinatorApi,
    checker: OutcomeChecker,
    /// Between two commits.
    pause: Duration,
    wake_ups: watch::Receiver<u64>,
    stops: Arc<AtomicBool>,
}

impl Prober {
    /// Commits with this pause in between, and asks about each.
    pub(crate) fn start(runtime: &Handle, commits: CoordinatorApi, asker: OutcomeChecker, pause: Duration) -> Self {
        let (sender, hurried) = watch::channel(0);
        let stops = Arc::<AtomicBool>::default();
        let work = CallerContext { commits, checker: asker, pause, wake_ups: hurried, stops: stops.clone() };
        let caller = |name| {
            let done = Arc::<CallerProgress>::default();
            let calls = probe(name, work.clone(), done.clone());
            let run =
                runtime.spawn(async move { calls.await.inspect_err(|error| eprintln!("{name} has ended: {error}")) });
            Caller { name, done, run }
        };
        Self { callers: CALLERS.into_iter().map(caller).collect(), wake_ups: sender, stops }
    }

    /// Lets nobody pause who has not begun a transaction after this.
    pub(crate) fn wake_callers(&self) -> u64 {
        self.wake_ups.send_modify(|hurried| *hurried += 1);
        *self.wake_ups.borrow()
    }

    /// Lets nobody pause until this has happened to one of their calls: a fault has to meet somebody.
    pub(crate) fn drive_until(&self, what: &str, has_happened: impl Fn() -> bool) -> Result<(), DrillError> {
        let since = Instant::now();
        while !has_happened() {
            if since.elapsed() > RECOVERY_TIMEOUT {
                return Err(of_subject(format!("saw no {what} within {} s", RECOVERY_TIMEOUT.as_secs())));
            }
            self.wake_callers();
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits until each of them has committed a transaction that it began after this. None may be without an answer for
    /// longer than [`RECOVERY_TIMEOUT`].
    pub(crate) fn wait_for_commits(&self) -> Result<(), DrillError> {
        let (since, wanted) = (Instant::now(), self.wake_callers());
        for Caller { name, done, run } in &self.callers {
            let mut last = (done.commits.load(Ordering::SeqCst), since);
            while done.last_wake_up.load(Ordering::SeqCst) < wanted {
                let commits = done.commits.load(Ordering::SeqCst);
                if last.0 != commits {
                    last = (commits, Instant::now());
                }
                if run.is_finished() {
                    return Err(of_subject(format!("{name} has ended: see above, and the coordinators' logs")));
                }
                if last.1.elapsed() > RECOVERY_TIMEOUT {
                    return Err(of_subject(format!(
                        "{name} has committed nothing for {} s",
                        RECOVERY_TIMEOUT.as_secs()
                    )));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// The longest that a commit took since this was asked last.
    pub(crate) fn take_max_latency(&self) -> Duration {
        let longest = self.callers.iter().map(|caller| caller.done.max_latency_ms.swap(0, Ordering::SeqCst));
        Duration::from_millis(longest.max().unwrap_or_default())
    }

    /// Ends them, within this time.
    pub(crate) fn stop(self, runtime: &Handle, within: Duration) -> Result<ProbeCounts, DrillError> {
        self.stops.store(true, Ordering::SeqCst);
        self.wake_callers();
        let mut all = ProbeCounts::default();
        for caller in self.callers {
            let ended = runtime.block_on(async { tokio::time::timeout(within, caller.run).await });
            let late = |_| of_subject(format!("{} did not end within {} s", caller.name, within.as_secs()));
            let calls = ended.map_err(late)?.map_err(of_subject)?.map_err(of_subject)?;
            (all.commits, all.contradicted) = (all.commits + calls.commits, all.contradicted + calls.contradicted);
        }
        Ok(all)
    }
}

async fn probe(name: &str, mut work: CallerContext, done: Arc<CallerProgress>) -> Result<ProbeCounts, ApiError> {
    let client: ClientName = name.parse().map_err(|error| ApiError::Setup(Cause::new(error)))?;
    let epoch = Some(open(&work.commits, &client).await?);
    let mut calls = ProbeCounts::default();
    while !work.stops.load(Ordering::SeqCst) {
        let hurried = *work.wake_ups.borrow_and_update();
        let id = TxnId::try_from(Uuid::now_v7()).map_err(|error| ApiError::Setup(Cause::new(error)))?;
        let since = Instant::now();
        work.commits.begin(&client, id, &BeginRequest { epoch, ..BeginRequest::default() }).await?;
        work.commits.commit(&client, id, &CommitRequest { epoch, ..CommitRequest::default() }, None).await?;
        let took = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
        done.max_latency_ms.fetch_max(took, Ordering::SeqCst);
        done.commits.fetch_add(1, Ordering::SeqCst);
        done.last_wake_up.store(hurried, Ordering::SeqCst);
        calls.commits += 1;
        calls.contradicted += u64::from(!work.checker.is_committed(&client, id).await);
        let _ = tokio::time::timeout(work.pause, work.wake_ups.changed()).await;
    }
    Ok(calls)
}

async fn open(api: &CoordinatorApi, client: &ClientName) -> Result<Epoch, ApiError> {
    let incarnation = Incarnation::new(Uuid::new_v4());
    let opening = OpenRequest { incarnation, owner: None, create: true, generation: None };
    Ok(api.open(client, &opening).await?.epoch)
}

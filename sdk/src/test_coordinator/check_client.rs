//! Runs a program with each fault at each of its requests.

use std::{
    env, fmt,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use futures_util::FutureExt as _;
use ratified_runtime::{ApiOptions, BoxError, Client, ClientBuilder, CoordinatorApi, spi::RetryDelays};
use tokio::{sync::oneshot, time::timeout};

use super::{
    Operation, TIMEOUT, TestCoordinator,
    handover::{HOLD_LIMIT, Handover},
    network::Network,
    proxy::DELAYS,
    schedule::{Fault, Schedule, Until},
};

const VARIABLE: &str = "RATIFIED_SCHEDULE";
/// The test's duration grows with the square of the number of requests.
const MAX_REQUESTS: usize = 100;
const MAX_RESTARTS: usize = 3;
const YEAR: Duration = Duration::from_secs(365 * 86_400);
/// A call gives up at once if its next attempt would be past its deadline, so an outage takes no time.
const PAST_ANY_DEADLINE: RetryDelays = RetryDelays { first: YEAR, longest: YEAR };

/// The coordinator and the pending directory for one run of a program. See [`check_client`].
#[derive(Debug, Clone)]
pub struct TestProcess {
    api: CoordinatorApi,
    pending_dir: PathBuf,
}

impl TestProcess {
    fn new(url: &str, delays: RetryDelays, pending_dir: PathBuf) -> Self {
        let options = ApiOptions::default().delays(delays).batching(false).request_timeout(TIMEOUT);
        Self { api: CoordinatorApi::with_options(url, options).expect("the URL is valid"), pending_dir }
    }

    /// A client with this process's coordinator and pending directory.
    pub fn client(&self, name: impl fmt::Display) -> ClientBuilder {
        Client::named(name).coordinator_api(self.api()).pending_dir(&self.pending_dir)
    }

    /// For [`ClientBuilder::coordinator_api`].
    pub fn api(&self) -> CoordinatorApi {
        self.api.clone()
    }

    /// For [`ClientBuilder::pending_dir`].
    pub fn pending_dir(&self) -> &Path {
        &self.pending_dir
    }
}

/// What the copies did in one schedule.
#[derive(Default)]
struct Trace {
    /// The requests of the first process.
    requests: Vec<Operation>,
    /// The second copy had staged work while the first was held.
    has_second_staged: bool,
}

/// Tests a program that uses a [`Client`], with each fault at each of its requests.
///
/// A first run learns the requests, of which there may be 100. Each schedule then gets a new coordinator, and these
/// steps:
///
/// 1. `setup` creates an empty destination, such as a temporary directory.
/// 2. `program` runs with one fault, and may return an error or panic. The faults are a lost, late or repeated message,
///    an outage past the deadline, a crash, another during recovery, a lost pending directory, and a second copy.
/// 3. `program` runs again without faults, up to three times, until it succeeds.
/// 4. `check` examines the destination, and panics or returns an error if it is wrong.
///
/// The second copy runs while a request of the first is held. In one schedule it runs to its end. In others it is held
/// just before or after its first commit, while the fenced first copy continues. These find a fenced copy that removes
/// or overwrites its successor's staged work.
///
/// A copy is held for at most two seconds, because the other may be waiting for its locks. The copies therefore do not
/// overlap if the second needs longer to stage its work. Both run in one task, so a wait for a lock must not block the
/// thread.
///
/// A crash drops the program's future. Its destructors therefore run, and so do its detached tasks, which can no longer
/// reach the coordinator. Use a `JoinSet` for tasks. Leave [`standby`](ClientBuilder::standby) off, or each restart
/// waits for its timeout.
///
/// Crashes happen only at requests, not between two of the program's own writes. The test does not combine other
/// faults, such as a fenced copy that dies.
///
/// # Panics
/// A schedule fails, or a run takes more than a minute. The message has the value of the environment variable
/// `RATIFIED_SCHEDULE` that runs only that schedule.
#[allow(clippy::panic, reason = "a test fails by a panic")]
pub async fn check_client<D>(
    setup: impl AsyncFn() -> Result<D, BoxError>,
    program: impl AsyncFn(&TestProcess, &D) -> Result<(), BoxError>,
    check: impl AsyncFn(&D) -> Result<(), BoxError>,
) {
    let run = async |schedule: Option<Schedule>, trace: &mut Trace| {
        let destination = setup().await.map_err(|error| format!("the setup failed: {error}"))?;
        let process = async |process: &TestProcess| caught(Box::pin(program(process, &destination))).await;
        Box::pin(run_schedule(schedule, &process, trace)).await?;
        caught(check(&destination)).await.map_err(|why| format!("the check failed: {why}"))
    };
    let mut trace = Trace::default();
    if let Err(why) = run(None, &mut trace).await {
        panic!("the test fails without any fault: {why}");
    }
    let schedules = select_schedules(trace.requests.len());
    // An overlap adds nothing where the second copy had no work left, or waited for a lock.
    let mut without_staging = Vec::new();
    for (number, schedule) in (1..).zip(&schedules) {
        eprintln!("schedule {schedule} ({number} of {})", schedules.len());
        if without_staging.iter().any(|earlier| schedule.is_overlap_of(earlier)) {
            eprintln!("  skipped: a second copy stages nothing at that point");
            continue;
        }
        let mut trace = Trace::default();
        if let Err(why) = run(Some(*schedule), &mut trace).await {
            let test = thread::current().name().filter(|name| *name != "main").unwrap_or("TEST").to_owned();
            panic!(
                "schedule {schedule} failed. The first process sent these requests:\n{}\nThen {why}\n{}\
                 To run only this schedule: {VARIABLE}={schedule} cargo test {test}",
                schedule.describe(&trace.requests),
                schedule.advice()
            );
        }
        if !trace.has_second_staged {
            without_staging.push(*schedule);
        }
    }
}

fn select_schedules(requests: usize) -> Vec<Schedule> {
    assert!(requests > 0, "the program sent no request; open its client with TestProcess::client");
    assert!(
        requests <= MAX_REQUESTS,
        "the program sent {requests} requests, and the limit is {MAX_REQUESTS}; give it input for two or three \
         transactions"
    );
    let mut schedules = Schedule::all(requests);
    if let Some(wanted) = env::var(VARIABLE).ok().filter(|wanted| !wanted.is_empty()) {
        schedules.retain(|schedule| schedule.to_string() == wanted);
        assert!(
            !schedules.is_empty(),
            "{VARIABLE}={wanted:?} is no schedule of this program; give a fault and a request up to {requests}, as in \
             crash-after:1"
        );
    }
    schedules
}

async fn run_schedule(
    schedule: Option<Schedule>,
    program: &impl AsyncFn(&TestProcess) -> Result<(), String>,
    trace: &mut Trace,
) -> Result<(), String> {
    let coordinator = TestCoordinator::start().await;
    let on_host = |host: &str| TestProcess::new(&coordinator.url(), DELAYS, coordinator.pending_dir().join(host));
    let fault = schedule.map(|schedule| schedule.fault);
    let with_faults = async |host: &str,
                             handover: Option<Handover>,
                             fault_at: &mut (dyn FnMut(Operation) -> Option<Fault> + Send)| {
        let mut network = Network::new(&coordinator, handover);
        let delays = if matches!(fault, Some(Fault::Outage(_) | Fault::Late)) { PAST_ANY_DEADLINE } else { DELAYS };
        let process = TestProcess::new(&network.url(), delays, coordinator.pending_dir().join(host));
        let result = tokio::select! {
            result = program(&process) => result,
            () = network.serve(fault_at) => Ok(()), // It returns when the process must crash.
        };
        network.close().await;
        result
    };
    // The copies take turns. At its fault, each uses its `Handover` to wake the other, and waits for its own turn.
    let (start_second, second_started) = oneshot::channel();
    let (resume_first, first_resumed) = oneshot::channel();
    let (end_first, first_ended) = oneshot::channel();
    let first = async {
        let mut scheduled = |operation| {
            trace.requests.push(operation);
            schedule.filter(|schedule| schedule.request == trace.requests.len()).and(fault)
        };
        let handover = Handover { wake_other: start_second, own_turn: first_resumed };
        let result = with_faults("first", Some(handover), &mut scheduled).await;
        drop(end_first);
        result
    };
    let second = async {
        let (Ok(()), Some(Fault::OtherCopy(_, until))) = (second_started.await, fault) else { return };
        let started = Instant::now();
        let mut scheduled = |operation| {
            trace.has_second_staged |= Until::Staged.fault_at(operation).is_some() && started.elapsed() < HOLD_LIMIT;
            until.fault_at(operation)
        };
        let handover = Handover { wake_other: resume_first, own_turn: first_ended };
        // The first copy may fence this one.
        let _ = with_faults("second", Some(handover), &mut scheduled).await;
    };
    let (mut result, ()) = within_timeout(async { tokio::join!(first, second) }).await?;

    if fault == Some(Fault::TwoCrashes) {
        let mut at_finish = |operation| fault.filter(|_| operation == Operation::Finish);
        result = within_timeout(with_faults("first", None, &mut at_finish)).await?;
    }
    if fault.is_some() {
        let process = on_host(if fault == Some(Fault::LostDirectory) { "new" } else { "first" });
        for _ in 0..MAX_RESTARTS {
            result = within_timeout(program(&process)).await?;
            if result.is_ok() {
                break;
            }
        }
    }
    coordinator.stop().await;
    result.map_err(|why| format!("the program could not run to its end: {why}"))
}

async fn within_timeout<T>(run: impl Future<Output = T>) -> Result<T, String> {
    timeout(TIMEOUT, run).await.map_err(|_| format!("the program did not end within {TIMEOUT:?}"))
}

async fn caught(work: impl Future<Output = Result<(), BoxError>>) -> Result<(), String> {
    match AssertUnwindSafe(work).catch_unwind().await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(panic) => {
            let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
            Err(message.unwrap_or("it panicked").to_owned())
        }
    }
}

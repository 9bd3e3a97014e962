//! The state that all simulated hosts of one run share. It has the time, the random generator, the *trace* (a log of
//! the run's events) and the first violation of an invariant.
//!
//! A crash drops all tasks of a host, so everything that must survive one is also here: the disks, the sinks, and the
//! progress of the *actors*, which are the simulated programs that call the coordinator.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use ratified_runtime::{ApiOptions, CoordinatorApi, TxnId, spi::RetryDelays};

use super::{
    clock::set_thread_time, disk::DiskState, entropy::Rng, pending_store::PendingDisks, sink::SinkState,
    transport::SimTransport,
};
use crate::{
    actors::{
        api_client::ApiClientState, engine_job::EngineJobState, self_checkpointing_job::SelfCheckpointingJobState,
    },
    defects::SeededDefect,
    faults::bad_records::JobVariant,
    invariants::responses::Oracle,
};

/// The name of a simulated host.
pub type Host = &'static str;

/// The host of the coordinator.
pub const COORDINATOR: Host = "coordinator";
/// The hosts of the [actors](crate::actors): two for the self-checkpointing job (`split`), two for the job under a
/// stream engine, one that calls the API directly (`ledger`), and two transaction participants.
pub const CLIENT_HOSTS: [Host; 7] = ["split-a", "split-b", "engine-a", "engine-b", "ledger", "p-0", "p-1"];
/// How many records each job's source has.
pub const RECORDS: u64 = 24;

/// The bookkeeping of the simulation itself.
#[derive(Debug)]
struct RunState {
    rng: Rng,
    now_ms: u64,
    /// The FNV-1a hash of the trace so far.
    trace_hash: u64,
    trace_lines: u64,
    /// Whether to print the trace.
    verbose: bool,
    /// Numbers the transactions in the order in which the trace first mentions them.
    short_ids: BTreeMap<TxnId, usize>,
    counts: BTreeMap<&'static str, u64>,
    violation: Option<String>,
    crash_requests: BTreeSet<Host>,
    /// The host on which each job should run.
    placement: BTreeMap<&'static str, Host>,
    is_healed: bool,
}

/// The shared state of a run. Each part has its own lock, which is not reentrant.
#[derive(Debug)]
pub struct WorldState {
    /// The deliberate bug of this run, if any.
    pub defect: SeededDefect,
    /// How the self-checkpointing job, the one without a stream engine, is configured in this run.
    pub job_variant: JobVariant,
    run_state: Mutex<RunState>,
    disk: Mutex<DiskState>,
    oracle: Mutex<Oracle>,
    sink: SinkState,
    dead_letters: SinkState,
    pending_disks: Mutex<PendingDisks>,
    self_checkpointing_job: Mutex<SelfCheckpointingJobState>,
    engine_job: Mutex<EngineJobState>,
    api_client: Mutex<ApiClientState>,
}

/// A handle to the shared state. The hosts and the main loop each have one, and all run on the same thread.
pub type World = Arc<WorldState>;

impl WorldState {
    /// Creates the state at time 0.
    pub fn new(rng: Rng, defect: SeededDefect, job_variant: JobVariant, verbose: bool) -> World {
        // `split` is the self-checkpointing job. Each job has the hosts `-a` and `-b`, and starts on the first.
        let placement = BTreeMap::from([("split", "split-a"), ("engine", "engine-a")]);
        Arc::new(Self {
            defect,
            job_variant,
            run_state: Mutex::new(RunState {
                rng,
                now_ms: 0,
                trace_hash: 0xcbf2_9ce4_8422_2325,
                trace_lines: 0,
                verbose,
                short_ids: BTreeMap::new(),
                counts: BTreeMap::new(),
                violation: None,
                crash_requests: BTreeSet::new(),
                placement,
                is_healed: false,
            }),
            disk: Mutex::default(),
            oracle: Mutex::default(),
            sink: SinkState::default(),
            dead_letters: SinkState::default(),
            pending_disks: Mutex::default(),
            self_checkpointing_job: Mutex::default(),
            engine_job: Mutex::default(),
            api_client: Mutex::default(),
        })
    }

    fn run_state(&self) -> MutexGuard<'_, RunState> {
        self.run_state.lock().expect("no panic")
    }

    /// Locks the coordinator's disk.
    pub fn disk(&self) -> MutexGuard<'_, DiskState> {
        self.disk.lock().expect("no panic")
    }

    /// Locks the record of everything that the coordinator has reported.
    pub fn oracle(&self) -> MutexGuard<'_, Oracle> {
        self.oracle.lock().expect("no panic")
    }

    /// Returns the sink of the jobs' output.
    pub fn sink(&self) -> &SinkState {
        &self.sink
    }

    /// Returns the self-checkpointing job's dead-letter sink.
    pub fn dead_letters(&self) -> &SinkState {
        &self.dead_letters
    }

    /// Locks the jobs' local disks.
    pub fn pending_disks(&self) -> MutexGuard<'_, PendingDisks> {
        self.pending_disks.lock().expect("no panic")
    }

    /// Locks the progress of the self-checkpointing job.
    pub fn self_checkpointing_job(&self) -> MutexGuard<'_, SelfCheckpointingJobState> {
        self.self_checkpointing_job.lock().expect("no panic")
    }

    /// Locks the state of the checkpointing engine.
    pub fn engine_job(&self) -> MutexGuard<'_, EngineJobState> {
        self.engine_job.lock().expect("no panic")
    }

    /// Locks the state of the client that calls the API directly.
    pub fn api_client(&self) -> MutexGuard<'_, ApiClientState> {
        self.api_client.lock().expect("no panic")
    }

    /// Returns the milliseconds from the start of the run to the start of the current step.
    pub fn now_ms(&self) -> u64 {
        self.run_state().now_ms
    }

    /// Advances the simulated time, including this thread's system clocks.
    pub fn set_now_ms(&self, now_ms: u64) {
        self.run_state().now_ms = now_ms;
        set_thread_time(now_ms);
    }

    /// Returns whether the faults have stopped.
    pub fn is_healed(&self) -> bool {
        self.run_state().is_healed
    }

    /// Stops the faults for the rest of the run.
    pub fn heal(&self) {
        self.run_state().is_healed = true;
    }

    /// Returns a random number in `0..bound`.
    pub fn random_below(&self, bound: u64) -> u64 {
        self.run_state().rng.below(bound)
    }

    /// Returns whether to inject a fault: with a probability of one in `odds`, and never after [`heal`](Self::heal).
    pub fn draw_fault_one_in(&self, odds: u64) -> bool {
        let mut run_state = self.run_state();
        !run_state.is_healed && run_state.rng.one_in(odds)
    }

    /// Sleeps for a random simulated time below `max_ms`.
    pub async fn sleep_up_to(&self, max_ms: u64) {
        let delay_ms = self.random_below(max_ms);
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    }

    /// Adds a line to the trace. The line must be the same in every run of a seed.
    pub fn trace(&self, line: impl AsRef<str>) {
        let mut run_state = self.run_state();
        let line = format!("{:>6} {}", run_state.now_ms, line.as_ref());
        for byte in line.bytes() {
            run_state.trace_hash = (run_state.trace_hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        run_state.trace_lines += 1;
        if run_state.verbose {
            println!("{line}");
        }
    }

    /// Returns the hash of the trace and its number of lines.
    pub fn trace_hash_and_lines(&self) -> (u64, u64) {
        let run_state = self.run_state();
        (run_state.trace_hash, run_state.trace_lines)
    }

    /// Returns a short name such as `t3` for a transaction id.
    ///
    /// The first call also writes the full id to the trace. An id depends on the clock and on randomness, so comparing
    /// two traces of one random seed reveals any use of the real ones.
    pub fn short_id(&self, id: TxnId) -> String {
        let mut run_state = self.run_state();
        let next = run_state.short_ids.len();
        let number = *run_state.short_ids.entry(id).or_insert(next);
        drop(run_state);
        if number == next {
            self.trace(format!("t{number} is {id}"));
        }
        format!("t{number}")
    }

    /// Counts an event. `tests/campaign.rs` uses the counts to check that each kind of fault occurs.
    pub fn count(&self, event: &'static str) {
        *self.run_state().counts.entry(event).or_default() += 1;
    }

    /// Returns how often each event has occurred.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.run_state().counts.clone()
    }

    /// Traces a violated invariant. The first one becomes the result of the run.
    pub fn record_violation(&self, message: impl Into<String>) {
        let message = message.into();
        self.trace(format!("VIOLATION {message}"));
        self.run_state().violation.get_or_insert(message);
    }

    /// Returns the first violation, if any.
    pub fn violation(&self) -> Option<String> {
        self.run_state().violation.clone()
    }

    /// Requests a crash of the host before the next step.
    pub fn request_crash(&self, host: Host) {
        self.run_state().crash_requests.insert(host);
    }

    /// Removes and returns the hosts whose crash was requested.
    pub fn take_crash_requests(&self) -> BTreeSet<Host> {
        std::mem::take(&mut self.run_state().crash_requests)
    }

    /// Returns the host on which a job should run.
    pub fn placement(&self, job: &str) -> Host {
        self.run_state().placement[job]
    }

    /// Moves a job to another host. The previous host is not notified, so both may run the job for a while.
    pub fn place(&self, job: &'static str, host: Host) {
        self.run_state().placement.insert(job, host);
    }
}

/// Returns the SDK's API client for a host, with timeouts that are short enough to expire during a run.
pub fn coordinator_api(world: &World, host: Host) -> CoordinatorApi {
    let delays = RetryDelays { first: Duration::from_millis(20), longest: Duration::from_millis(300) };
    let options = ApiOptions::default()
        .request_timeout(Duration::from_millis(400))
        .call_deadline(Duration::from_secs(3))
        .delays(delays);
    let transport = Arc::new(SimTransport::new(world.clone(), host));
    CoordinatorApi::with_transport("http://coordinator:7117", options, transport).expect("a URL")
}

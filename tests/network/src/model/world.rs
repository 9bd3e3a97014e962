//! What the hosts of one run share: time, rng, the trace, what is durable, and what went wrong.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use ratified_runtime::{ApiOptions, CoordinatorApi, RetryDelays, TxnId};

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

/// A host by its name.
pub type Host = &'static str;

/// The host of the coordinator.
pub const COORDINATOR: Host = "coordinator";
/// All other hosts.
pub const CLIENT_HOSTS: [Host; 7] = ["split-a", "split-b", "engine-a", "engine-b", "ledger", "p-0", "p-1"];
/// How many records each job's source has.
pub const RECORDS: u64 = 24;

/// The state that belongs to no part alone.
#[derive(Debug)]
struct Core {
    rng: Rng,
    now_ms: u64,
    hash: u64,
    lines: u64,
    verbose: bool,
    ids: BTreeMap<TxnId, usize>,
    counts: BTreeMap<&'static str, u64>,
    violation: Option<String>,
    crash_requests: BTreeSet<Host>,
    placement: BTreeMap<&'static str, Host>,
    is_healed: bool,
}

/// The world; see [`World`].
#[derive(Debug)]
pub struct WorldState {
    /// What is done wrong on purpose.
    pub defect: SeededDefect,
    /// The API of the split job.
    pub job_variant: JobVariant,
    core: Mutex<Core>,
    disk: Mutex<DiskState>,
    oracle: Mutex<Oracle>,
    sink: SinkState,
    dead_letters: SinkState,
    pending_disks: Mutex<PendingDisks>,
    self_checkpointing_job: Mutex<SelfCheckpointingJobState>,
    engine_job: Mutex<EngineJobState>,
    api_client: Mutex<ApiClientState>,
}

/// Shared by all hosts of a run and the harness around them; all of them are on one thread.
pub type World = Arc<WorldState>;

impl WorldState {
    /// A world before its first moment.
    pub fn new(rng: Rng, mistake: SeededDefect, variant: JobVariant, verbose: bool) -> World {
        let placement = BTreeMap::from([("split", "split-a"), ("engine", "engine-a")]);
        Arc::new(Self {
            defect: mistake,
            job_variant: variant,
            core: Mutex::new(Core {
                rng,
                now_ms: 0,
                hash: 0xcbf2_9ce4_8422_2325,
                lines: 0,
                verbose,
                ids: BTreeMap::new(),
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

    fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().expect("no panic")
    }

    /// The coordinator's disk.
    pub fn disk(&self) -> MutexGuard<'_, DiskState> {
        self.disk.lock().expect("no panic")
    }

    /// Everything the coordinator has told.
    pub fn oracle(&self) -> MutexGuard<'_, Oracle> {
        self.oracle.lock().expect("no panic")
    }

    /// The sink.
    pub fn sink(&self) -> &SinkState {
        &self.sink
    }

    /// The split job's dead-letter sink.
    pub fn dead_letters(&self) -> &SinkState {
        &self.dead_letters
    }

    /// The jobs' own disks.
    pub fn pending_disks(&self) -> MutexGuard<'_, PendingDisks> {
        self.pending_disks.lock().expect("no panic")
    }

    /// The job that checkpoints itself.
    pub fn self_checkpointing_job(&self) -> MutexGuard<'_, SelfCheckpointingJobState> {
        self.self_checkpointing_job.lock().expect("no panic")
    }

    /// The job on an engine.
    pub fn engine_job(&self) -> MutexGuard<'_, EngineJobState> {
        self.engine_job.lock().expect("no panic")
    }

    /// Transactions with pulling participants.
    pub fn api_client(&self) -> MutexGuard<'_, ApiClientState> {
        self.api_client.lock().expect("no panic")
    }

    /// Milliseconds since the beginning of the run, to the tick.
    pub fn now_ms(&self) -> u64 {
        self.core().now_ms
    }

    /// Time goes on.
    pub fn set_now_ms(&self, now_ms: u64) {
        self.core().now_ms = now_ms;
        set_thread_time(now_ms);
    }

    /// Whether no more faults come.
    pub fn is_healed(&self) -> bool {
        self.core().is_healed
    }

    /// No more faults come.
    pub fn heal(&self) {
        self.core().is_healed = true;
    }

    /// A number below `sides`.
    pub fn random_below(&self, sides: u64) -> u64 {
        self.core().rng.below(sides)
    }

    /// True once in so many, and never after the healing: for faults.
    pub fn draw_fault_one_in(&self, sides: u64) -> bool {
        let mut core = self.core();
        !core.is_healed && core.rng.one_in(sides)
    }

    /// Lets simulated time pass, at most this long.
    pub async fn sleep_up_to(&self, max_ms: u64) {
        let pause = self.random_below(max_ms);
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }

    /// A line of the trace; only what is the same in every run of a seed may be in it.
    pub fn trace(&self, line: impl AsRef<str>) {
        let mut core = self.core();
        let line = format!("{:>6} {}", core.now_ms, line.as_ref());
        for byte in line.bytes() {
            core.hash = (core.hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        core.lines += 1;
        if core.verbose {
            println!("{line}");
        }
    }

    /// The hash of the trace, and how many lines it has.
    pub fn trace_hash_and_lines(&self) -> (u64, u64) {
        let core = self.core();
        (core.hash, core.lines)
    }

    /// A short name for an id. The trace gets the id itself once, so that real time or randomness in it fails every
    /// comparison of two runs.
    pub fn short_id(&self, id: TxnId) -> String {
        let mut core = self.core();
        let next = core.ids.len();
        let number = *core.ids.entry(id).or_insert(next);
        drop(core);
        if number == next {
            self.trace(format!("t{number} is {id}"));
        }
        format!("t{number}")
    }

    /// Counts something that happened.
    pub fn count(&self, what: &'static str) {
        *self.core().counts.entry(what).or_default() += 1;
    }

    /// What happened how often.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.core().counts.clone()
    }

    /// Something that must never happen did; the first stays.
    pub fn record_violation(&self, what: impl Into<String>) {
        let what = what.into();
        self.trace(format!("VIOLATION {what}"));
        self.core().violation.get_or_insert(what);
    }

    /// What must never have happened.
    pub fn violation(&self) -> Option<String> {
        self.core().violation.clone()
    }

    /// Asks the harness to crash a host after this moment.
    pub fn request_crash(&self, host: Host) {
        self.core().crash_requests.insert(host);
    }

    /// Who is to be crashed.
    pub fn take_crash_requests(&self) -> BTreeSet<Host> {
        std::mem::take(&mut self.core().crash_requests)
    }

    /// Where a job is to run.
    pub fn placement(&self, job: &str) -> Host {
        self.core().placement[job]
    }

    /// A job is to run elsewhere; nobody tells the host it has run on.
    pub fn place(&self, job: &'static str, host: Host) {
        self.core().placement.insert(job, host);
    }
}

/// The coordinator as seen from a host.
pub fn coordinator_api(world: &World, host: Host) -> CoordinatorApi {
    let delays = RetryDelays { first: Duration::from_millis(20), longest: Duration::from_millis(300) };
    let options = ApiOptions::default()
        .request_timeout(Duration::from_millis(400))
        .call_deadline(Duration::from_secs(3))
        .delays(delays);
    let transport = Arc::new(SimTransport::new(world.clone(), host));
    CoordinatorApi::with_transport("http://coordinator:7117", options, transport).expect("a URL")
}

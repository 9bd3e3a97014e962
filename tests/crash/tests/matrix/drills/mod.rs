//! Long scenarios with several servers and further faults. The `drill-*` programs run these tests with their settings.
//!
//! A [`Drill`] is one such scenario. It has at least two passes, and each pass runs a new job through its whole input.
//! Every other job embeds its coordinator. A test that is ignored has its own campaign in `scripts/campaign`.
#![cfg_attr(not(feature = "connectors"), allow(unused, reason = "the other connectors use the rest"))]

#[cfg(feature = "postgres")]
mod capture;
#[cfg(all(feature = "postgres", feature = "kafka"))]
mod kafka;
#[cfg(any(feature = "delta", feature = "iceberg"))]
mod lake;
#[cfg(feature = "kafka")]
mod maintenance;
#[cfg(feature = "postgres")]
mod relay;

use std::{
    collections::BTreeMap,
    env, fs,
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread::{self, JoinHandle},
    time::{Duration, SystemTime},
};

use ratified_crash::{
    CrashTestError, JobProcess, KillPoint, Sabotage, Settings,
    coordinator::CoordinatorProcess,
    from_environment,
    job::{Api, JobSpec, OUT},
    other_error,
    plan::{Choices, Fault, Moment, PlannedFault, plan},
    scenario::{self, Subject, Trial},
};
use ratified_servers::tally;
use tempfile::TempDir;

use crate::case::{Case, Checked, Destination, Failure, Harness, PROGRAM};

const KILLS_PER_PASS: usize = 25;

/// How often each fault or check has occurred.
#[derive(Debug, Default)]
struct Events(BTreeMap<String, usize>);

impl Events {
    fn add(&mut self, event: &str, count: usize) {
        *self.0.entry(event.to_owned()).or_default() += count;
    }
}

/// A thread that repeats an action until it is stopped or dropped.
struct Repeated<T>(Sender<()>, JoinHandle<Vec<T>>);

impl<T: Send + 'static> Repeated<T> {
    fn start(pause: Duration, mut action: impl FnMut() -> T + Send + 'static) -> Self {
        let (running, stopped) = mpsc::channel();
        let next = move || (stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)).then(&mut action);
        Self(running, thread::spawn(|| std::iter::from_fn(next).collect()))
    }

    fn stop(self) -> Vec<T> {
        drop(self.0);
        self.1.join().unwrap()
    }
}

/// A destination with its own schedule, faults and checks.
trait Drill: Destination + Sized {
    /// The kills. Each list gets its own passes.
    fn schedules(&self, seed: u64, kills: usize) -> Vec<Vec<PlannedFault>>;

    /// Adapts the job of a new pass, and creates its input and output.
    fn begin(&mut self, job: &mut JobSpec);

    /// Precedes each process of the job.
    fn before_start(&mut self, _job: &mut JobSpec, _events: &mut Events) {}

    /// Kills a server and restarts it. Returns the name of the fault.
    fn crash_server(&mut self, server: usize, _job: &JobSpec) -> String {
        panic!("the scenario has no server {server}")
    }

    /// Checks a pass whose job has ended.
    fn check(case: &mut Case<'_, Self>, events: &mut Events) -> Checked;
}

/// Kills at the points, and at random times that include the job's start and its recovery.
fn schedule(seed: u64, kills: usize, points: &[&'static str], faults: &[Fault], longest_ms: u64) -> Vec<PlannedFault> {
    let points: Vec<_> = points.iter().map(|point| KillPoint::new(point, "")).collect();
    plan(seed, kills, Choices { points: &points, faults, origin: None, longest: Duration::from_millis(longest_ms) })
}

struct Passes<'a, D> {
    case: Case<'a, D>,
    settings: &'a Settings,
    events: Events,
    /// Set if a check has failed.
    failure: Option<Failure>,
}

impl<D: Drill> Subject for Passes<'_, D> {
    fn trial(&mut self) -> &mut Trial {
        self.case.trial()
    }

    fn start_job(&mut self, hold: Option<(&str, u32)>) -> Result<JobProcess, CrashTestError> {
        self.case.harness.destination.before_start(&mut self.case.job, &mut self.events);
        self.case.start_job(hold)
    }

    fn coordinator(&mut self) -> Option<&mut CoordinatorProcess> {
        self.case.coordinator()
    }

    fn crash_server(&mut self, server: usize, release: &mut dyn FnMut()) -> Result<(), CrashTestError> {
        self.events.add(&self.case.harness.destination.crash_server(server, &self.case.job), 1);
        release();
        Ok(())
    }

    /// A server may be killed while the job starts.
    fn may_exit_with_server(&self) -> bool {
        true
    }

    fn checkpoint_setting(&self) -> &'static str {
        "--checkpoint-records"
    }

    fn begin_round(&mut self, _round: usize) -> Result<(), CrashTestError> {
        self.events.add("passes", 1);
        let pass = self.events.0["passes"];
        // Other runs may use the same Kafka cluster.
        let name = format!("ratified_drill_{}", SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis());
        let dir = self.settings.dir.join(format!("pass-{pass}"));
        eprintln!("pass {pass}, after {} kills", self.case.history.len());
        let mut job = JobSpec::new(PROGRAM, Api::Named, self.case.job.url.clone(), &dir, &name);
        job.connector = self.case.harness.destination.connector();
        job.records = self.settings.inputs;
        job.per_txn = self.settings.per_txn;
        job.bad_every = Some(50);
        job.sabotage = self.settings.sabotage.map(|how| (OUT.to_owned(), how));
        self.case.job = if pass.is_multiple_of(2) { job.in_state_dir("embedded") } else { job };
        self.case.harness.destination.begin(&mut self.case.job);
        Ok(())
    }

    fn end_round(&mut self) -> Result<(), CrashTestError> {
        self.failure = D::check(&mut self.case, &mut self.events).err();
        if self.failure.is_some() { Err(other_error("the output is not exact")) } else { Ok(()) }
    }

    fn injected(&mut self, planned: &PlannedFault) {
        self.events.add("kills", 1);
        self.case.injected(planned);
    }
}

/// Injects the kills, and writes the summary. Only a failed check is a [`Failure`]; any other problem panics.
fn run_passes(drill: impl Drill, settings: &Settings, schedules: &[Vec<PlannedFault>]) -> Checked<Events> {
    let mut harness = Harness::new(drill);
    let mut passes = Passes { case: harness.case(Api::Named), settings, events: Events::default(), failure: None };
    let ran = schedules
        .iter()
        .try_for_each(|schedule| scenario::run(&mut passes, schedule, schedule.len().div_ceil(KILLS_PER_PASS).max(2)));
    let verdict = match (&passes.failure, ran) {
        (Some(failure), _) => format!("{:.200}\n{}", failure.0.lines().next().unwrap(), Settings::NOT_EXACT),
        (None, Ok(())) => Settings::EXACT.to_owned(),
        (None, Err(error)) => panic!("{:?}", passes.case.failure(&error.to_string())),
    };
    let table: String = passes.events.0.iter().map(|(event, count)| format!("{event:<44}{count:>8}\n")).collect();
    let summary = format!("{table}{verdict}; seed {}, files are in {}", settings.seed, settings.dir.display());
    fs::write(settings.summary(), summary).unwrap();
    passes.failure.map_or(Ok(passes.events), Err)
}

/// The settings of the `drill-*` program that runs this test, if one does.
fn given_settings() -> Option<Settings> {
    env::var(Settings::VARIABLE).ok().map(|json| serde_json::from_str(&json).unwrap())
}

/// Runs a scenario with the settings of a `drill-*` program, or else with these.
fn run<D: Drill>(defaults: Settings, start: impl FnOnce(&Settings) -> D, required: &[&str]) -> Checked {
    let dir = TempDir::new().unwrap();
    let given = given_settings();
    let is_default = given.is_none();
    let settings = given.unwrap_or_else(|| Settings {
        dir: dir.path().to_owned(),
        seed: from_environment("TEST_SEED", defaults.seed),
        ..defaults.clone()
    });
    tally::seed(&format!("{} kills in a drill", settings.kills), settings.seed);
    let drill = start(&settings);
    let schedules = drill.schedules(settings.seed, settings.kills);
    let events = run_passes(drill, &settings, &schedules)?;
    // Another schedule may lack a fault.
    if is_default && settings.seed == defaults.seed {
        assert_eq!(events.0["kills"], settings.kills);
        for event in required {
            assert!(events.0.get(*event).is_some_and(|count| *count > 0), "no {event} in {events:?}");
        }
    }
    Ok(())
}

/// Requires the checks to fail a sink that skips a commit after a restart.
fn catches_a_lost_commit(drill: impl Drill, symptom: &str) {
    let dir = TempDir::new().unwrap();
    let settings = Settings { dir: dir.path().to_owned(), sabotage: Some(Sabotage::Forgetful), ..sized(1, 0, 120, 20) };
    let kill = PlannedFault { moment: Moment::At { point: "decided".to_owned(), nth: 2 }, fault: Fault::KillJob };
    let failure = run_passes(drill, &settings, &[vec![kill]]).unwrap_err();
    assert!(failure.0.contains(symptom), "{failure:?}");
}

fn sized(kills: usize, seed: u64, inputs: u64, per_txn: u64) -> Settings {
    Settings { kills, seed, inputs, per_txn, ..Settings::default() }
}

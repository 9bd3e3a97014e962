//! Runs the simulation for one random seed, or a *campaign* of many seeds in parallel. The crate's docs list the steps
//! of a run.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use crate::{
    coverage::probes::Probes,
    defects::model_defect::SeededDefect,
    faults::mix::Mix,
    model::{rng::Rng, world::World},
};

/// How long the jobs and transactions may take to end after the faults stop, in simulated milliseconds.
const CONVERGENCE_TIMEOUT_MS: u64 = 40_000;
/// How long after the faults stop a run first checks whether it can end early.
const FIRST_CONVERGENCE_CHECK_MS: u64 = 300;
const CONVERGENCE_CHECK_INTERVAL_MS: u64 = 100;

/// The result of one seed.
#[derive(Debug, Clone, Default)]
pub struct RunResult {
    /// The first violated invariant, or the message of a panic. `None` if the run passed.
    pub violation: Option<String>,
    /// The hash of the trace. The same seed must always give the same hash.
    pub hash: u64,
    /// How often the run took each rare path.
    pub probes: Probes,
    /// The number of executed events.
    pub events: u64,
}

/// Runs one random seed. `defect` is the planted ("seeded") bug to activate, if any. With `print_trace`, prints the
/// trace to standard output.
pub fn run(seed: u64, defect: SeededDefect, print_trace: bool) -> RunResult {
    defect.activate();
    match catch_unwind(AssertUnwindSafe(|| simulate(seed, defect, print_trace))) {
        Ok(result) => result,
        Err(panic) => {
            let formatted = panic.downcast_ref::<String>().map(String::as_str);
            let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
            RunResult { violation: Some(format!("panic: {message}")), ..RunResult::default() }
        }
    }
}

fn simulate(seed: u64, defect: SeededDefect, print_trace: bool) -> RunResult {
    let mut rng = Rng::new(seed);
    // The mix is the run's random configuration: its actors, limits and fault rates. The faults stop at `heal_at`.
    let mix = Mix::draw(&mut rng, defect);
    let world = World::new(mix, rng, print_trace);
    world.trace(|| format!("{:?}", world.mix));
    world.start_actors();

    let deadline = world.mix.heal_at + CONVERGENCE_TIMEOUT_MS;
    let mut next_convergence_check = world.mix.heal_at + FIRST_CONVERGENCE_CHECK_MS;
    let mut backup_at = world.mix.backup_at;
    let mut events = 0;
    // Execute events until an invariant is violated, time runs out, or all jobs and transactions have ended (the run
    // has *converged*). Some runs take a backup of the coordinator on the way.
    while world.violation().is_none() && world.now() < deadline && world.run_next_event() {
        events += 1;
        world.check(world.disk.check_contract());
        if backup_at.is_some_and(|at| world.now() >= at) {
            backup_at = None;
            world.oracle.borrow_mut().take_backup();
        }
        if world.now() >= next_convergence_check {
            next_convergence_check = world.now() + CONVERGENCE_CHECK_INTERVAL_MS;
            if world.has_converged() {
                break;
            }
        }
    }

    // Check the final state. Then restore the backup, if there is one, and check that too.
    if world.violation().is_none() {
        world.check(world.check_final_state());
        let restore_result = world.oracle.borrow().check_restore(&mut world.probes.borrow_mut());
        world.check(restore_result);
    }
    world.drop_tasks();
    let probes = world.probes.borrow().clone();
    RunResult { violation: world.violation(), hash: world.trace_hash(), probes, events }
}

/// The combined result of many seeds.
#[derive(Debug, Default)]
pub struct CampaignResult {
    /// The number of seeds that ran.
    pub runs: u64,
    /// The number of events in all runs.
    pub events: u64,
    /// The first failing seed in the order given, and its violation.
    pub failure: Option<(u64, String)>,
    /// How often the runs took each rare path.
    pub probes: Probes,
    /// The real time that the campaign took.
    pub elapsed: Duration,
}

impl CampaignResult {
    /// Returns the campaign's speed.
    pub fn runs_per_minute(&self) -> f64 {
        self.runs as f64 * 60.0 / self.elapsed.as_secs_f64().max(1e-9)
    }
}

/// The results that the threads of a campaign have collected so far.
#[derive(Default)]
struct CampaignTotals {
    result: CampaignResult,
    /// The position of the seed in `result.failure` among the campaign's seeds.
    failure_index: Option<usize>,
}

impl CampaignTotals {
    fn add(&mut self, index: usize, seed: u64, run: RunResult) {
        self.result.runs += 1;
        self.result.events += run.events;
        self.result.probes.merge(&run.probes);
        if let Some(violation) = run.violation
            && self.failure_index.is_none_or(|first| index < first)
        {
            self.failure_index = Some(index);
            self.result.failure = Some((seed, violation));
        }
    }
}

/// Runs `seeds` on `threads` threads, until one fails. The threads take the seeds in order and finish each run that
/// they start, so the reported failure does not depend on the number of threads.
pub fn run_campaign(seeds: impl Iterator<Item = u64> + Send, defect: SeededDefect, threads: usize) -> CampaignResult {
    let started_at = Instant::now();
    let seeds = Mutex::new(seeds.enumerate());
    let next_seed = || seeds.lock().unwrap_or_else(PoisonError::into_inner).next();
    let has_failed = AtomicBool::new(false);
    let totals = Mutex::new(CampaignTotals::default());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while !has_failed.load(Ordering::Relaxed) {
                    let Some((index, seed)) = next_seed() else { break };
                    let result = run(seed, defect, false);
                    if result.violation.is_some() {
                        has_failed.store(true, Ordering::Relaxed);
                    }
                    totals.lock().unwrap_or_else(PoisonError::into_inner).add(index, seed, result);
                }
            });
        }
    });
    let mut result = totals.into_inner().unwrap_or_else(PoisonError::into_inner).result;
    result.elapsed = started_at.elapsed();
    result
}

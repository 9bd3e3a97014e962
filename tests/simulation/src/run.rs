//! One seed from beginning to end, and many of them.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use crate::{
    coverage::probes::Probes,
    defects::model_defect::SeededDefect,
    faults::mix::Mix,
    model::{rng::Rng, world::World},
};

/// How long everything has to converge after the healing, in simulated milliseconds.
const CONVERGENCE_MS: u64 = 40_000;

/// What came of a seed.
#[derive(Debug, Clone, Default)]
pub struct RunResult {
    /// The invariant that did not hold.
    pub violation: Option<String>,
    /// The hash of the trace.
    pub hash: u64,
    /// Paths taken.
    pub probes: Probes,
    /// Events carried out.
    pub events: u64,
}

/// Runs one seed.
pub fn run(seed: u64, faults: SeededDefect, verbose: bool) -> RunResult {
    faults.activate();
    match catch_unwind(AssertUnwindSafe(|| run_seed(seed, faults, verbose))) {
        Ok(outcome) => outcome,
        Err(panic) => {
            let what = panic.downcast_ref::<String>().cloned();
            let what = what.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
            let violation = Some(format!("panic: {}", what.unwrap_or_default()));
            RunResult { violation, ..RunResult::default() }
        }
    }
}

fn run_seed(seed: u64, faults: SeededDefect, verbose: bool) -> RunResult {
    let mut rng = Rng::new(seed);
    let mix = Mix::draw(&mut rng, faults);
    let world = World::new(mix, rng, verbose);
    world.trace(|| format!("{:?}", world.mix));
    world.start_actors();
    let end = world.mix.heal_at + CONVERGENCE_MS;
    let mut look_at = world.mix.heal_at + 300;
    let (mut events, mut backup_at) = (0, world.mix.backup_at);
    while world.violation().is_none() && world.now() < end && world.run_next_event() {
        events += 1;
        if backup_at.take_if(|at| world.now() >= *at).is_some() {
            world.oracle.borrow_mut().take_backup();
        }
        if world.now() >= look_at {
            look_at = world.now() + 100;
            if world.has_converged() {
                break;
            }
        }
    }
    if world.violation().is_none() {
        world.check(world.check_final_state());
        let put_back = world.oracle.borrow().check_restore(&mut world.probes.borrow_mut());
        world.check(put_back);
    }
    world.drop_tasks();
    let probes = world.probes.borrow().clone();
    RunResult { violation: world.violation(), hash: world.trace_hash(), probes, events }
}

/// What came of many seeds.
#[derive(Debug, Default)]
pub struct CampaignResult {
    /// How many were run.
    pub runs: u64,
    /// Events in all of them.
    pub events: u64,
    /// The smallest seed that failed, and why.
    pub failure: Option<(u64, String)>,
    /// Paths taken.
    pub probes: Probes,
    /// How long it took.
    pub elapsed: Duration,
}

impl CampaignResult {
    /// Runs per minute.
    pub fn runs_per_minute(&self) -> f64 {
        self.runs as f64 * 60.0 / self.elapsed.as_secs_f64().max(1e-9)
    }
}

/// Runs these seeds on as many threads, until one fails. Seeds are handed out in order, so that the failure told is
/// the same however many threads there are.
pub fn run_campaign(seeds: impl Iterator<Item = u64> + Send, faults: SeededDefect, threads: usize) -> CampaignResult {
    let began = Instant::now();
    let seeds = Mutex::new(seeds.enumerate());
    let stop = AtomicBool::new(false);
    let first_failed = AtomicU64::new(u64::MAX);
    let total = Mutex::new((CampaignResult::default(), u64::MAX));
    let next = || seeds.lock().unwrap_or_else(PoisonError::into_inner).next();
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                let mut own = CampaignResult::default();
                while !stop.load(Ordering::Relaxed) {
                    let Some((index, seed)) = next() else { break };
                    let outcome = run(seed, faults, false);
                    own.runs += 1;
                    own.events += outcome.events;
                    own.probes.merge(&outcome.probes);
                    if let Some(violation) = outcome.violation {
                        stop.store(true, Ordering::Relaxed);
                        first_failed.fetch_min(index as u64, Ordering::Relaxed);
                        let mut all = total.lock().unwrap_or_else(PoisonError::into_inner);
                        if (index as u64) < all.1 {
                            all.1 = index as u64;
                            all.0.failure = Some((seed, violation));
                        }
                    }
                }
                let mut all = total.lock().unwrap_or_else(PoisonError::into_inner);
                all.0.runs += own.runs;
                all.0.events += own.events;
                all.0.probes.merge(&own.probes);
            });
        }
    });
    let (mut all, _) = total.into_inner().unwrap_or_else(PoisonError::into_inner);
    all.elapsed = began.elapsed();
    all
}

//! Model-checks the coordinator's state machine: explores every order of events for one and for two transactions, and
//! prints the number of states. Fails if a property is violated or an expected state is never reached.
//!
//! Usage: `check [QUEUED_STEPS CRASHES TICKS EVICTIONS]`. The four numbers replace the default bounds of the search.
//!
//! - `QUEUED_STEPS`: how many state changes may queue up while a batch of writes is being synced.
//! - `CRASHES`: how often the coordinator may crash.
//! - `TICKS`: how often the clock may advance past all deadlines.
//! - `EVICTIONS`: how often the coordinator may remove the outcomes of ended transactions.

use std::{process::ExitCode, time::Instant};

use ratified_simulation::model_checking::StateSpace;

const THREADS: usize = 2;

fn main() -> ExitCode {
    let bounds: Vec<u8> = std::env::args().skip(1).filter_map(|arg| arg.parse().ok()).collect();
    let mut all_passed = true;
    for (name, mut space) in [("prepared", StateSpace::one_prepared_txn()), ("two", StateSpace::two_txns())] {
        if let [queued_steps, crashes, ticks, evictions] = bounds[..] {
            space.max_queued_steps = queued_steps;
            space.crashes = crashes;
            space.ticks = ticks;
            space.evictions = evictions;
        }
        let started = Instant::now();
        let result = space.search(THREADS);
        println!("{name}: {} states, {:.1} s, {result:?}", result.states, started.elapsed().as_secs_f64());
        // `broken` is a violated property, and `unreached` lists the expected states that the search never reached.
        all_passed &= result.broken.is_none() && result.unreached.is_empty();
    }
    if all_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

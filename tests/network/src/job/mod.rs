//! A simulation of whole jobs: the real `Job::named` and its commands, on a source and a database in memory.
//!
//! 1. A seed chooses one value from each row of [`choices::ROWS`], and some kinds of event.
//! 2. `schedule.rs` produces input and random events, while `fleet.rs` restarts the copies that exit.
//! 3. `stops.rs` must predict each exit. `operator.rs` then runs the command that the error advises. A reload
//!    also needs a reason in `losses.rs`.
//! 4. After the last event, the job must catch up in bounded time, and its output must equal that of `model.rs`.
//! 5. `health.rs` checks that the copies and `status` report a working job.
//!
//! `cargo run -p ratified-network --bin job-simulation -- --seeds 500` runs seeds, and `--trace SEED` replays one.

pub mod choices;
mod command;
mod database;
mod direct_sink;
mod executor;
mod failover;
mod faults;
mod first_start;
mod fleet;
mod health;
mod input;
mod link;
mod losses;
mod model;
mod operator;
mod own_loop;
mod pauses;
mod previews;
mod program;
mod race;
mod records;
mod schedule;
mod simulation;
pub mod situations;
mod sources;
mod staged_sink;
mod stops;
mod table;
mod unpaused;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use self::{choices::Choices, executor::Executor, simulation::Simulation, situations::Situation};
use crate::model::{clock::set_thread_time, entropy::seed_thread};

/// The result of one seed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The seed's choices, and the kinds of event that occurred.
    pub covered: Choices,
    /// The rare situations that arose.
    pub situations: BTreeSet<Situation>,
    /// The events, exits and commands, each with its time.
    pub events: Vec<String>,
    /// The hash of all events and requests.
    pub hash: u64,
    /// The first broken rule.
    pub violation: Option<String>,
}

/// Runs one seed. It is repeatable only as the first thing that a process does, because Tokio seeds each runtime from a
/// process-wide counter.
pub fn run(seed: u64, choices: Choices, is_verbose: bool) -> Outcome {
    seed_thread(seed);
    set_thread_time(0);
    // Both generators are seeded before any library draws a number, because that may depend on its features.
    let executor = Executor::new();
    let _ = uuid::Uuid::new_v4();
    let (sim, frontend) = Simulation::new(seed, choices, is_verbose);
    executor.run(sim.world.clone(), async {
        if let Some(frontend) = frontend {
            tokio::spawn(crate::model::coordinator::run_writer(frontend, sim.world.clone()));
        }
        if let Err(violation) = schedule::run(&sim, seed).await {
            sim.world.record_violation(violation);
        }
        let state = sim.state();
        Outcome {
            covered: state.covered.clone(),
            situations: state.situations.clone(),
            events: state.events.clone(),
            hash: sim.world.trace_hash_and_lines().0,
            violation: sim.world.violation(),
        }
    })
}

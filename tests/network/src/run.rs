//! Runs the network simulation for one random seed: creates the hosts, advances time step by step while injecting
//! faults, and checks the final state. Each event goes to a log, the *trace*, which is the same in every run of a seed.
//!
//! The run has two phases. Faults occur until the network "heals". The simulated jobs and the API client, called
//! *actors*, must then finish within a time limit. The run has *converged* when they have, and no transaction is
//! unfinished.

use std::{collections::BTreeMap, time::Duration};

use turmoil::{Builder, Sim};

use crate::{
    actors::{api_client, engine_job, participant, self_checkpointing_job},
    defects::SeededDefect,
    faults::{bad_records::JobVariant, chaos::Chaos},
    invariants::convergence::{check_final_state, has_converged},
    model::{
        clock::set_thread_time,
        coordinator,
        entropy::{Rng, align_task_ids, seed_thread},
        world::{CLIENT_HOSTS, COORDINATOR, World, WorldState},
    },
};

/// The length of a step, in simulated milliseconds.
const TICK_MS: u64 = 5;
/// How long the actors have to finish after the faults stop, in simulated milliseconds.
const CONVERGENCE_MS: u64 = 60_000;

/// The result of one seed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunResult {
    /// The first violated invariant. `None` if the seed passed.
    pub violation: Option<String>,
    /// The hash of the trace.
    pub hash: u64,
    /// The number of lines in the trace.
    pub lines: u64,
    /// How often each kind of event occurred.
    pub counts: BTreeMap<&'static str, u64>,
}

/// Runs one seed, and prints its trace if `verbose`. A panic counts as a violation.
///
/// The run gets a new thread, because std and `rand` seed their randomness once per thread.
pub fn run(seed: u64, defect: SeededDefect, verbose: bool) -> RunResult {
    let thread = std::thread::Builder::new().name(format!("seed {seed}"));
    let running = thread.spawn(move || {
        // Make the thread's randomness, its clocks and tokio's task ids independent of anything but the seed.
        seed_thread(seed);
        set_thread_time(0);
        align_task_ids();
        simulate(seed, defect, verbose)
    });
    match running.expect("a thread").join() {
        Ok(result) => result,
        Err(panic) => {
            let message = match panic.downcast_ref::<String>() {
                Some(formatted) => formatted.as_str(),
                None => panic.downcast_ref::<&str>().copied().unwrap_or_default(),
            };
            let violation = Some(format!("panic: {message}"));
            RunResult { violation, hash: 0, lines: 0, counts: BTreeMap::new() }
        }
    }
}

fn simulate(seed: u64, defect: SeededDefect, verbose: bool) -> RunResult {
    let mut rng = Rng::new(seed);
    // `world` is the state that all hosts share. `JobVariant` selects the configuration of the job without an engine.
    let world = WorldState::new(Rng::new(rng.next_u64()), defect, JobVariant::draw(&mut rng), verbose);
    // Turmoil simulates the hosts, the network between them and tokio's clock.
    let mut sim = Builder::new()
        .rng_seed(rng.next_u64())
        .tick_duration(Duration::from_millis(TICK_MS))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(rng.pick(&[10, 30, 80])))
        .tcp_capacity(4096)
        .enable_random_order()
        .simulation_duration(Duration::from_secs(600))
        .build();
    add_hosts(&mut sim, &world);
    // `Chaos` injects the faults.
    let mut chaos = Chaos::new(world.clone(), rng);
    let end_ms = chaos.heal_at_ms() + CONVERGENCE_MS;
    loop {
        world.set_now_ms(sim.elapsed().as_millis() as u64);
        chaos.step(&mut sim);
        if let Err(error) = sim.step() {
            world.record_violation(format!("a host failed: {error}"));
        }
        let now = world.now_ms();
        // The convergence check decodes the whole disk, so it does not run at every step.
        let is_over = now >= end_ms || (world.is_healed() && now.is_multiple_of(100) && has_converged(&world));
        if world.violation().is_some() || is_over {
            break;
        }
    }
    if world.violation().is_none() {
        check_final_state(&world);
    }
    drop(sim);
    let (hash, lines) = world.trace_hash_and_lines();
    let mut counts = world.counts();
    counts.insert("simulated seconds", world.now_ms() / 1000);
    RunResult { violation: world.violation(), hash, lines, counts }
}

/// Registers each host's program. Turmoil calls the closure at the first start and after each crash.
fn add_hosts(sim: &mut Sim<'_>, world: &World) {
    let shared = world.clone();
    sim.host(COORDINATOR, move || {
        let world = shared.clone();
        async move {
            coordinator::run(world).await;
            Ok(())
        }
    });
    for host in CLIENT_HOSTS {
        let shared = world.clone();
        sim.host(host, move || {
            let world = shared.clone();
            async move {
                match host {
                    // Each job has two hosts, for failovers. `ledger` calls the coordinator's API directly, and the
                    // remaining hosts are the participants in its transactions.
                    "split-a" | "split-b" => self_checkpointing_job::run(world, host).await,
                    "engine-a" | "engine-b" => engine_job::run(world, host).await,
                    "ledger" => api_client::run(world, host).await,
                    _ => participant::run(world, host).await,
                }
                Ok(())
            }
        });
    }
}

//! One seed from beginning to end, and many of them.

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

/// Length of a step, in simulated milliseconds.
const TICK_MS: u64 = 5;
/// How long everything has to converge after the healing, in simulated milliseconds.
const CONVERGENCE_MS: u64 = 60_000;

/// What came of a seed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunResult {
    /// What must not have happened.
    pub violation: Option<String>,
    /// The hash of the trace.
    pub hash: u64,
    /// How many lines it has.
    pub lines: u64,
    /// What happened how often.
    pub counts: BTreeMap<&'static str, u64>,
}

/// Runs one seed, on a thread of its own: std and `rand` keep randomness for each thread.
pub fn run(seed: u64, mistake: SeededDefect, verbose: bool) -> RunResult {
    let thread = std::thread::Builder::new().name(format!("seed {seed}"));
    let running = thread.spawn(move || {
        seed_thread(seed);
        set_thread_time(0);
        align_task_ids();
        run_here(seed, mistake, verbose)
    });
    match running.expect("a thread").join() {
        Ok(outcomes) => outcomes,
        Err(panic) => {
            let what = panic.downcast_ref::<String>().cloned();
            let what = what.or_else(|| panic.downcast_ref::<&str>().map(|what| (*what).to_owned()));
            let violation = Some(format!("panic: {}", what.unwrap_or_default()));
            RunResult { violation, hash: 0, lines: 0, counts: BTreeMap::new() }
        }
    }
}

fn run_here(seed: u64, mistake: SeededDefect, verbose: bool) -> RunResult {
    let mut rng = Rng::new(seed);
    let world = WorldState::new(Rng::new(rng.next_u64()), mistake, JobVariant::draw(&mut rng), verbose);
    let mut sim = Builder::new()
        .rng_seed(rng.next_u64())
        .tick_duration(Duration::from_millis(TICK_MS))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(rng.pick(&[10, 30, 80])))
        .tcp_capacity(4096)
        .enable_random_order()
        .simulation_duration(Duration::from_secs(600))
        .build();
    populate(&mut sim, &world);
    let mut chaos = Chaos::new(world.clone(), rng);
    let end_ms = chaos.heal_at_ms() + CONVERGENCE_MS;
    loop {
        world.set_now_ms(sim.elapsed().as_millis() as u64);
        chaos.step(&mut sim);
        if let Err(error) = sim.step() {
            world.record_violation(format!("a host failed: {error}"));
        }
        let now = world.now_ms();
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

fn populate(sim: &mut Sim<'_>, world: &World) {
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

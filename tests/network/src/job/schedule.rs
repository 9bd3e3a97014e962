//! One seed's input and events, and the checks after the last of them.

use super::{
    choices::{Choice, EVENTS},
    failover, faults, first_start,
    fleet::{Fleet, POLL_MS, Process},
    health,
    input::TRANSACTION_INPUTS,
    operator::{self, run_until_output, supervise},
    previews,
    program::STATE_VERSION,
    race,
    records::SNAPSHOTS,
    simulation::{Checked, Sim, sleep_ms},
};
use crate::model::entropy::Rng;

/// The job must catch up within this time after the last event, or after the last command that a stop has advised.
const CATCH_UP_MS: u64 = 120_000;
/// On the slowest network, a checkpoint of two records takes over 600 ms.
const TINY_CHECKPOINT_MS_PER_INPUT: u64 = 400;
/// The longest wait of a parked job before it retries by itself.
const LONGEST_PARKING_MS: u64 = 300_000;
const MAX_FINAL_COMMANDS: u32 = 40;
/// The superseded snapshots that a job keeps in a store which a restore of the destination may not take back.
const SPARE_SNAPSHOTS: usize = 32;
/// The snapshots of the last commit and of the last one with output, and those that replaced copies have stored since.
const RECENT_SNAPSHOTS: usize = 5;

pub(super) async fn run(sim: &Sim, seed: u64) -> Checked {
    let events = weighted_events(sim);
    // With their own generator, a seed keeps its events when the job's requests change.
    let mut rng = Rng::new(!seed);
    first_start::deploy(sim).await?;
    let mut fleet = Fleet::new(sim);
    fleet.start_missing_copies();
    if sim.has(Choice::LargeState) && sim.has(Choice::Coordinator) {
        // Only then does the job delete snapshots.
        for _ in 0..SPARE_SNAPSHOTS {
            run_until_output(&mut fleet).await?;
        }
    }
    for _ in 0..rng.between(2, 8) {
        // Some events follow each other at once, and others meet a job that has resumed.
        if !rng.one_in(3) {
            run_until_output(&mut fleet).await?;
        }
        sim.produce(rng.pick(&[1, 3, 8, 30]));
        sim.after_requests(40).await;
        supervise(&mut fleet).await?;
        inject(&mut fleet, rng.pick(&events)).await?;
        fleet.start_missing_copies();
    }
    finish(&mut fleet).await
}

/// The kinds of event to draw from. Races and failovers have the most variants, so they are the most frequent.
fn weighted_events(sim: &Sim) -> Vec<Choice> {
    // These strike single requests instead.
    let unscheduled = [Choice::LostResponse, Choice::LateResponse, Choice::TornRecord];
    let is_scheduled = |event: &Choice| sim.has(*event) && !unscheduled.contains(event);
    let mut events: Vec<_> = EVENTS.iter().copied().chain([Choice::BrokenSink]).filter(is_scheduled).collect();
    if sim.has(Choice::RollingDeploy) || events.is_empty() {
        events.push(Choice::Deploy);
    }
    let others = events.len() - 1;
    if sim.has(Choice::Race) {
        events.extend(vec![Choice::Race; others]);
    }
    if sim.has(Choice::Failover) {
        events.extend(vec![Choice::Failover; others / 2]);
    }
    events
}

async fn inject(fleet: &mut Fleet, event: Choice) -> Checked {
    let sim = &fleet.sim.clone();
    sim.log(format!("{event:?}, after {} inputs", sim.input.borrow().count));
    match event {
        // These count as covered only if they meet their preconditions.
        Choice::BadDeploy => return bad_deploy(fleet).await,
        Choice::Rename => return first_start::rename(sim).await,
        Choice::Race => return race::run(fleet).await,
        Choice::SlowPrompt => return previews::leave_unconfirmed(fleet).await,
        Choice::Deploy if sim.has(Choice::OneCopy) => fleet.stop_all().await?,
        Choice::Deploy => {
            fleet.start_copy();
            sim.state().deployed_at = Some(sim.world.now_ms());
            sim.after_requests(60).await;
            if sim.has(Choice::Standbys) || sim.one_in(2) {
                sim.log(format!("{} is asked to stop", fleet.copies[0].link.name));
                fleet.copies[0].stop().stop();
            }
        }
        Choice::Kill => sim.log(format!("{} is killed", fleet.copies.remove(fleet.victim()).link.name)),
        Choice::Freeze => faults::freeze(fleet, sim.pick(&[100, 400, 2000, 9000])),
        Choice::Outage => faults::shut_down_server(sim, sim.pick(&[50, 500, 2000, 9000])),
        Choice::LongFault => faults::outlast_deadlines(fleet).await?,
        Choice::Failover => failover::run(fleet).await?,
        Choice::BrokenSink => sim.state().is_sink_broken = true,
        Choice::DryRun => previews::dry_run(fleet).await?,
        command => operator::perform(fleet, command).await?,
    }
    sim.state().covered.insert(event);
    Ok(())
}

/// Beside a working owner, a copy that cannot read the state must exit before it is ready or has written anything.
async fn bad_deploy(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    sim.calm_down().await;
    // The first output may be that of a copy which is about to lose the job.
    let first_calm_input = sim.input.borrow().count;
    let has_output = run_until_output(fleet).await? && run_until_output(fleet).await?;
    // An owner has no claim while it restarts after a fault, and only a heartbeat then shows that it runs.
    let is_past_faults = sim.state().database.rows.last().is_some_and(|row| row.id >= first_calm_input);
    let writer = sim.state().writer.clone();
    if has_output
        && (is_past_faults || sim.has(Choice::Standbys))
        && fleet.is_steady()
        && let Some(owner) = fleet.copies.iter().find(|copy| copy.link.name == writer)
    {
        sim.state().covered.insert(Choice::BadDeploy);
        let copy = Process::start(sim, STATE_VERSION + 1);
        let has_passed = || copy.is_ready() || sim.state().last_writes.contains_key(&copy.link.name);
        let is_owner_failing = || owner.link.life().met_bad_record || owner.link.life().met_broken_sink;
        while !copy.task.is_finished() && !has_passed() {
            if sim.world.now_ms() > copy.link.started_ms + CATCH_UP_MS {
                return Err(format!("{} hangs in its deploy check", copy.link.name));
            }
            sim.produce(1);
            sim.world.sleep_up_to(300).await;
        }
        if has_passed() && !is_owner_failing() {
            return Err(format!("{} cannot read the state, but has passed the deploy check", copy.link.name));
        }
    }
    sim.state().is_calm = false;
    Ok(())
}

async fn finish(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    sim.log("the faults end");
    sim.calm_down().await;
    // The rows of these inputs show the final state.
    let end = (sim.input.borrow().count + 5).next_multiple_of(TRANSACTION_INPUTS);
    sim.input.send_modify(|input| {
        input.count = end;
        input.has_ended = sim.is_finite();
    });
    // A `seek` can leave all input to be written again.
    let is_per_input = sim.has(Choice::LeavesState) || sim.has(Choice::SplitsPages);
    let slowness = if is_per_input { 2 } else { u64::from(sim.has(Choice::TinySizes)) };
    let backlog_ms = end * slowness * TINY_CHECKPOINT_MS_PER_INPUT;
    let mut deadline = sim.world.now_ms() + CATCH_UP_MS + backlog_ms;
    // No command follows the repair of a sink, and the delay of the retry doubles with each parking.
    if sim.has(Choice::BrokenSink) && sim.has(Choice::Parks) {
        deadline += LONGEST_PARKING_MS;
    }
    let mut commands = 0;
    while let Err(difference) = check_caught_up(fleet, end) {
        if fleet.has_finished || sim.world.now_ms() > deadline || commands > MAX_FINAL_COMMANDS {
            return Err(difference);
        }
        sleep_ms(4 * POLL_MS).await;
        if supervise(fleet).await? {
            commands += 1;
            deadline = sim.world.now_ms() + CATCH_UP_MS + backlog_ms;
        }
    }
    health::check_running(fleet).await?;
    // A copy that is still frozen must add nothing when it wakes.
    fleet.stop_all().await?;
    check_caught_up(fleet, end)?;
    check_snapshots(sim)
}

fn check_snapshots(sim: &Sim) -> Checked {
    let limit = RECENT_SNAPSHOTS + if sim.has(Choice::Coordinator) { SPARE_SNAPSHOTS } else { 0 };
    let count = sim.state().database.list(SNAPSHOTS).len();
    if count <= limit { Ok(()) } else { Err(format!("the job has left {count} snapshots")) }
}

fn check_caught_up(fleet: &Fleet, end: u64) -> Checked {
    let state = fleet.sim.state();
    state.model.check_complete(&state.database, end)?;
    if fleet.sim.is_finite() && !fleet.has_finished {
        return Err("the job does not exit at the end of its input".to_owned());
    }
    // A paged source does not pass acknowledgements to its API.
    if state.acknowledged < end && !fleet.sim.has(Choice::Paged) {
        return Err(format!("only {} of {end} inputs are acknowledged", state.acknowledged));
    }
    Ok(())
}

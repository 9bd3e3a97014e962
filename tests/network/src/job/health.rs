//! Checks what the copies and `status` report, once no fault is left.

use ratified_runtime::job::{ClientStatus, Command, CommandOptions, JobState};

use super::{
    choices::Choice,
    command::execute,
    fleet::{Fleet, POLL_MS, Process},
    operator::supervise,
    simulation::{Checked, sleep_ms},
};

/// An idle copy notices within 30 seconds that it is fenced, and an idle job counts as working after ten.
const REPORT_LIMIT_MS: u64 = 50_000;

fn running(fleet: &Fleet) -> impl Iterator<Item = &Process> {
    fleet
        .copies
        .iter()
        .filter(|copy| copy.link.frozen_for_ms() == 0 && !copy.task.is_finished() && !copy.link.life().has_crashed)
}

fn states(fleet: &Fleet) -> String {
    let describe = |copy: &Process| format!("{} is {} (ready: {})", copy.link.name, copy.state(), copy.is_ready());
    Vec::from_iter(running(fleet).map(describe)).join(", ")
}

/// Every copy of a paused job must say so, and be ready.
pub(super) async fn check_paused(fleet: &Fleet) -> Checked {
    let deadline = fleet.sim.world.now_ms() + REPORT_LIMIT_MS;
    while !running(fleet).all(|copy| matches!(copy.state(), JobState::Paused(_)) && copy.is_ready()) {
        if fleet.sim.world.now_ms() > deadline {
            return Err(format!("the job is paused, but {}", states(fleet)));
        }
        sleep_ms(4 * POLL_MS).await;
    }
    Ok(())
}

/// For a job that has caught up.
pub(super) async fn check_running(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    // A `JobSink` reports no state.
    if sim.has(Choice::OwnLoop) {
        return Ok(());
    }
    let deadline = sim.world.now_ms().max(sim.state().disturbed_until) + REPORT_LIMIT_MS;
    loop {
        let Err(difference) = compare_reports(fleet).await? else { return Ok(()) };
        if sim.world.now_ms() > deadline {
            return Err(format!("the job has caught up, but {difference}"));
        }
        sleep_ms(10 * POLL_MS).await;
        supervise(fleet).await?;
    }
}

/// The inner error is a difference, which may still disappear.
async fn compare_reports(fleet: &Fleet) -> Checked<Checked> {
    let sim = &fleet.sim;
    let is_active = |copy: &&Process| copy.state() == JobState::Active;
    let active: Vec<_> = running(fleet).filter(is_active).map(|copy| copy.link.name.clone()).collect();
    // Without a standby, a copy that has nothing to commit does not notice its successor.
    let has_one_owner = active.len() == 1 || (active.len() > 1 && !sim.has(Choice::Standbys));
    let is_settled = fleet.has_finished || (has_one_owner && fleet.is_steady());
    if !is_settled {
        return Ok(Err(states(fleet)));
    }
    let response = execute(sim, &Command::Status, CommandOptions::default()).await?;
    let status = response.map_err(|error| format!("status fails: {error}"))?.clients.remove(0);
    let ClientStatus { pause, is_parked, problem, .. } = &status;
    let names_owner = fleet.has_finished || !sim.has(Choice::Standbys) || status.active.as_ref() == Some(&active);
    let is_healthy = pause.is_none() && !is_parked && problem.is_none() && names_owner;
    Ok(if is_healthy { Ok(()) } else { Err(format!("{}, and status shows {status}", states(fleet))) })
}

//! The rules of a pause: no copy writes output during one, and the job has none that the operator did not order.

use std::collections::BTreeSet;

use ratified_runtime::job::{Command, CommandOptions, JobState};

use super::{
    choices::Choice,
    command::{execute, read_status},
    fleet::Fleet,
    health,
    input::TRANSACTION_INPUTS,
    link::Link,
    race,
    simulation::{Checked, Sim, sleep_ms},
};

/// What the operator knows about the job's pauses.
#[derive(Default)]
pub(super) struct Pauses {
    /// Set from the return of `pause` until the start of `resume`.
    pub(super) forbids_output: bool,
    needs_resume: bool,
    /// The processes of `pause` and `reset`.
    authors: BTreeSet<String>,
    /// The database's count of writes after the last `resume`.
    resumed_at: u64,
    /// A failover may have restored a pause.
    may_be_restored: bool,
}

impl Pauses {
    /// After a failover that has kept this many writes.
    pub(super) fn note_failover(&mut self, kept_writes: u64) {
        self.may_be_restored |= kept_writes < self.resumed_at;
    }
}

pub(super) fn note_command(link: &Link, command: &Command) {
    if matches!(command, Command::Pause | Command::Reset) && link.sim.yields_to_commands() {
        let pauses = &mut link.sim.state().pauses;
        pauses.authors.insert(link.name.clone());
        // The runbook says that `reset` leaves the job paused beside running copies.
        pauses.needs_resume = true;
    }
}

pub(super) async fn pause(sim: &Sim) -> Checked {
    let response = execute(sim, &Command::Pause, CommandOptions::default()).await?;
    let report = response.map_err(|error| format!("Pause fails: {error}"))?;
    // The command reports decided commits that it cannot publish, as after a failover.
    sim.state().pauses.forbids_output = !report.notes.iter().any(|note| note.contains("pending commits"));
    Ok(())
}

/// Pauses the job for a while, during which copies wake and restart.
pub(super) async fn hold(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    pause(sim).await?;
    sim.produce(TRANSACTION_INPUTS);
    if race::end(sim) {
        sleep_ms(1000 + 2 * sim.max_commit_delay_ms()).await;
        return Ok(());
    }
    fleet.reap().await?;
    fleet.copies.truncate(sim.world.random_below(4) as usize);
    fleet.start_missing_copies();
    sleep_ms(sim.pick(&[500, 10_000])).await;
    // Under faults, `status` may report that it cannot read the pause.
    let was_calm = sim.calm_down().await;
    if read_status(sim).await?.pause.is_none() {
        return Err("the job is not paused after `pause`".to_owned());
    }
    health::check_paused(fleet).await?;
    sim.state().is_calm = was_calm;
    Ok(())
}

/// Resumes the job if the operator has paused it. Any other pause stays, so that the job does not catch up.
pub(super) async fn end(fleet: &Fleet) -> Checked {
    let sim = &fleet.sim;
    for copy in &fleet.copies {
        let JobState::Paused(pause) = copy.state() else { continue };
        let pauses = &mut sim.state().pauses;
        // A torn record counts as a pause, and has no owner.
        let is_torn = sim.has(Choice::TornRecord) && pause.owner.is_empty();
        pauses.needs_resume |= is_torn && copy.link.frozen_for_ms() == 0;
        if !is_torn && !pauses.authors.contains(&pause.owner) {
            return Err(format!("{} reports a pause that nobody has ordered: {pause:?}", copy.link.name));
        }
        // "A restore or failover rolls back both" the output and the job's records.
        pauses.needs_resume |= pauses.may_be_restored && copy.link.frozen_for_ms() == 0;
    }
    if !std::mem::take(&mut sim.state().pauses.needs_resume) {
        return Ok(());
    }
    sim.state().pauses.forbids_output = false;
    let response = execute(sim, &Command::Resume, CommandOptions::default()).await?;
    let report = response.map_err(|error| format!("Resume fails: {error}"))?;
    let state = &mut *sim.state();
    state.pauses.resumed_at = state.database.writes;
    // If a failover has lost the pause too, `resume` finds none until a copy that knows it has stored it again.
    state.pauses.may_be_restored &= !report.is_applied;
    Ok(())
}

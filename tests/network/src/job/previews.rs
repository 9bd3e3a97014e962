//! Commands that only show their preview: dry runs, and prompts that are declined or never answered. They must change
//! nothing.
//!
//! The model does not learn of them, so any effect on the position or the output fails the seed.

use std::future::pending;

use ratified_runtime::job::{Command, CommandOptions, SeekTarget};

use super::{
    command::{self, Prompt, Response},
    fleet::{Fleet, POLL_MS},
    input::TRANSACTION_INPUTS,
    link::Link,
    operator::{run_until_output, stop_job},
    pauses,
    simulation::{Checked, SETTLE_MS, sleep_ms},
};

const OUTPUT_LIMIT_MS: u64 = 10_000;

/// Chooses a command, and stops a job beside which it cannot run.
async fn prepare(fleet: &mut Fleet) -> Checked<(Link, Command)> {
    let sim = &fleet.sim.clone();
    let mut commands = vec![Command::Skip, Command::Reset, Command::Seek(SeekTarget::Start)];
    if sim.yields_to_commands() {
        commands.push(Command::Pause);
    } else {
        stop_job(fleet).await?;
    }
    sim.end_source_transaction();
    let link = Link::new(sim, "command");
    link.life().is_preview = true;
    Ok((link, commands.swap_remove(sim.world.random_below(commands.len() as u64) as usize)))
}

fn check_unapplied(link: &Link, command: &Command, response: Option<Response>) -> Checked {
    let state = link.sim.state();
    let is_disturbed = state.disturbed_until + SETTLE_MS >= link.started_ms;
    let is_damaged = state.lost_writes_at.is_some() || state.is_sink_broken || link.life().met_broken_sink;
    match response {
        Some(Ok(report)) if report.is_applied => Err(format!("{command:?} was applied without a confirmation")),
        Some(Err(error)) if !is_disturbed && !is_damaged => Err(format!("the preview of {command:?} fails: {error}")),
        _ => Ok(()),
    }
}

pub(super) async fn dry_run(fleet: &mut Fleet) -> Checked {
    let (link, command) = prepare(fleet).await?;
    let response = command::run(&link, &command, CommandOptions::default().dry_run(true), pending()).await?;
    // `skip` opens the job to find the failing input.
    if command != Command::Skip && fleet.sim.state().last_writes.contains_key(&link.name) {
        return Err(format!("a dry run of {command:?} has written something"));
    }
    check_unapplied(&link, &command, response)?;
    pauses::end(fleet).await
}

pub(super) async fn leave_unconfirmed(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    let is_healthy = sim.yields_to_commands() && sim.one_in(2) && recover(fleet).await?;
    let (link, command) = prepare(fleet).await?;
    let prompt = Prompt::new(&link);
    let options = prompt.attach(CommandOptions::default());
    // The command is killed if this ends.
    let hesitate = async {
        prompt.opened().await;
        if is_healthy && !keeps_writing(fleet).await {
            sim.world.record_violation(format!("{command:?} holds a healthy job while it waits for an answer"));
        }
        sleep_ms(sim.pick(&[200, 1000, 7000])).await;
        if sim.one_in(2) {
            prompt.answer(false);
            pending::<()>().await;
        }
    };
    let response = command::run(&link, &command, options, hesitate).await?;
    drop(prompt);
    sim.state().is_calm = false;
    check_unapplied(&link, &command, response)?;
    pauses::end(fleet).await
}

/// Ends the faults, and returns whether the job works.
async fn recover(fleet: &mut Fleet) -> Checked<bool> {
    fleet.sim.calm_down().await;
    fleet.sim.settle().await;
    let is_intact = fleet.sim.state().lost_writes_at.is_none();
    Ok(is_intact && run_until_output(fleet).await? && fleet.is_steady())
}

/// Whether new input reaches the destination, unless the job stops for a reason of its own.
async fn keeps_writing(fleet: &Fleet) -> bool {
    let sim = &fleet.sim;
    let rows = sim.state().database.rows.len();
    sim.produce(2 * TRANSACTION_INPUTS);
    let deadline = sim.world.now_ms() + OUTPUT_LIMIT_MS;
    while sim.world.now_ms() < deadline {
        sleep_ms(POLL_MS).await;
        if sim.state().database.rows.len() > rows {
            return true;
        }
    }
    fleet.copies.iter().map(|copy| copy.link.life()).any(|life| life.met_bad_record || life.met_broken_sink)
}

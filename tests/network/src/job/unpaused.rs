//! Commands that move a running job without a pause. There are no faults, because the model must know when the job has
//! moved.

use ratified_runtime::job::{Command, CommandOptions, CommandReport, JobState, SeekTarget};

use super::{
    choices::Choice,
    command::{self, OUTDATED_PREVIEW, Prompt},
    fleet::Fleet,
    input::TRANSACTION_INPUTS,
    link::Link,
    operator::start_pass,
    pauses, race,
    simulation::{Checked, Sim, sleep_ms},
    situations::Situation,
    sources::REPEATS,
};

/// The error of a command whose job has committed while it was planning.
const CHANGED: &str = "has committed since the preview";
/// The error of a command whose job has committed just before its `open`.
const CONTENDED: &str = "another process keeps committing";

/// Ends the faults, and waits until the job has recovered. Returns whether it was calm before.
pub(super) async fn calm_down(sim: &Sim) -> bool {
    let was_calm = sim.calm_down().await;
    sim.settle().await;
    was_calm
}

/// Runs a command once. The inner error is its message.
async fn attempt(link: &Link, command: &Command, prompt: Option<&Prompt>) -> Checked<Result<CommandReport, String>> {
    pauses::note_command(link, command);
    let response = match prompt {
        Some(prompt) => {
            command::run(link, command, prompt.attach(CommandOptions::default()), prompt.confirm_slowly()).await
        }
        None => command::run(link, command, CommandOptions::default(), std::future::pending()).await,
    };
    Ok(response?.expect("no kill").map_err(|error| error.to_string()))
}

/// Whether an owner that has woken during a race explains this error.
fn is_overtaken(sim: &Sim, error: &str) -> bool {
    race::is_running(sim) && (error.contains(CHANGED) || error.contains(CONTENDED))
}

/// The job may pass the target while the command asks, or before it opens the job.
pub(super) async fn seek(sim: &Sim) -> Checked {
    let next_input = sim.state().database.rows.last().map_or(0, |row| row.id + 1);
    let target = if race::is_running(sim) && !sim.one_in(4) {
        // This is inside the commit that the frozen owner is making.
        next_input + TRANSACTION_INPUTS
    } else {
        (sim.input.borrow().count + 2 * TRANSACTION_INPUTS).saturating_sub(sim.world.random_below(15))
    };
    let target = target - target % TRANSACTION_INPUTS;
    let command = Command::Seek(SeekTarget::At(format!("cursor:{target}")));
    let link = Link::new(sim, "command");
    let prompt = Prompt::new(&link);
    // A standby would replace a frozen owner during the question.
    let asks = sim.has(Choice::SlowPrompt) && !race::is_running(sim);
    let response = attempt(&link, &command, asks.then_some(&prompt)).await?;
    sim.input.send_modify(|input| input.count = input.count.max(target));
    match response {
        Ok(report) if !report.is_applied => Ok(()),
        Ok(report) => {
            let confirmed = if asks { prompt.preview() } else { report.to_string() };
            check_replay_is_shown(sim, target, &confirmed)?;
            start_pass(sim, Some(target))
        }
        Err(error) if is_overtaken(sim, &error) => {
            if error.contains(CONTENDED) && has_passed(sim, target) {
                let has_coordinator = sim.has(Choice::Coordinator);
                sim.reach(if has_coordinator {
                    Situation::OvertakenAtCoordinator
                } else {
                    Situation::OvertakenInDestination
                });
            }
            Ok(())
        }
        Err(error) if asks && error.contains(OUTDATED_PREVIEW) => Ok(()),
        Err(error) if sim.state().model.is_stateful() && error.contains("use `seek --to start`") => Ok(()),
        Err(error) => Err(format!("{command:?} fails: {error}")),
    }
}

fn has_passed(sim: &Sim, target: u64) -> bool {
    let state = sim.state();
    state.model.has_rows_from(&state.database, target)
}

fn check_replay_is_shown(sim: &Sim, target: u64, confirmed: &str) -> Checked {
    if has_passed(sim, target) && !confirmed.contains(REPEATS) && !confirmed.contains("replay") {
        return Err(format!("the seek to {target} replays input, but the operator has confirmed: {confirmed}"));
    }
    Ok(())
}

/// `accept` has no loss to accept, so it must leave the position alone.
pub(super) async fn accept(sim: &Sim) -> Checked {
    match attempt(&Link::new(sim, "command"), &Command::Accept, None).await? {
        Err(error) if !is_overtaken(sim, &error) => Err(format!("Accept fails: {error}")),
        _ => Ok(()),
    }
}

/// Beside a working owner, `reset` must leave the job paused.
pub(super) async fn reset(fleet: &Fleet) -> Checked {
    let sim = &fleet.sim;
    let has_owner = fleet.copies.iter().any(|copy| copy.state() == JobState::Active);
    let is_working = has_owner && fleet.is_steady() && !race::is_running(sim);
    match attempt(&Link::new(sim, "command"), &Command::Reset, None).await? {
        Ok(_) => {}
        Err(error) if is_overtaken(sim, &error) => return Ok(()),
        Err(error) => return Err(format!("Reset fails: {error}")),
    }
    start_pass(sim, None)?;
    if sim.has(Choice::Standbys) {
        sim.reach(Situation::ResetBesideStandbys);
    }
    let has_failed = fleet.copies.iter().any(|copy| copy.task.is_finished());
    if is_working && !has_failed {
        sim.state().pauses.forbids_output = true;
        sleep_ms(sim.pick(&[500, 10_000])).await;
    }
    Ok(())
}

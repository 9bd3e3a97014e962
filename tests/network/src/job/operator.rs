//! An operator who follows the runbook: stop or pause the job, run the command, and resume.

use std::{fs::File, io::Write as _, os::fd::AsRawFd as _};

use ratified_runtime::job::{Command, CommandOptions, DeadLetter, SeekTarget};

use super::{
    choices::Choice,
    command::{apply, execute, read_status},
    fleet::{Fleet, POLL_MS},
    input::{Origin, Record, TRANSACTION_INPUTS, first_number, letter_subject},
    own_loop, pauses, race,
    simulation::{Checked, Sim, sleep_ms},
    situations::Situation,
    stops::{Advice, LOST_SNAPSHOT, advice_in},
    unpaused,
};

/// `status` shows this problem until the next commit.
const FAILING_STEP: &str = "keeps failing temporarily";
const RETURN: Command = Command::Seek(SeekTarget::Destination);

pub(super) async fn stop_job(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    // A stop would wait for the frozen copy.
    let is_racing = race::is_running(sim);
    if !is_racing && sim.strikes(Choice::Kill, 3) {
        sim.log("all copies are killed");
        fleet.copies.clear();
    }
    if sim.yields_to_commands() && (is_racing || !sim.one_in(4)) {
        pauses::pause(sim).await?;
        // A copy that has failed meanwhile must be checked before a command removes the cause.
        fleet.reap().await?;
    } else {
        fleet.stop_all().await?;
    }
    sim.state().is_sink_broken = false;
    sim.end_source_transaction();
    Ok(())
}

/// Whether the next command goes without a stop or a pause.
pub(super) fn runs_beside_copies(sim: &Sim) -> bool {
    let is_intact = sim.state().lost_writes_at.is_none() && !sim.state().is_sink_broken;
    is_intact && sim.yields_to_commands() && sim.one_in(2)
}

/// Stops the job, and repairs a failover's loss, which another command would accept.
async fn prepare(fleet: &mut Fleet) -> Checked {
    stop_job(fleet).await?;
    if !fleet.sim.state().may_have_diverged {
        return Ok(());
    }
    let problem = match execute(&fleet.sim, &RETURN, CommandOptions::default()).await? {
        Ok(_) => read_status(&fleet.sim).await?.problem.filter(|problem| !problem.contains(FAILING_STEP)),
        Err(error) => Some(error.to_string()),
    };
    // A copy that met the loss just before a pause may have exited only during the command.
    fleet.reap().await?;
    if let Some(problem) = problem {
        let Some(Advice::Reload { command, .. }) = advice_in(&problem) else {
            return Err(format!("{RETURN:?} does not resolve the stop: {problem}"));
        };
        check_reload(&fleet.sim, &problem)?;
        return reload(fleet, &command).await;
    }
    fleet.sim.note_repair();
    Ok(())
}

/// The same for a `JobSink`, which has no commands.
async fn open_from_destination(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    stop_job(fleet).await?;
    match own_loop::open_from_destination(sim).await {
        Ok(()) => sim.reach(Situation::OpenedFromDestination),
        Err(problem) if problem.contains("start over under a new client") => {
            check_reload(sim, &problem)?;
            empty_destination(sim).await;
        }
        Err(problem) => return Err(format!("open_from_destination does not resolve the stop: {problem}")),
    }
    sim.state().database.moves += 1;
    sim.note_repair();
    fleet.has_finished = false;
    Ok(())
}

/// Fails unless the lost writes justify the reload that this message advises.
fn check_reload(sim: &Sim, message: &str) -> Checked {
    let state = sim.state();
    let Some(reason) = state.losses.justification(&sim.choices, &state.database, message) else {
        return Err(format!("the lost writes do not justify a reload: {message}\n{:?}", state.losses));
    };
    drop(state);
    sim.log(format!("a reload is needed, because {reason}"));
    sim.reach(Situation::JustifiedReload);
    Ok(())
}

async fn empty_destination(sim: &Sim) {
    // Emptying a table waits for the transactions that are still open.
    sleep_ms(sim.max_commit_delay_ms()).await;
    sim.log("the destination is emptied");
    sim.state().empty_destination(sim.world.now_ms());
    sim.state().acknowledged = 0;
}

/// Empties the destination, and makes the job start over.
async fn reload(fleet: &mut Fleet, command: &Command) -> Checked {
    let sim = &fleet.sim.clone();
    // `reset` finishes the pending commits, whereas `seek --to start` must drop them.
    if *command == Command::Reset {
        apply(sim, command).await?;
    }
    empty_destination(sim).await;
    if *command != Command::Reset {
        apply(sim, command).await?;
    }
    sim.state().acknowledged = 0;
    sim.note_repair();
    // A copy may have reached the end of the input just before.
    fleet.has_finished = false;
    Ok(())
}

async fn follow(fleet: &mut Fleet, advice: Advice) -> Checked {
    match advice {
        Advice::Skip => skip(fleet).await,
        Advice::Accept => {
            stop_job(fleet).await?;
            apply(&fleet.sim, &Command::Accept).await
        }
        Advice::Return if fleet.sim.has(Choice::OwnLoop) => open_from_destination(fleet).await,
        Advice::Return => prepare(fleet).await,
        Advice::Reload { command, message } => {
            check_reload(&fleet.sim, &message)?;
            stop_job(fleet).await?;
            reload(fleet, &command).await
        }
    }
}

async fn skip(fleet: &mut Fleet) -> Checked {
    if runs_beside_copies(&fleet.sim) {
        fleet.sim.end_source_transaction();
    } else {
        prepare(fleet).await?;
    }
    match apply(&fleet.sim, &Command::Skip).await {
        // The job's next start reports that too.
        Err(error) if error.contains(LOST_SNAPSHOT) && fleet.sim.state().lost_writes_at.is_some() => Ok(()),
        result => result,
    }
}

/// Runs `reset` or `seek --to start`, and keeps the output.
async fn start_over(fleet: &mut Fleet, command: &Command) -> Checked {
    // Only a job that parks stays paused whichever copies are alive.
    if !(*command == Command::Reset && fleet.sim.has(Choice::Parks) && runs_beside_copies(&fleet.sim)) {
        prepare(fleet).await?;
    }
    apply(&fleet.sim, command).await?;
    start_pass(&fleet.sim, None)
}

async fn reset(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    if race::is_running(sim) || !sim.has(Choice::Standbys) || !runs_beside_copies(sim) {
        return start_over(fleet, &Command::Reset).await;
    }
    let was_calm = unpaused::calm_down(sim).await;
    unpaused::reset(fleet).await?;
    sim.state().is_calm = was_calm;
    Ok(())
}

async fn seek(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    if sim.has(Choice::Channel) || sim.one_in(4) {
        let command = Command::Seek(SeekTarget::Start);
        if sim.one_in(2) {
            stop_job(fleet).await?;
            return reload(fleet, &command).await;
        }
        // The seek drops unpublished commits, so an operator who keeps the output publishes them first.
        prepare(fleet).await?;
        apply(sim, &Command::Accept).await?;
        return start_over(fleet, &command).await;
    }
    if !race::is_running(sim) && runs_beside_copies(sim) {
        let was_calm = unpaused::calm_down(sim).await;
        unpaused::seek(sim).await?;
        sim.state().is_calm = was_calm;
        return Ok(());
    }
    prepare(fleet).await?;
    if sim.is_stream() && sim.state().lost_writes_at.is_none() {
        // The model does not learn of this command, which must leave a job's position alone.
        apply(sim, &Command::Seek(SeekTarget::Initial)).await?;
    }
    let end = sim.input.borrow().count;
    let target = end.saturating_sub(sim.world.random_below(sim.pick(&[1, 15, 50])));
    let target = target - target % TRANSACTION_INPUTS;
    let command = Command::Seek(SeekTarget::At(format!("cursor:{target}")));
    let options = CommandOptions::default().forward(target == end);
    match execute(sim, &command, options).await? {
        Ok(report) if report.is_applied => {}
        // The job is already there, but its last commits may be unpublished.
        Ok(_) => apply(sim, &Command::Accept).await?,
        Err(error) => {
            let may_repeat = target < end && sim.state().model.is_stateful();
            if may_repeat && error.to_string().contains("use `seek --to start`") {
                return Ok(());
            }
            return Err(format!("{command:?} fails: {error}"));
        }
    }
    start_pass(sim, Some(target))
}

pub(super) fn start_pass(sim: &Sim, target: Option<u64>) -> Checked {
    let state = &mut *sim.state();
    state.note_move(sim.world.now_ms());
    state.model.start_pass(&state.database, target)?;
    state.acknowledged = 0;
    // A restore undoes a move that no output has followed, and the operator would have to repeat it.
    state.database.replicate_through_next_row();
    if sim.one_in(2) {
        // The reason for the move was that the bad records have been corrected.
        state.model.defects.ids.start = state.model.defects.ids.start.max(sim.input.borrow().count);
    }
    Ok(())
}

fn export(letters: &[DeadLetter]) -> File {
    let mut file = tempfile::tempfile().expect("a file");
    for mut letter in letters.iter().cloned() {
        let corrected = Record { origin: Origin::Redrive, ..Record::input(letter_subject(&letter.content).0) };
        letter.content = serde_json::to_string(&corrected).expect("JSON");
        writeln!(file, "{}", serde_json::to_string(&letter).expect("JSON")).expect("disk space");
    }
    file
}

async fn redrive(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    if !runs_beside_copies(sim) {
        prepare(fleet).await?;
    }
    let letters = sim.state().database.letters.clone();
    let rows_before = sim.state().database.rows.len();
    let file = export(&letters);
    // The job stores this path, so it must be the same in each run of a seed.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let options = CommandOptions::default().overwrite(!sim.has(Choice::Appends));
    let result = execute(sim, &Command::Redrive(path.into()), options).await?;
    let state = sim.state();
    match result.map_err(|error| error.to_string()) {
        Ok(_) if state.model.is_stateful() => Err("redrive has bypassed the state".to_owned()),
        Ok(_) => state.model.check_redrive(&state.database, letters.len(), rows_before),
        Err(error) if state.model.is_stateful() && error.contains("a stateful transform") => Ok(()),
        Err(error) if sim.has(Choice::Channel) && error.contains("cannot read its dead letters back") => Ok(()),
        Err(error) => Err(format!("redrive fails: {error}")),
    }
}

/// `status` runs beside the job. It must not show a position that the source has already seen passed.
async fn status(sim: &Sim) -> Checked {
    let acknowledged = sim.state().acknowledged;
    let job = read_status(sim).await?;
    if sim.state().lost_writes_at.is_some() {
        return Ok(());
    }
    let position = job.position.as_deref().and_then(first_number).unwrap_or(0);
    let has_problem = job.problem.as_ref().is_some_and(|problem| !problem.contains(FAILING_STEP));
    if position < acknowledged || has_problem {
        return Err(format!("status is wrong about a healthy job at {acknowledged}: {job}"));
    }
    Ok(())
}

/// Resolves the stops and restarts the copies. Returns whether that needed a command.
pub(super) async fn supervise(fleet: &mut Fleet) -> Checked<bool> {
    let advised = fleet.reap().await?;
    let needs_command = advised.is_some();
    if let Some(advice) = advised {
        follow(fleet, advice).await?;
    }
    pauses::end(fleet).await?;
    fleet.start_missing_copies();
    Ok(needs_command)
}

/// Returns `false` if no row is written for ten seconds.
pub(super) async fn run_until_output(fleet: &mut Fleet) -> Checked<bool> {
    let rows = fleet.sim.state().database.rows.len();
    fleet.sim.produce(TRANSACTION_INPUTS);
    for _ in 0..10_000 / POLL_MS {
        sleep_ms(POLL_MS).await;
        supervise(fleet).await?;
        if fleet.sim.state().database.rows.len() > rows {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Runs the command of an event, with all the steps that the runbook has for it.
pub(super) async fn perform(fleet: &mut Fleet, event: Choice) -> Checked {
    match event {
        Choice::Status => status(&fleet.sim).await,
        Choice::Pause => pauses::hold(fleet).await,
        Choice::Seek => seek(fleet).await,
        Choice::Skip => skip(fleet).await,
        Choice::Redrive => redrive(fleet).await,
        Choice::Reset => reset(fleet).await,
        other => panic!("{other:?} is not a command"),
    }?;
    pauses::end(fleet).await
}

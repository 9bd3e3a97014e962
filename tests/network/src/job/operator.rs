//! An operator who follows the runbook: stop or pause the job, run the command, and repeat it if it is interrupted.

use std::{future::pending, io::Write as _, os::fd::AsRawFd as _, time::Duration};

use ratified_runtime::job::{ClientStatus, Command, CommandOptions, CommandReport, RunError, SeekTarget};
use tokio::time::timeout;

use super::{
    choices::Choice,
    fleet::Fleet,
    input::{Origin, Record, TRANSACTION_INPUTS, first_number, letter_subject},
    link::Link,
    program::{self, STATE_VERSION},
    simulation::{Checked, Sim, sleep_ms},
    stops::{Advice, LOST_SNAPSHOT, advice_in},
};

/// After this many attempts, a command runs without faults and must succeed.
const DISTURBED_ATTEMPTS: u32 = 2;
const COMMAND_LIMIT: Duration = Duration::from_secs(120);
/// `status` shows this problem until the next commit.
const FAILING_STEP: &str = "keeps failing temporarily";
const RETURN: Command = Command::Seek(SeekTarget::Destination);

/// `None` if the command was killed.
async fn attempt(
    sim: &Sim,
    command: &Command,
    options: CommandOptions,
) -> Checked<Option<Result<CommandReport, RunError>>> {
    let link = Link::new(sim, "command");
    link.life().is_skipping = *command == Command::Skip;
    let execution = program::build(&link, STATE_VERSION).execute(command.clone(), options);
    let kill = async { if sim.strikes(Choice::Kill, 3) { sim.after_requests(120).await } else { pending().await } };
    let result = tokio::select! {
        biased;
        () = kill => None,
        result = timeout(COMMAND_LIMIT, execution) => Some(result.map_err(|_| format!("{command:?} hangs"))?),
    };
    link.life().is_dead = true;
    let text = match &result {
        None => format!("{} {command:?} is killed", link.name),
        Some(Ok(report)) => format!("{} {command:?}: {}", link.name, report.to_string().trim_end()),
        Some(Err(error)) => format!("{} {command:?} fails: {error}", link.name),
    };
    sim.log(text);
    Ok(result)
}

/// Returns the result of the first attempt that succeeds, or of one that nothing disturbs.
async fn execute(
    fleet: &mut Fleet,
    command: &Command,
    options: CommandOptions,
) -> Checked<Result<CommandReport, RunError>> {
    let sim = &fleet.sim.clone();
    for _ in 0..DISTURBED_ATTEMPTS {
        if let Some(Ok(report)) = attempt(sim, command, options.clone()).await?
            && report.undelivered == 0
        {
            return Ok(Ok(report));
        }
    }
    fleet.stop_all().await?;
    let was_calm = sim.calm_down().await;
    let result = attempt(sim, command, options).await?.expect("no kill");
    sim.state().is_calm = was_calm;
    Ok(result)
}

async fn apply(fleet: &mut Fleet, command: &Command) -> Checked {
    let result = execute(fleet, command, CommandOptions::default()).await?;
    result.map(drop).map_err(|error| format!("{command:?} fails: {error}"))
}

async fn stop_job(fleet: &mut Fleet) -> Checked {
    if fleet.sim.strikes(Choice::Kill, 3) {
        fleet.sim.log("all copies are killed");
        fleet.copies.clear();
    }
    if (fleet.sim.has(Choice::Pause) || fleet.sim.has(Choice::Parks)) && !fleet.sim.one_in(4) {
        apply(fleet, &Command::Pause).await?;
        // A copy that has failed meanwhile must be checked before a command removes the cause.
        fleet.reap().await?;
    } else {
        fleet.stop_all().await?;
    }
    fleet.sim.state().is_sink_broken = false;
    // `skip` reads up to a boundary, and no transaction of a source lasts forever.
    fleet.sim.input.send_modify(|input| input.count = input.count.next_multiple_of(TRANSACTION_INPUTS));
    Ok(())
}

/// Nothing may be written during a pause, whichever copies restart or wake.
pub(super) async fn pause(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    apply(fleet, &Command::Pause).await?;
    let written = || {
        let database = &sim.state().database;
        (database.rows.len(), database.letters.len())
    };
    let before = written();
    fleet.copies.truncate(sim.world.roll(4) as usize);
    fleet.start_missing_copies();
    sim.input.send_modify(|input| input.count += TRANSACTION_INPUTS);
    sleep_ms(sim.pick(&[500, 10_000])).await;
    // Under faults, `status` may report that it cannot read the pause.
    let was_calm = sim.calm_down().await;
    let status = read_status(fleet).await?;
    sim.state().is_calm = was_calm;
    if written() != before || status.pause.is_none() {
        return Err("the job is not paused after `pause`".to_owned());
    }
    resume(fleet).await
}

pub(super) async fn resume(fleet: &mut Fleet) -> Checked {
    apply(fleet, &Command::Resume).await
}

/// Whether the next command goes without a stop or a pause.
fn runs_beside_copies(sim: &Sim) -> bool {
    let is_intact = sim.state().lost_writes_at.is_none() && !sim.state().is_sink_broken;
    is_intact && (sim.has(Choice::Pause) || sim.has(Choice::Parks)) && sim.one_in(2)
}

/// Stops the job, and repairs a failover's loss, which another command would accept.
async fn prepare(fleet: &mut Fleet) -> Checked {
    stop_job(fleet).await?;
    if !fleet.sim.state().may_have_diverged {
        return Ok(());
    }
    let problem = match execute(fleet, &RETURN, CommandOptions::default()).await? {
        Ok(_) => read_status(fleet).await?.problem.filter(|problem| !problem.contains(FAILING_STEP)),
        Err(error) => Some(error.to_string()),
    };
    // A copy that met the loss just before a pause may have exited only during the command.
    fleet.reap().await?;
    if let Some(problem) = problem {
        let Some(Advice::Reload(command)) = advice_in(&problem) else {
            return Err(format!("{RETURN:?} does not resolve the stop: {problem}"));
        };
        return reload(fleet, &command).await;
    }
    fleet.sim.state().may_have_diverged = false;
    Ok(())
}

/// Empties the destination, and makes the job start over.
async fn reload(fleet: &mut Fleet, command: &Command) -> Checked {
    let sim = &fleet.sim.clone();
    // `reset` finishes the pending commits, whereas `seek --to start` must drop them.
    if *command == Command::Reset {
        apply(fleet, command).await?;
    }
    // Emptying a table waits for the transactions that are still open.
    sleep_ms(sim.max_commit_delay_ms()).await;
    sim.log("the destination is emptied");
    sim.state().empty_destination();
    if *command != Command::Reset {
        apply(fleet, command).await?;
    }
    sim.state().acknowledged = 0;
    sim.state().may_have_diverged = false;
    Ok(())
}

pub(super) async fn follow(fleet: &mut Fleet, advice: Advice) -> Checked {
    match advice {
        Advice::Skip => skip(fleet).await,
        Advice::Accept => {
            stop_job(fleet).await?;
            apply(fleet, &Command::Accept).await
        }
        Advice::Return => prepare(fleet).await,
        Advice::Reload(command) => {
            stop_job(fleet).await?;
            reload(fleet, &command).await
        }
    }
}

pub(super) async fn skip(fleet: &mut Fleet) -> Checked {
    if runs_beside_copies(&fleet.sim) {
        fleet.sim.input.send_modify(|input| input.count = input.count.next_multiple_of(TRANSACTION_INPUTS));
    } else {
        prepare(fleet).await?;
    }
    match apply(fleet, &Command::Skip).await {
        // The job's next start reports that too.
        Err(error) if error.contains(LOST_SNAPSHOT) && fleet.sim.state().lost_writes_at.is_some() => Ok(()),
        result => result,
    }
}

/// Runs `reset` or `seek --to start`, and keeps the output.
pub(super) async fn start_over(fleet: &mut Fleet, command: &Command) -> Checked {
    // Only a job that parks stays paused whichever copies are alive.
    if !(*command == Command::Reset && fleet.sim.has(Choice::Parks) && runs_beside_copies(&fleet.sim)) {
        prepare(fleet).await?;
    }
    apply(fleet, command).await?;
    start_pass(&fleet.sim, None)
}

pub(super) async fn seek(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    if sim.has(Choice::Channel) || sim.one_in(4) {
        let command = Command::Seek(SeekTarget::Start);
        if sim.one_in(2) {
            return follow(fleet, Advice::Reload(command)).await;
        }
        // The seek drops unpublished commits, so an operator who keeps the output publishes them first.
        prepare(fleet).await?;
        apply(fleet, &Command::Accept).await?;
        return start_over(fleet, &command).await;
    }
    prepare(fleet).await?;
    let end = sim.input.borrow().count;
    let target = end.saturating_sub(sim.world.roll(sim.pick(&[1, 15, 50])));
    let target = target - target % TRANSACTION_INPUTS;
    let command = Command::Seek(SeekTarget::At(format!("cursor:{target}")));
    let options = CommandOptions::default().forward(target == end);
    match execute(fleet, &command, options).await? {
        Ok(report) if report.is_applied => {}
        // The job is already there, but its last commits may be unpublished.
        Ok(_) => apply(fleet, &Command::Accept).await?,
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

fn start_pass(sim: &Sim, target: Option<u64>) -> Checked {
    let state = &mut *sim.state();
    state.model.start_pass(&state.database, target)?;
    state.acknowledged = 0;
    // A restore undoes a move that no output has followed, and the operator would have to repeat it.
    state.database.replicate_through_next_row();
    if sim.one_in(2) {
        // The reason for the move was that the bad records have been corrected.
        state.model.defects.first_id = sim.input.borrow().count;
    }
    Ok(())
}

pub(super) async fn redrive(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    // The command takes the job from an owner that has a standby.
    if !sim.has(Choice::Standbys) || sim.state().lost_writes_at.is_some() || sim.state().is_sink_broken {
        prepare(fleet).await?;
    }
    let letters = sim.state().database.letters.clone();
    let rows_before = sim.state().database.rows.len();
    let mut file = tempfile::tempfile().expect("a file");
    // The job stores this path, so it must be the same in each run of a seed.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    for mut letter in letters.clone() {
        let corrected = Record { origin: Origin::Redrive, ..Record::input(letter_subject(&letter.content).0) };
        letter.content = serde_json::to_string(&corrected).expect("JSON");
        writeln!(file, "{}", serde_json::to_string(&letter).expect("JSON")).expect("disk space");
    }
    let options = CommandOptions::default().overwrite(sim.has(Choice::Overwrites));
    let result = execute(fleet, &Command::Redrive(path.into()), options).await?;
    let state = sim.state();
    match result.map_err(|error| error.to_string()) {
        Ok(_) if state.model.is_stateful() => Err("redrive has bypassed the state".to_owned()),
        Ok(_) => state.model.check_redrive(&state.database, letters.len(), rows_before),
        Err(error) if state.model.is_stateful() && error.contains("a stateful transform") => Ok(()),
        Err(error) if sim.has(Choice::Channel) && error.contains("cannot read its dead letters back") => Ok(()),
        Err(error) => Err(format!("redrive fails: {error}")),
    }
}

async fn read_status(fleet: &mut Fleet) -> Checked<ClientStatus> {
    let report = execute(fleet, &Command::Status, CommandOptions::default()).await?;
    let mut status = report.map_err(|error| format!("status fails: {error}"))?.clients.remove(0);
    // `Fleet::reap` checks the stops.
    status.problem.take_if(|problem| status.last_stop.as_ref().is_some_and(|stop| stop.cause == *problem));
    Ok(status)
}

/// `status` runs beside the job. It must not show a position that the source has already seen passed.
pub(super) async fn status(fleet: &mut Fleet) -> Checked {
    let sim = &fleet.sim.clone();
    let acknowledged = sim.state().acknowledged;
    let job = read_status(fleet).await?;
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

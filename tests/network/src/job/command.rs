//! Runs a command in a process of its own, and repeats it if it is interrupted. It never stops a copy to make a command
//! succeed.

use std::{
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use ratified_runtime::job::{ClientStatus, Command, CommandOptions, CommandReport, RunError, SeekTarget};
use tokio::{sync::Notify, time::sleep};

use super::{
    choices::Choice,
    executor,
    input::TRANSACTION_INPUTS,
    link::Link,
    pauses,
    program::{self, STATE_VERSION},
    race,
    simulation::{Checked, SETTLE_MS, Sim, sleep_ms},
};

/// After this many attempts, the faults end.
const DISTURBED_ATTEMPTS: u32 = 2;
const COMMAND_LIMIT: Duration = Duration::from_secs(240);
pub(super) const OUTDATED_PREVIEW: &str = "has moved since the preview";
const RUNNING: &str = "stop it first";

pub(super) type Response = Result<CommandReport, RunError>;

/// The terminal in which a command asks for confirmation. Dropping it answers "no".
pub(super) struct Prompt {
    link: Link,
    /// The changes of the last preview.
    preview: Arc<Mutex<String>>,
    asked: Arc<Notify>,
}

impl Prompt {
    pub(super) fn new(link: &Link) -> Self {
        Self { link: link.clone(), preview: Arc::default(), asked: Arc::default() }
    }

    pub(super) fn attach(&self, options: CommandOptions) -> CommandOptions {
        let link = self.link.clone();
        let asked = self.asked.clone();
        let preview = self.preview.clone();
        options.confirm(move |report| {
            if link.life().is_dead {
                return false;
            }
            *preview.lock().expect("no panic") = report.changes.join("; ");
            asked.notify_one();
            executor::ask()
        })
    }

    pub(super) async fn opened(&self) {
        self.asked.notified().await;
        self.link.sim.log(format!("{} asks for confirmation", self.link.name));
        self.link.sim.state().covered.insert(Choice::SlowPrompt);
    }

    pub(super) fn preview(&self) -> String {
        self.preview.lock().expect("no panic").clone()
    }

    pub(super) fn answer(&self, is_yes: bool) {
        self.link.sim.log(format!("{} gets the answer {}", self.link.name, if is_yes { "yes" } else { "no" }));
        executor::answer(is_yes);
    }

    /// Confirms each preview after a delay, during which more input arrives. It never returns.
    pub(super) async fn confirm_slowly(&self) {
        let sim = &self.link.sim;
        loop {
            self.opened().await;
            sim.produce(sim.pick(&[0, 3]) * TRANSACTION_INPUTS);
            sleep_ms(sim.pick(&[200, 200, 1000, 7000])).await;
            self.answer(true);
        }
    }
}

impl Drop for Prompt {
    fn drop(&mut self) {
        executor::answer(false);
    }
}

/// `skip` commits the input that it searches, so it gets more time if it writes rows.
async fn overdue(link: &Link) {
    sleep(COMMAND_LIMIT).await;
    if link.life().is_skipping && link.sim.state().writer == link.name {
        sleep(2 * COMMAND_LIMIT).await;
    }
}

/// Runs the command until `kill` is ready. Returns `None` if that comes first.
pub(super) async fn run(
    link: &Link,
    command: &Command,
    options: CommandOptions,
    kill: impl Future<Output = ()>,
) -> Checked<Option<Response>> {
    let sim = &link.sim;
    link.life().is_skipping = *command == Command::Skip;
    link.life().is_resetting = *command == Command::Reset;
    if *command == Command::Seek(SeekTarget::Start) && !link.life().is_preview {
        sim.state().has_dropped_commits = true;
    }
    let execution = link.clone().run(program::build(link, STATE_VERSION).execute(command.clone(), options));
    let result = tokio::select! {
        biased;
        () = kill => None,
        () = link.crashed() => None,
        result = execution => Some(result),
        () = overdue(link) => return Err(format!("{command:?} hangs")),
    };
    link.life().is_dead = true;
    if matches!(command, Command::Seek(_) | Command::Accept | Command::Reset) && !link.life().is_preview {
        sim.state().database.moves += 1;
    }
    sim.log(match &result {
        None => format!("{} {command:?} is killed", link.name),
        Some(Ok(report)) => format!("{} {command:?}: {}", link.name, report.to_string().trim_end()),
        Some(Err(error)) => format!("{} {command:?} fails: {error}", link.name),
    });
    if result.is_none() {
        sim.disturb(0);
    }
    Ok(result)
}

async fn attempt(sim: &Sim, command: &Command, mut options: CommandOptions) -> Checked<Option<Response>> {
    let link = Link::new(sim, "command");
    let prompt = Prompt::new(&link);
    if sim.has(Choice::SlowPrompt) && !sim.state().is_calm && sim.one_in(6) {
        options = prompt.attach(options);
    }
    pauses::note_command(&link, command);
    let kill = async {
        tokio::select! {
            biased;
            () = async {
                if sim.strikes(Choice::Kill, 3) { sim.after_requests(120).await } else { pending().await }
            } => {}
            () = prompt.confirm_slowly() => {}
        }
    };
    let result = run(&link, command, options, kill).await?;
    if race::is_running(sim) && sim.one_in(3) {
        race::end(sim);
    }
    Ok(result)
}

/// Changes when the job commits.
fn progress(sim: &Sim) -> (usize, usize, u64) {
    let state = sim.state();
    (state.database.rows.len(), state.database.letters.len(), state.acknowledged)
}

/// Of two copies that start together without `standby`, the loser can remove the winner's heartbeat until its next
/// beat.
fn may_lack_heartbeat(sim: &Sim, at_ms: u64) -> bool {
    sim.has(Choice::RollingDeploy) && sim.state().deployed_at.is_some_and(|deploy| at_ms <= deploy + SETTLE_MS)
}

/// Returns the result of the first attempt that succeeds, or that fails although nothing has disturbed it.
pub(super) async fn execute(sim: &Sim, command: &Command, options: CommandOptions) -> Checked<Response> {
    for _ in 0..DISTURBED_ATTEMPTS {
        let started = sim.world.now_ms();
        let earlier_progress = progress(sim);
        match attempt(sim, command, options.clone()).await? {
            Some(Ok(report)) if report.undelivered == 0 => return Ok(Ok(report)),
            // A copy has committed during the question, and the error advises to run the command again.
            Some(Err(error)) if error.to_string().contains(OUTDATED_PREVIEW) && progress(sim) != earlier_progress => {}
            Some(Err(error)) if error.to_string().contains(RUNNING) && may_lack_heartbeat(sim, started) => {
                sleep_ms(SETTLE_MS).await;
            }
            Some(response) if started > sim.state().disturbed_until + SETTLE_MS => return Ok(response),
            _ => {}
        }
    }
    race::end(sim);
    let was_calm = sim.calm_down().await;
    sim.settle().await;
    let response = attempt(sim, command, options).await?.expect("no kill");
    sim.state().is_calm = was_calm;
    Ok(response)
}

pub(super) async fn apply(sim: &Sim, command: &Command) -> Checked {
    let response = execute(sim, command, CommandOptions::default()).await?;
    response.map(drop).map_err(|error| format!("{command:?} fails: {error}"))
}

pub(super) async fn read_status(sim: &Sim) -> Checked<ClientStatus> {
    let response = execute(sim, &Command::Status, CommandOptions::default()).await?;
    let mut status = response.map_err(|error| format!("status fails: {error}"))?.clients.remove(0);
    // `Fleet::reap` checks the stops.
    status.problem.take_if(|problem| status.last_stop.as_ref().is_some_and(|stop| stop.cause == *problem));
    Ok(status)
}

//! Changes around a job: a second copy, a restored or recreated destination, and expired input.
//!
//! A job, a program's own loop or an engine may stop, but then the first remedy that its error prints must lead to the
//! right rows.

use std::{fs, path::Path, process::Command};

use ratified_crash::{
    ANY_POINT, Ended, JobProcess, LISTED, from_environment,
    job::{Api, JobSpec, OUT},
};

use crate::{
    case::{Case, Checked, Destination, Harness},
    commands::Task,
    schedules::passes,
};

const COMMANDS: [&str; 5] = ["seek", "skip", "redrive", "accept", "reset"];
const FROM_DESTINATION: &str = "open_from_destination";
const NEW_NAME: &str = "under a new";
const RESTART: &str = "; restart the job";

/// A point, and which pass of it.
pub(crate) type Step = (String, u32);

/// The steps at which a change happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Steps {
    /// Before the decision, and inside or directly after the connector's commit.
    Main,
    /// The first pass of each point, and every listing of the claim records.
    Every,
}

impl Steps {
    /// `Main`, except in a campaign.
    pub(crate) fn affordable() -> Self {
        if from_environment("TEST_STRIDE", 0) == 1 { Self::Every } else { Self::Main }
    }
}

/// Whether this run can afford the slow cases that mostly repeat others.
pub(crate) fn is_campaign() -> bool {
    Steps::affordable() == Steps::Every
}

pub(crate) fn steps_of(trace: &[String]) -> Vec<Step> {
    trace.iter().enumerate().map(|(at, point)| (point.clone(), passes(&trace[..=at], point))).collect()
}

/// Further passes of a point only repeat a kind of write, but each listing serves another check.
pub(crate) fn is_new((point, nth): &Step) -> bool {
    *nth == 1 || point.ends_with(LISTED)
}

/// Makes `to` a copy of `from`, which may be missing.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    remove_dir(to);
    if from.exists() {
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
    }
}

pub(crate) fn remove_dir(dir: &Path) {
    if dir.exists() {
        fs::remove_dir_all(dir).unwrap();
    }
}

/// The log from its last line with this prefix. A later warning may have the prefix inside its line.
fn last_error<'a>(log: &'a str, prefix: &str) -> &'a str {
    let start = log.rmatch_indices(prefix).map(|(at, _)| at).find(|at| *at == 0 || log[..*at].ends_with('\n'));
    start.map_or("", |at| &log[at + prefix.len()..])
}

/// The first command in an error, and the text before it.
fn first_command(error: &str) -> Option<(&str, &str)> {
    let mut quoted = error.split('`').skip(1).step_by(2);
    let command = quoted.find(|text| COMMANDS.contains(&text.split(' ').next().unwrap()))?;
    Some((error.split_once(&format!("`{command}`"))?.0, command))
}

impl<D: Destination> Harness<D> {
    /// A job whose claim calls are points. A `Job::named` has a command line.
    pub(crate) fn operated(&mut self) -> Case<'_, D> {
        let mut case = self.case(self.changed_api);
        case.job.arguments = Some("run".to_owned());
        case.job.traces_claims = true;
        case
    }

    /// The same with a coordinator in its state directory.
    fn embedded(&mut self) -> Case<'_, D> {
        let mut case = self.operated();
        case.job = case.job.in_state_dir("first");
        case
    }

    /// All changes at the affordable steps. A campaign runs them under every API.
    pub(crate) fn survives_changes(&mut self) -> Checked {
        let steps = Steps::affordable();
        self.survives_changes_under(Api::Named, steps)?;
        if steps == Steps::Every {
            self.kill_commands(&Task::ALL)?;
            self.survives_changes_under(Api::Loop, Steps::Main)?;
            self.survives_changes_under(Api::Engine, Steps::Main)?;
        }
        Ok(())
    }

    pub(crate) fn survives_changes_under(&mut self, api: Api, steps: Steps) -> Checked {
        self.changed_api = api;
        self.race_first_starts(steps)?;
        self.survives_second_copies(steps)?;
        self.survives_losses(steps)
    }

    pub(crate) fn survives_second_copies(&mut self, steps: Steps) -> Checked {
        self.embedded().start_mistaken_copies(steps)?.start_current_copies(steps)?.lose_state()?.verify()
    }

    pub(crate) fn survives_losses(&mut self, steps: Steps) -> Checked {
        let mut case = self.operated();
        if case.harness.destination.can_restore() {
            case.restore_while_stopped()?.restore_while_running(steps)?.verify()?;
        }
        case.recreate()?.verify()?;
        // The other APIs do not read the input.
        if case.job.api == Api::Named { case.expire_input()?.verify() } else { Ok(()) }
    }

    /// Two copies start with new state directories, the second one during the first one's first commit.
    pub(crate) fn race_first_starts(&mut self, steps: Steps) -> Checked {
        for (point, nth) in self.embedded().steps(steps)? {
            let mut case = self.embedded();
            case.extend(2);
            let first = case.hold(&point, nth, "a second first start")?;
            case.race(first, case.job.in_state_dir("second"))?;
            case.verify()?;
        }
        Ok(())
    }
}

impl<D: Destination> Case<'_, D> {
    /// The steps of a process that commits one transaction.
    pub(crate) fn steps(&mut self, steps: Steps) -> Checked<Vec<Step>> {
        if steps == Steps::Every {
            return Ok(steps_of(&self.commit(1)?).into_iter().filter(is_new).collect());
        }
        if self.is_direct() {
            return Ok(["prepared", "local"].map(|point| (point.to_owned(), 1)).into());
        }
        let inside = self.harness.destination.steps().last().unwrap_or(&"out.commit");
        Ok(["pre-committed", inside].map(|point| (point.to_owned(), 1)).into())
    }

    /// Runs the job through this many new transactions.
    pub(crate) fn commit(&mut self, txns: u64) -> Checked<Vec<String>> {
        self.extend(txns);
        self.finish()
    }

    pub(crate) fn hold(&mut self, point: &str, nth: u32, change: &str) -> Checked<JobProcess> {
        self.history.push(format!("{change} at {point} #{nth}"));
        let mut process = self.job.held_at(point, nth).start();
        let held = process.until_held();
        self.require(held.is_ok(), || format!("the job only passed {:?}\n{}", process.trace, process.stderr()))?;
        Ok(process)
    }

    /// Like `hold`, but `None` if an engine finished without that pass. Its recovery makes more or fewer calls,
    /// depending on the transactions in its last checkpoint.
    fn hold_if_passed(&mut self, point: &str, nth: u32, change: &str) -> Checked<Option<JobProcess>> {
        if self.job.api != Api::Engine || nth == 1 {
            return self.hold(point, nth, change).map(Some);
        }
        self.history.push(format!("{change} at {point} #{nth}"));
        let mut process = self.job.held_at(point, nth).start();
        let Err(ended) = process.until_held() else { return Ok(Some(process)) };
        self.require(ended == Ended::Finished, || format!("the job failed\n{}", process.stderr()))?;
        Ok(None)
    }

    /// Copies with a new and with an outdated state directory stop and name the job, which runs to its end.
    pub(crate) fn start_mistaken_copies(&mut self, steps: Steps) -> Checked<&mut Self> {
        let new = self.job.in_state_dir("new");
        let outdated = self.job.in_state_dir("outdated");
        self.commit(1)?;
        copy_dir(self.job.state(), outdated.state());
        self.commit(1)?;
        let main = self.steps(Steps::Main)?;
        let point = |round: usize| match steps {
            Steps::Main => main.get(round).map(|(point, _)| point.as_str()),
            Steps::Every => Some(ANY_POINT),
        };
        self.extend(if steps == Steps::Main { 2 } else { 1 });
        let mut first = self.hold(point(0).unwrap(), 1, "mistaken copies")?;
        let mut round = 0;
        let ended = loop {
            if steps == Steps::Main || steps_of(&first.trace).last().is_some_and(is_new) {
                self.history.push(format!("mistaken copies at {:?}", first.trace.last()));
                // Every other start finds the state that its failed predecessor left.
                if self.history.len().is_multiple_of(2) {
                    remove_dir(new.state());
                }
                [&new, &outdated].into_iter().try_for_each(|copy| self.require_rejection(copy))?;
            }
            round += 1;
            if let Some(next) = point(round) {
                first.hold_at(next);
            }
            first.resume();
            if let Err(ended) = first.until_held() {
                break ended;
            }
        };
        self.require(ended == Ended::Finished, || format!("a mistaken start stopped the job\n{}", first.stderr()))?;
        self.check_rows(OUT)?;
        Ok(self)
    }

    fn require_rejection(&self, copy: &JobSpec) -> Checked {
        let mut process = JobSpec { records: self.job.records, ..copy.clone() }.start();
        // While the job has no claim, the error names the process that made its last commit.
        let is_rejected = process.wait() != Ended::Finished && process.stderr().contains("written by");
        self.require(is_rejected, || format!("the copy did not stop and name the job\n{}", process.stderr()))
    }

    /// A copy of the running job's state directory starts. It may take over.
    pub(crate) fn start_current_copies(&mut self, steps: Steps) -> Checked<&mut Self> {
        self.commit(1)?;
        for (number, (point, nth)) in self.steps(steps)?.into_iter().enumerate() {
            self.extend(2);
            let first = self.hold(&point, nth, "a current copy")?.suspended();
            let second = self.job.in_state_dir(&format!("copy{number}"));
            copy_dir(self.job.state(), second.state());
            self.race(first, second)?;
        }
        Ok(self)
    }

    /// Runs `second` while the first copy is held, and then lets that one continue. The survivor becomes the case's
    /// job.
    fn race(&mut self, mut first: JobProcess, second: JobSpec) -> Checked {
        let mut rival = second.start();
        let has_won = rival.wait() == Ended::Finished;
        first.resume();
        let has_finished = first.wait() == Ended::Finished;
        let logs = || format!("first copy:\n{}\nsecond copy:\n{}", first.stderr(), rival.stderr());
        self.require(has_won || has_finished, || format!("both copies stopped\n{}", logs()))?;
        for (loser, winner) in
            [(!has_finished).then_some((&first, &rival)), (!has_won).then_some((&rival, &first))].into_iter().flatten()
        {
            let is_named = loser.stderr().contains(&winner.id().to_string());
            self.require(is_named, || format!("the loser does not name process {}\n{}", winner.id(), logs()))?;
        }
        if has_won {
            self.job = second;
        }
        self.check_rows_if_cheap()
    }

    /// The state directory is lost while a commit is half published.
    pub(crate) fn lose_state(&mut self) -> Checked<&mut Self> {
        let (point, _) = self.steps(Steps::Main)?.pop().unwrap();
        self.extend(2);
        self.hold(&point, 1, "a lost state directory")?.kill();
        remove_dir(self.job.state());
        self.resolve_stop("seek --to destination")
    }

    fn restore_while_stopped(&mut self) -> Checked<&mut Self> {
        self.fall_behind()?;
        self.resolve_stop("seek --to destination")
    }

    /// Restores the destination to the time before the job's last commit.
    pub(crate) fn fall_behind(&mut self) -> Checked {
        self.history.push("a restored destination".to_owned());
        self.commit(1)?;
        self.harness.destination.back_up(&self.job);
        self.commit(1)?;
        self.harness.destination.restore(&self.job);
        self.extend(1);
        Ok(())
    }

    /// The destination fails over at each step to a replica that lacks a whole commit, or that stopped at the same
    /// step.
    fn restore_while_running(&mut self, steps: Steps) -> Checked<&mut Self> {
        let is_complete = steps == Steps::Every && self.harness.destination.backs_up_staged_data();
        let points = if steps == Steps::Every {
            self.steps(steps)?
        } else {
            vec![(if self.is_direct() { "prepared" } else { "decided" }.to_owned(), 1)]
        };
        for (point, nth) in points {
            if is_complete {
                self.extend(2);
                let Some(mut process) = self.hold_if_passed(&point, nth, "a backup")? else { continue };
                self.harness.destination.back_up(&self.job);
                process.resume();
                self.require(process.wait() == Ended::Finished, || format!("the job failed\n{}", process.stderr()))?;
            } else {
                self.harness.destination.back_up(&self.job);
                self.commit(1)?;
            }
            self.extend(2);
            let Some(mut process) = self.hold_if_passed(&point, nth, "a failover")? else { continue };
            self.harness.destination.restore(&self.job);
            process.resume();
            let needs_restart = self.harness.destination.keeps_old_view();
            let is_noticed =
                if needs_restart { process.wait() != Ended::Finished } else { !self.resolve(process)?.is_empty() };
            // Only a job that has finished its last commit may leave the loss to its next start.
            self.require(is_noticed || point == "out.delete.claim", || {
                "the job did not notice the failover".to_owned()
            })?;
            if needs_restart || !is_noticed {
                self.resolve_stop("seek --to destination")?;
            }
            self.check_rows_if_cheap()?;
        }
        Ok(self)
    }

    fn recreate(&mut self) -> Checked<&mut Self> {
        self.history.push("a recreated destination".to_owned());
        if self.job.records == 0 {
            self.commit(1)?;
        }
        self.harness.destination.recreate(&self.job);
        self.extend(1);
        self.resolve_stop("seek")
    }

    fn expire_input(&mut self) -> Checked<&mut Self> {
        self.let_input_expire();
        self.resolve_stop("accept")
    }

    /// Adds two transactions of input, of which the first expires.
    pub(crate) fn let_input_expire(&mut self) {
        self.history.push("expired input".to_owned());
        self.omitted = self.job.records..self.job.records + self.job.per_txn;
        self.job.oldest = self.omitted.end;
        self.extend(2);
    }

    /// Requires the job to stop with a command that begins like `expected`, and follows it.
    pub(crate) fn resolve_stop(&mut self, expected: &str) -> Checked<&mut Self> {
        let commands = self.resolve(self.job.start())?;
        let expected = match self.job.api {
            Api::Loop => FROM_DESTINATION,
            Api::Engine => NEW_NAME,
            _ => expected,
        };
        let is_expected = commands.first().is_some_and(|command| command.starts_with(expected));
        self.require(is_expected, || format!("the job did not stop for `{expected}`, but for {commands:?}"))?;
        Ok(self)
    }

    /// Follows the errors of a process and of its successors until the job finishes. Returns the commands.
    fn resolve(&mut self, mut process: JobProcess) -> Checked<Vec<String>> {
        if self.job.api != Api::Named {
            return self.change_program(process);
        }
        let mut commands = Vec::new();
        let mut is_command = false;
        let mut has_restarted = false;
        loop {
            if process.wait() == Ended::Finished {
                if !is_command {
                    return Ok(commands);
                }
                process = self.job.start();
                is_command = false;
                continue;
            }
            let log = process.stderr();
            let error = last_error(&log, "error: ");
            self.history.push(format!("stopped: {error}"));
            if self.harness.destination.repair(&self.job, error) || (error.contains(RESTART) && !has_restarted) {
                process = self.job.start();
                is_command = false;
                has_restarted = true;
                continue;
            }
            let Some((before, command)) = first_command(error).filter(|_| commands.len() < 2) else {
                return Err(self.failure(&format!("the job has no way out\n{log}")));
            };
            if ["empty the destination", "empty it"].iter().any(|words| before.to_lowercase().contains(words)) {
                self.harness.destination.recreate(&self.job);
            }
            commands.push(command.to_owned());
            process = self.job.command(command).start();
            is_command = true;
        }
    }

    /// Like `resolve`, for the APIs whose remedies are changes to the program.
    fn change_program(&mut self, mut process: JobProcess) -> Checked<Vec<String>> {
        let mut remedies: Vec<String> = Vec::new();
        while process.wait() != Ended::Finished {
            let log = process.stderr();
            let error = last_error(&log, "job: ");
            self.history.push(format!("stopped: {error}"));
            let offered = [FROM_DESTINATION, NEW_NAME].into_iter().skip(usize::from(self.job.api == Api::Engine));
            let mut untried = offered.filter(|remedy| remedies.iter().all(|tried| tried != remedy));
            let Some(remedy) = untried.find(|remedy| error.contains(remedy)) else {
                return Err(self.failure(&format!("the job has no way out\n{log}")));
            };
            if remedy == NEW_NAME {
                self.harness.destination.discard_staged(&self.job);
                self.harness.destination.recreate(&self.job);
                self.job.renames += 1;
            }
            remedies.push(remedy.to_owned());
            process = JobSpec { opens_from_destination: remedy == FROM_DESTINATION, ..self.job.clone() }.start();
        }
        Ok(remedies)
    }

    /// Errors accumulate in the output, so a slow reader checks only at the end.
    pub(crate) fn check_rows_if_cheap(&self) -> Checked {
        if self.harness.destination.hides_staging() { Ok(()) } else { self.check_rows(OUT) }
    }
}

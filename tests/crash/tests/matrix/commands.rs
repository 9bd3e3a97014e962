//! Each command is killed at each of its steps, and run again.

use std::fs;

use ratified::job::DeadLetter;
use ratified_crash::{Ended, LISTED, RECOVERY};

use crate::{
    case::{Case, Checked, Destination, Harness},
    changes::{is_new, steps_of},
};

/// A job that needs a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Task {
    SeekForward,
    ReturnToDestination,
    AcceptLostOutput,
    AcceptLostInput,
    Skip,
    Redrive,
    Reset,
}

impl Task {
    pub(crate) const ALL: [Self; 7] = [
        Self::SeekForward,
        Self::ReturnToDestination,
        Self::AcceptLostOutput,
        Self::AcceptLostInput,
        Self::Skip,
        Self::Redrive,
        Self::Reset,
    ];

    /// Whether the job stops until the command has taken effect.
    fn resolves_stop(self) -> bool {
        matches!(self, Self::ReturnToDestination | Self::AcceptLostOutput | Self::AcceptLostInput | Self::Skip)
    }

    fn needs_backup(self) -> bool {
        matches!(self, Self::ReturnToDestination | Self::AcceptLostOutput)
    }
}

impl<D: Destination> Harness<D> {
    /// Applies each command that needs no backup once.
    pub(crate) fn apply_commands(&mut self) -> Checked {
        for task in Task::ALL.into_iter().filter(|task| !task.needs_backup()) {
            let mut case = self.operated();
            let command = case.prepare(task)?;
            case.apply(&command)?;
            case.verify()?;
        }
        Ok(())
    }

    pub(crate) fn kill_commands(&mut self, tasks: &[Task]) -> Checked {
        let can_restore = self.destination.can_restore();
        // A restored destination also restores the state in it, and needs no command.
        let can_restore = can_restore && !self.has_no_disk;
        for task in tasks.iter().filter(|task| can_restore || !task.needs_backup()) {
            let mut survey = self.operated();
            let command = survey.prepare(*task)?;
            let mut steps = steps_of(&survey.apply(&command)?);
            survey.verify()?;
            steps.retain(is_new);
            // Only calls to the coordinator come between two listings.
            steps.dedup_by(|(next, _), (point, _)| next == point && point.ends_with(LISTED));
            let mut kills = 0;
            for (number, (point, nth)) in steps.iter().cloned().enumerate() {
                let mut case = self.operated();
                let command = case.prepare(*task)?;
                case.history.push(format!("`{command}` is killed at {point} #{nth}"));
                let mut process = case.job.command(&command).held_at(&point, nth).start();
                if let Err(ended) = process.until_held() {
                    // A backup may lack claim records that were not flushed, which changes the command's recovery.
                    let may_differ = task.needs_backup() && point.starts_with(RECOVERY);
                    case.require(ended == Ended::Finished && may_differ, || {
                        format!("the command only passed {:?}\n{}", process.trace, process.stderr())
                    })?;
                    case.verify()?;
                    continue;
                }
                process.kill();
                kills += 1;
                // A supervisor may start the job before the operator repeats the command.
                if task.resolves_stop() && number % 2 == 1 {
                    case.job.run();
                }
                case.apply(&command)?;
                case.verify()?;
            }
            assert!(kills > 2, "`{command}` was killed at only {kills} of {steps:?}");
        }
        Ok(())
    }
}

impl<D: Destination> Case<'_, D> {
    /// Brings the job into the state for a task, sets the rows to expect afterwards, and returns the command.
    fn prepare(&mut self, task: Task) -> Checked<String> {
        if task.needs_backup() {
            self.fall_behind()?;
        } else if task == Task::Reset {
            // The command first has to finish a commit.
            self.extend(1);
            self.kill_at("decided", 1)?;
        } else {
            self.commit(1)?;
        }
        let position = self.job.records;
        let per_txn = self.job.per_txn;
        Ok(match task {
            Task::SeekForward => {
                self.omitted = position..position + per_txn;
                self.extend(2);
                format!("seek --to {}", self.omitted.end)
            }
            Task::ReturnToDestination => "seek --to destination".to_owned(),
            Task::AcceptLostOutput => {
                self.omitted = per_txn..2 * per_txn;
                "accept".to_owned()
            }
            Task::AcceptLostInput => {
                self.let_input_expire();
                "accept".to_owned()
            }
            Task::Skip => {
                self.job.poison = Some(position + 5);
                self.extend(1);
                "skip".to_owned()
            }
            Task::Redrive => {
                self.redriven = vec![1000, 1001, 1002];
                let line = |n: &u64| serde_json::to_string(&DeadLetter::new(format!("input {n}"), n.to_string(), ""));
                let file = self.job.dir.join("edited.jsonl");
                fs::write(&file, self.redriven.iter().map(|n| line(n).unwrap() + "\n").collect::<String>()).unwrap();
                format!("redrive {}", file.display())
            }
            Task::Reset => {
                self.repeated = 0..position;
                "reset".to_owned()
            }
        })
    }

    /// Runs a command, and returns the points that it passed.
    fn apply(&mut self, command: &str) -> Checked<Vec<String>> {
        let mut process = self.job.command(command).start();
        self.require(process.wait() == Ended::Finished, || format!("`{command}` failed\n{}", process.stderr()))?;
        Ok(std::mem::take(&mut process.trace))
    }
}

//! Chooses the remedies for a stop from its cause, what the destination holds and what the source still has.
//!
//! The first remedy gives exact output, or the advice says that none does. Output is deleted only if it can be loaded
//! again. If no remedy is exact, the first is the one that deletes and repeats nothing.

use super::message::Line;
use crate::connector::{Replacement, Replay, Rows};

/// A difference between a job and its destination or its input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::job) enum Stop {
    /// The destination has output that the job's state lacks.
    UnknownOutput,
    LostOutput,
    ChangedInput(Replacement), // Another file has replaced the one that was read. The value says how they relate.
    /// The state directory has this job under another name.
    Renamed,
}

/// The destination's last commit, compared with the job's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::job) enum LastCommit {
    Earlier,
    Same,
    Later,
    /// It is later, but its table was recreated since.
    Unverified,
    /// The destination has no usable record of it.
    Unrecorded,
    #[default]
    Unchecked,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::job) struct Facts {
    pub(in crate::job) last_commit: LastCommit,
    /// The destination has lost commits together with the job's state. If a restart cannot resume, its error says why.
    pub(in crate::job) has_gone_back: bool,
    pub(in crate::job) rows: Rows, // A replay overwrites `Keyed` rows, and duplicates `Appended` ones.
    /// The sink cannot tell whether it has rows.
    pub(in crate::job) may_be_empty: bool,
    /// Where the job had read, if the program now names another file.
    pub(in crate::job) earlier_input: Option<String>,
    /// Whether the source still has the committed input after the destination's last commit.
    pub(in crate::job) since_commit: Replay,
    /// Whether the source still has all committed input.
    pub(in crate::job) since_start: Replay,
    /// The source cannot seek, so only `reset` makes it start over.
    pub(in crate::job) needs_reset: bool,
    pub(in crate::job) is_stateful: bool,
    /// The program says where to start, so the oldest input may not belong to the job.
    pub(in crate::job) has_stated_start: bool,
    /// The source can only return to its start. It is checked only if a remedy depends on it.
    pub(in crate::job) lacks_relocate: bool,
    /// Where the job writes, as its sink describes that.
    pub(in crate::job) destination: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Continues after the destination's last commit.
    Return,
    /// Reads the input from its start, and keeps the output.
    Restart,
    /// Like `Restart`, but empties the destination first.
    Reload,
    /// Reads the file that has replaced the earlier one.
    Next,
    /// Skips all present input.
    End,
    /// Continues from the job's position despite the difference.
    Accept,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::job) struct Advice {
    /// Why no remedy is known to be exact.
    pub(super) caveat: Option<String>,
    /// Each with its purpose or its condition.
    pub(super) remedies: Vec<(&'static str, Remedy)>,
    needs_reset: bool,
    has_stated_start: bool,
}

const CATCH_UP: (&str, Remedy) = ("To continue after the destination's last commit", Remedy::Return);
const WITHOUT_OUTPUT: (&str, Remedy) = ("To continue without the lost output", Remedy::Accept);
const MAY_RELOAD: (&str, Remedy) =
    ("Only if the source has all input and this job wrote all the rows there", Remedy::Reload);
const RELOAD: (&str, Remedy) = ("The source still has all input. If this job wrote all the rows there", Remedy::Reload);
const RESTART: (&str, Remedy) = ("To load all input again", Remedy::Restart);
const REFILL: (&str, Remedy) = ("If you emptied the destination to load the input again", Remedy::Restart);

type Choice = (Option<String>, Vec<(&'static str, Remedy)>);

pub(in crate::job) fn choose(stop: Stop, facts: &Facts) -> Advice {
    let (caveat, remedies) = match (stop, facts.last_commit) {
        (Stop::ChangedInput(replacement), _) => changed_input(replacement, facts),
        (Stop::Renamed, _) => (None, renamed(facts)),
        (Stop::UnknownOutput, LastCommit::Unrecorded) => unknown_end(facts),
        (Stop::UnknownOutput, LastCommit::Unverified) => unknown_loss(facts),
        (Stop::UnknownOutput, _) if facts.rows == Rows::None || facts.may_be_empty => (None, vec![CATCH_UP, REFILL]),
        (Stop::UnknownOutput, _) => (None, vec![CATCH_UP]),
        (Stop::LostOutput, LastCommit::Same) => (
            Some("a part of the last commit, such as its dead letters, is lost".to_owned()),
            vec![("To keep its published part and continue without the rest", Remedy::Accept)],
        ),
        (Stop::LostOutput, LastCommit::Earlier) => earlier_commit(facts),
        (Stop::LostOutput, _) => unknown_loss(facts),
    };
    Advice { caveat, remedies, needs_reset: facts.needs_reset, has_stated_start: facts.has_stated_start }
}

fn renamed(facts: &Facts) -> Vec<(&'static str, Remedy)> {
    let take_over = ("To continue from its position under the new name", Remedy::Accept);
    match facts.rows {
        Rows::None => vec![REFILL, take_over],
        _ => vec![take_over, ("If this is another job, which should write all input too", Remedy::Restart)],
    }
}

fn doubt(replay: &Replay) -> Option<String> {
    match replay {
        Replay::Complete => None,
        Replay::Gone(input) => Some(format!("the source no longer has {input}")),
        Replay::Unknown => Some("the source may no longer have all of that input".to_owned()),
    }
}

/// The destination was restored to an earlier commit.
fn earlier_commit(facts: &Facts) -> Choice {
    // A source that cannot seek cannot return to that commit, so only a reload of everything is exact.
    if facts.needs_reset {
        return match facts.since_start {
            Replay::Complete => (None, vec![RELOAD, WITHOUT_OUTPUT]),
            _ => (doubt(&facts.since_start), vec![WITHOUT_OUTPUT]),
        };
    }
    let first = match facts.since_commit {
        Replay::Complete => "To write the missing output again",
        _ => "Put that input back if you can. To write the missing output again from the input that remains",
    };
    (doubt(&facts.since_commit), vec![(first, Remedy::Return), WITHOUT_OUTPUT])
}

/// The destination was recreated, so it may have none of the job's output, a part, or a copy of all of it.
fn unknown_loss(facts: &Facts) -> Choice {
    let keep = ("To keep what the destination has and continue, as after a rebuild with all rows", Remedy::Accept);
    let remedies = match (&facts.since_start, facts.rows) {
        // A new snapshot does not delete the rows that the source has lost since.
        (Replay::Complete, Rows::Keyed) if facts.needs_reset => vec![RELOAD, keep],
        (Replay::Complete, Rows::None | Rows::Keyed) => vec![RESTART, WITHOUT_OUTPUT],
        (Replay::Complete, Rows::Appended) => vec![RELOAD, keep],
        (_, Rows::None) => vec![("To load the input that remains", Remedy::Restart), WITHOUT_OUTPUT],
        (Replay::Gone(_), _) => {
            vec![keep, ("If the destination is empty, to load the input that remains", Remedy::Restart)]
        }
        (Replay::Unknown, _) => vec![keep, MAY_RELOAD],
    };
    (doubt(&facts.since_start), remedies)
}

/// The destination has output, but no record of the position at which it ends.
fn unknown_end(facts: &Facts) -> Choice {
    let caveat = "the job cannot tell where the destination's output ends, or lacks its state there";
    let end = (
        "Give the seek command the position of the first missing record. If the destination has all present input",
        Remedy::End,
    );
    let remedies = match (&facts.since_start, facts.rows) {
        (Replay::Complete, Rows::None) => return (None, vec![RESTART]),
        (Replay::Complete, _) => return (None, vec![RELOAD]),
        (_, Rows::None) => vec![("To load the input that remains", Remedy::Restart)],
        _ if facts.needs_reset => vec![("To add a new snapshot to that output", Remedy::Restart)],
        (Replay::Gone(_), _) => vec![end],
        (Replay::Unknown, _) => vec![end, MAY_RELOAD],
    };
    (Some(caveat.to_owned()), remedies)
}

fn changed_input(replacement: Replacement, facts: &Facts) -> Choice {
    let edited = "If it was edited, to continue after the records that were read";
    let (caveat, remedies) = match replacement {
        Replacement::New => (
            None,
            vec![
                ("It has none of the records that the job sampled. If it is a new delivery", Remedy::Next),
                ("If it only has the loaded records in another form", Remedy::End),
            ],
        ),
        Replacement::Premature => (
            Some("the earlier file was not read to its end"),
            vec![("Restore it, or to give up its rest and read the new one", Remedy::Accept)],
        ),
        _ if facts.rows == Rows::None => (
            None,
            vec![
                REFILL,
                ("If consumers took the output, to continue after the records that were read", Remedy::Accept),
            ],
        ),
        Replacement::Shortened => (
            Some("the file ends before the records that were read, and has no new ones"),
            vec![(
                "Run the job again once the file is complete or replaced. Only if those records were removed on \
                 purpose",
                Remedy::Accept,
            )],
        ),
        _ if facts.rows == Rows::Keyed && !facts.is_stateful => {
            (None, vec![("To apply all its records again", Remedy::Next), (edited, Remedy::Accept)])
        }
        Replacement::Overlapping => (
            Some(
                "the output has records of this file, which only a reload of all input into an empty output can change",
            ),
            vec![
                (
                    "A corrected dead letter can be redriven. To continue after the records that were read",
                    Remedy::Accept,
                ),
                ("Only if it is a new delivery, to write all its records", Remedy::Restart),
            ],
        ),
        Replacement::Unknown => (
            Some("the job cannot tell whether it is a new file"),
            vec![(edited, Remedy::Accept), ("If all its records are new", Remedy::Next)],
        ),
    };
    (caveat.map(str::to_owned), remedies)
}

impl Advice {
    pub(in crate::job) fn lines(&self) -> Vec<Line> {
        let mut lines = Vec::new();
        if let Some(why) = &self.caveat {
            lines.push(Line::AboutCommands(format!("No command is sure to give exact output: {why}")));
        }
        lines.extend(self.remedies.iter().map(|(purpose, remedy)| self.line(purpose, *remedy)));
        lines
    }

    fn line(&self, purpose: &str, remedy: Remedy) -> Line {
        match remedy {
            Remedy::Return => Line::command(purpose, "seek --to destination"),
            Remedy::Restart => self.start_over(format!("{purpose},")),
            Remedy::Reload => self.start_over(format!("{purpose}, empty the destination and")),
            Remedy::Next => Line::command(purpose, "seek --to next").needing_relocate(),
            Remedy::End => Line::command(purpose, "seek --to end").needing_relocate(),
            Remedy::Accept => Line::command(purpose, "accept"),
        }
    }

    fn start_over(&self, purpose: String) -> Line {
        // The oldest input may precede the start that the program states.
        if self.has_stated_start {
            let text = format!("{purpose} give the seek command the position or time at which the job first started");
            return Line::AboutCommands(text).needing_relocate();
        }
        Line::Command { purpose, command: if self.needs_reset { "reset" } else { "seek --to start" } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::advice::message::Message;

    fn text_of(advice: &Advice) -> String {
        Message::new("", advice.lines()).on_one_line(None).split_off(2)
    }

    fn all_cases() -> Vec<(Stop, Facts)> {
        use {LastCommit::*, Replacement::*};
        let changes = [New, Premature, Shortened, Overlapping, Unknown].map(Stop::ChangedInput);
        let replays = [Replay::Complete, Replay::Gone("a.csv".to_owned()), Replay::Unknown];
        let mut cases = Vec::new();
        for stop in [Stop::UnknownOutput, Stop::LostOutput].into_iter().chain(changes) {
            for last_commit in [Earlier, Same, Later, Unverified, Unrecorded, Unchecked] {
                for number in 0..3 * 3 * 3 * 2 * 2 {
                    let facts = Facts {
                        last_commit,
                        rows: [Rows::None, Rows::Keyed, Rows::Appended][number % 3],
                        since_commit: replays[number / 3 % 3].clone(),
                        since_start: replays[number / 9 % 3].clone(),
                        needs_reset: number / 27 % 2 == 1,
                        is_stateful: number / 54 == 1,
                        ..Facts::default()
                    };
                    cases.push((stop, facts));
                }
            }
        }
        cases
    }

    #[test]
    fn output_is_never_deleted_or_repeated_unless_that_is_exact() {
        for (stop, facts) in all_cases() {
            let advice = choose(stop, &facts);
            let remedies = Vec::from_iter(advice.remedies.iter().map(|(_, remedy)| *remedy));
            let is_complete = facts.since_start == Replay::Complete;
            let is_right = match remedies[0] {
                Remedy::Reload => is_complete && advice.caveat.is_none(),
                Remedy::Restart if matches!(stop, Stop::ChangedInput(_)) => facts.rows == Rows::None,
                Remedy::Restart if advice.caveat.is_none() => is_complete && facts.rows != Rows::Appended,
                Remedy::Restart => facts.rows == Rows::None || facts.needs_reset,
                Remedy::Return if stop == Stop::LostOutput => {
                    advice.caveat.is_none() == (facts.since_commit == Replay::Complete)
                }
                Remedy::Return => !matches!(facts.last_commit, LastCommit::Unrecorded | LastCommit::Unverified),
                Remedy::Next => stop == Stop::ChangedInput(Replacement::New) || facts.rows == Rows::Keyed,
                Remedy::Accept | Remedy::End => advice.caveat.is_some(),
            };
            let deletes_for_good = remedies.contains(&Remedy::Reload) && matches!(facts.since_start, Replay::Gone(_));
            assert!(is_right && !deletes_for_good, "{stop:?} {facts:?}: {advice:?}");
        }
    }

    #[test]
    fn a_job_that_states_its_start_is_never_sent_to_the_oldest_input() {
        for (stop, facts) in all_cases() {
            let advice = text_of(&choose(stop, &Facts { has_stated_start: true, ..facts }));
            assert!(!advice.contains("--to start"), "{advice}");
        }
    }

    #[test]
    fn the_advice_names_the_input_that_is_gone() {
        let facts = Facts { since_start: Replay::Gone("3 files".to_owned()), ..Facts::default() };
        let text = text_of(&choose(Stop::LostOutput, &facts));
        assert!(
            text.starts_with("No command is sure to give exact output: the source no longer has 3 files. "),
            "{text}"
        );
        assert_eq!(Vec::from_iter(text.split('`').skip(1).step_by(2)), ["accept", "seek --to start"]);
    }
}

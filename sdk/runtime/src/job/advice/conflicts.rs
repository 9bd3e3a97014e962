//! The remedies for a job that may not start, because its destination has another job's state or output.

use super::message::{Line, Message};
use crate::commit::Conflict;

const NEW_TARGETS: Line =
    Line::Plain("If the program changes its tables on purpose, as with dated names, call .allow_new_targets(true)");
const OTHER_JOB: Line = Line::Plain("If that is another job, give this one another name");
const SEEK_TO_MISSING: &str =
    "If the position is lost, or the job replaces another program, seek to the position of the first missing record";

/// Why a command must not touch the state that a job of this name has in the destination.
pub(in crate::job) fn other_targets(fact: &str) -> String {
    Message::new(fact, remedies_for(Conflict::OtherTargets)).on_one_line(None)
}

pub(super) fn remedies_for(conflict: Conflict) -> Vec<Line> {
    match conflict {
        Conflict::OtherTargets => {
            vec![OTHER_JOB, Line::command("To move that job's later output here", "accept --force"), NEW_TARGETS]
        }
        Conflict::CoordinatedWriter => vec![
            Line::Plain(
                "To move its state there, keep its state_dir or coordinator call beside state_in_destination for one \
                 run",
            ),
            Line::command("If that state is lost", "seek --to destination"),
            OTHER_JOB,
        ],
        Conflict::OtherSink => vec![
            Line::command("To continue exactly, after the old copy has stopped", "accept"),
            Line::Plain("To take over from a running copy, pass its sink to .previous_sink(...) for one run"),
            OTHER_JOB,
        ],
        Conflict::NoState => vec![
            Line::Plain("If the job wrote that output, restore its state too. If it was renamed, change the name back"),
            Line::AboutCommands(
                "If that state is lost, give the seek command the position of the first missing record".into(),
            )
            .needing_relocate(),
            Line::command("If it is a new job", "seek --to start"),
            Line::Plain("A new job can also call .first_start(true) for one run"),
        ],
        Conflict::NoPosition => vec![
            Line::Plain(
                "If the job has run before, restore its name, its database address, or the tables or directory with \
                 its state",
            ),
            Line::AboutCommands(SEEK_TO_MISSING.into()).needing_relocate(),
            Line::command("Only if this is its first deploy, or it was reset", "seek --to initial"),
        ],
        Conflict::HasRows => vec![
            Line::Plain(
                "If the job has run before, restore its name, its database address, or the tables or directory with \
                 its state. A new start would apply all its earlier input a second time",
            ),
            Line::AboutCommands(SEEK_TO_MISSING.into()).needing_relocate(),
            Line::command("Only if this is its first deploy", "seek --to initial"),
            Line::WithoutCommands("If this is its first deploy, call .require_position(false) for one run"),
        ],
        Conflict::NewTargets => vec![
            Line::Plain("If the table or topic was changed by mistake, change it back"),
            Line::command("To write only later output to the new one", "accept --force"),
            NEW_TARGETS,
        ],
        Conflict::InputGone => vec![
            Line::Plain("Restore those files if you can"),
            Line::command("To write their output again", "seek --to destination"),
            Line::command("To continue without them", "accept"),
        ],
        // `remedy.rs` chooses these, because they depend on what the destination holds.
        Conflict::Renamed => Vec::new(),
    }
}

//! The message for an error that stops a job, with the commands that resolve it.

use super::{
    diagnosis::stop_of,
    message::{Line, Message},
    remedy::{Facts, LastCommit, Stop, choose},
};
use crate::{
    commit::{Conflict, RuntimeError},
    connector::{InputName, Replacement, Replay, Rows},
    error::{Cause, SinkError},
    job::{
        JobError, PositionError, Rejection,
        error::{no_progress, outage},
        rejection::{blamed, is_skippable, reason},
        rejects::Unreadable,
    },
};

const BAD_RECORD: &str = "fix the record, or divert such records with .dead_letters(sink)";
const ACCEPT_RESTORE: Line = Line::Shared(
    "If the coordinator was restored, first run 'ratify accept CLIENT --reason TEXT' and restart the job. It then \
     continues, unless it has written since the backup",
);
const RESUME: Line = Line::Plain(
    "Otherwise restart the job. It resumes from the last commit that remains, and writes the later input again if the \
     source still has it",
);
const NEW_TARGETS: Line =
    Line::Plain("If the program changes its tables on purpose, as with dated names, call .allow_new_targets(true)");
const NEW_JOB: Line = Line::WithoutCommands("If this is another job, call .require_position(false) for one run");
const OTHER_JOB: Line = Line::Plain("If that is another job, give this one another name");

/// What is wrong with the destination, with the ids of its transactions and without a remedy.
pub(in crate::job) fn fact(error: &RuntimeError) -> String {
    let RuntimeError::SinkAhead { client, place, visible, staged, .. } = error else { return reason(error) };
    let newest = visible.iter().chain(staged).max().map(ToString::to_string).unwrap_or_default();
    format!(
        "the sink has unknown transactions of {client} ({} visible, {} staged, the newest {newest}) in {place}",
        visible.len(),
        staged.len()
    )
}

/// Why a command must not touch the state that a job of this name has in the destination.
pub(in crate::job) fn other_targets(fact: &str) -> String {
    Message::new(fact, of_conflict(Conflict::OtherTargets)).on_one_line()
}

pub(in crate::job) fn explain(error: &JobError, facts: &Facts) -> Message {
    let message = stop_of(error).map(|stop| of_stop(error, stop, facts)).or_else(|| with_commands(error));
    let message = message.unwrap_or_else(|| without_commands(error, facts));
    if facts.lacks_relocate { message.without_moves() } else { message }
}

fn of_stop(error: &JobError, stop: Stop, facts: &Facts) -> Message {
    let (cause, first) = match error {
        JobError::Runtime(RuntimeError::SinkAhead { client, place, .. }) => (
            format!(
                "the sink has unknown transactions of {client} in {place}, so the job's state was lost or restored"
            ),
            Some("If another copy of the job writes there instead, stop this one or give it another name"),
        ),
        JobError::Runtime(RuntimeError::NotRegistered { .. }) if facts.last_commit != LastCommit::Later => {
            return Message::new(error.to_string(), [Line::command("To start over", "reset"), Line::DeleteAll]);
        }
        JobError::Runtime(RuntimeError::Sink { error: SinkError::Rejected(cause), .. }) => (
            format!("the destination has lost output: {}", cause.summary()),
            Some("If another destination has it, connect to that"),
        ),
        JobError::Runtime(RuntimeError::CannotContinue { fact: Some(fact), .. }) => {
            (fact.to_string(), Some("If the name was changed by mistake, change it back"))
        }
        JobError::Source(cause) => (other_file(cause, facts).unwrap_or_else(|| error.to_string()), None),
        _ => (error.to_string(), None),
    };
    // Input that is gone needs a command, which the remedies below name.
    if stop == Stop::LostOutput && facts.has_gone_back && !matches!(facts.since_commit, Replay::Gone(_)) {
        return Message::new(cause, first.map(Line::Plain).into_iter().chain([RESUME]));
    }
    // The output of a replaced file cannot be written again.
    let is_replaced = stop == Stop::ChangedInput(Replacement::New) && facts.rows != Rows::None;
    let can_reload =
        !matches!(facts.since_start, Replay::Gone(_)) && !facts.needs_reset && !facts.has_stated_start && !is_replaced;
    let may_be_restored = matches!(error, JobError::Runtime(RuntimeError::Coordinator(_)));
    let first = if may_be_restored { Some(ACCEPT_RESTORE) } else { first.map(Line::Plain) };
    let remedies = first.into_iter().chain(choose(stop, facts).lines());
    let remedies = remedies.chain((stop == Stop::Renamed).then_some(NEW_JOB));
    Message::new(cause, remedies.chain(can_reload.then_some(Line::DeleteAll)))
}

fn other_file(cause: &Cause, facts: &Facts) -> Option<String> {
    let (earlier, InputName(name)) = facts.earlier_input.as_ref().zip(cause.attached())?;
    Some(format!("the job has read up to {earlier}, but its source now names another file, {name}"))
}

fn of_conflict(conflict: Conflict) -> Vec<Line> {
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
            Line::Commands(
                "If that state is lost, give the seek command the position of the first missing record".into(),
            )
            .moving(),
            Line::command("If it is a new job", "seek --to start"),
            Line::Plain("A new job can also call .first_start(true) for one run"),
        ],
        Conflict::NoPosition => vec![
            Line::Plain(
                "If the job has run before, restore its name, its database address, or the tables or directory with \
                 its state",
            ),
            Line::Commands(
                "If the position is lost, or the job replaces another program, seek to the position of the first \
                 missing record"
                    .into(),
            )
            .moving(),
            Line::command("Only if this is its first deploy, or it was reset", "seek --to initial"),
        ],
        Conflict::HasRows => vec![
            Line::Plain(
                "If the job has run before, restore its name, its database address, or the tables or directory with \
                 its state. A new start would apply all its earlier input a second time",
            ),
            Line::Commands(
                "If the position is lost, or the job replaces another program, seek to the position of the first \
                 missing record"
                    .into(),
            )
            .moving(),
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
        Conflict::Renamed => Vec::new(),
    }
}

fn with_commands(error: &JobError) -> Option<Message> {
    if let Some(input) = blamed(error).filter(|input| input.letter.details.is_forbidden && !error.is_temporary()) {
        return Some(Message::new(input.letter.why_forbidden(), []));
    }
    let skip = |cause: String, purpose| Message::new(cause, [Line::command(purpose, "skip")]);
    let bad_record = |cause: String| skip(format!("{cause}; {BAD_RECORD}"), "To pass this one");
    Some(match error {
        JobError::Runtime(inner @ RuntimeError::CannotContinue { fact: Some(fact), .. }) => {
            Message::new(fact.to_string(), of_conflict(Conflict::of(inner)?))
        }
        JobError::Rejected(Rejection { error, position, .. })
            if unreadable(error).is_some_and(Unreadable::lacks_position) =>
        {
            bad_record(format!("{} (the record ends at {position})", reason(error)))
        }
        JobError::Rejected(Rejection { error, .. }) | JobError::Runtime(error) if unreadable(error).is_some() => {
            bad_record(reason(error))
        }
        JobError::Rejected(Rejection { error, position, input, .. }) => {
            let subject = if input.as_ref().is_some_and(|input| input.is_output) { "an output of " } else { "" };
            bad_record(format!("the sink rejected {subject}the record that ends at {position}: {}", reason(error)))
        }
        JobError::Transform(cause) if cause.is_invalid_record() => bad_record(error.to_string()),
        JobError::Transform(cause) if !cause.is_temporary() => {
            skip(format!("{error}; fix the cause"), "To pass this input")
        }
        JobError::RestartsExhausted { last, .. } if matches!(**last, JobError::Transform(_)) => {
            skip(error.to_string(), "If only this input is at fault")
        }
        JobError::Timer(cause) if cause.input().is_some() => {
            skip(error.to_string(), "To pass only the rejected output")
        }
        JobError::Source(cause) => return of_source(error.to_string(), cause),
        JobError::Position(PositionError::Stored { .. }) => {
            let purpose = "To give the job another kind of source";
            let remedies = [
                Line::command(purpose, "seek --to initial"),
                Line::command("To skip its present input", "seek --to end").moving(),
            ];
            Message::new(error.to_string(), remedies.into_iter().chain([Line::DeleteAll]))
        }
        JobError::Runtime(RuntimeError::Sink { error: SinkError::Rejected(cause), .. }) if cause.input().is_some() => {
            let input = cause.position().unwrap_or_default();
            skip(format!("the sink failed: {cause} (input: {input}); fix the cause"), "If only this input is at fault")
        }
        JobError::Runtime(inner) if is_skippable(inner) => skip(error.to_string(), "To pass the rejected input"),
        JobError::State(cause) => Message::new(error.to_string(), [Line::Commands(cause.remedy()?.to_owned())]),
        JobError::TooManyRejected { .. } => skip(error.to_string(), "To make these inputs dead letters"),
        _ => return None,
    })
}

fn of_source(text: String, cause: &Cause) -> Option<Message> {
    let remedy = match cause.remedy() {
        Some(remedy) => Line::Commands(remedy.to_owned()),
        None if cause.is_lost() => Line::command("To continue without the lost input", "accept").moving(),
        None if cause.input().is_some() => Line::command("To pass this input", "skip"),
        None => return None,
    };
    let message = Message::new(format!("the source failed: {}", cause.summary()), [remedy]);
    Some(Message { cause_with_options: Some(text), ..message })
}

fn without_commands(error: &JobError, facts: &Facts) -> Message {
    let run_again = || Line::AfterExit("Run the job again once that is resolved");
    match error {
        JobError::RestartsExhausted { restarts, last } => {
            Message::new(no_progress(*restarts, &without_commands(last, facts).cause), [run_again()])
        }
        JobError::Runtime(RuntimeError::Sink { error: SinkError::Retry { cause, .. }, .. }) => {
            Message::new(outage(&facts.destination, &cause.to_string()), [run_again()])
        }
        _ => Message::new(error.to_string(), error.is_temporary().then(run_again)),
    }
}

fn unreadable(error: &RuntimeError) -> Option<&Unreadable> {
    let RuntimeError::Sink { error: SinkError::Rejected(cause), .. } = error else { return None };
    cause.as_error().downcast_ref()
}

//! The message for an error that stops a job, with the commands that resolve it. A `Stop` is a difference between the
//! job and its destination or its input. `Facts` is what `diagnosis.rs` has found, such as whether the input since a
//! commit is `Gone`. A `Line` is one remedy, and its kind decides which programs show it.

use super::{
    conflicts,
    diagnosis::stop_of,
    message::{Line, Message},
    remedy::{Facts, LastCommit, Stop, choose},
};
use crate::{
    commit::{Conflict, RuntimeError},
    connector::{DeadLetter, InputName, Replacement, Replay, Rows},
    error::{Cause, SinkError},
    job::{
        JobError, PositionError, Rejection,
        error::{no_progress, outage},
        rejection::{OfLetterSink, blamed, is_skippable, reason},
        rejects::Unreadable,
    },
};

const BAD_RECORD: &str = "fix the record, or divert such records with .dead_letters(sink)";
const ACCEPT_RESTORE: Line = Line::AtCoordinator(
    "If the coordinator was restored, first run 'ratify accept CLIENT --reason TEXT' and restart the job. It then \
     continues, unless it has written since the backup",
);
const RESUME: Line = Line::Plain(
    "Otherwise restart the job. It resumes from the last commit that remains, and writes the later input again if the \
     source still has it",
);
const NEW_JOB: Line = Line::WithoutCommands("If this is another job, call .require_position(false) for one run");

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

pub(in crate::job) fn explain(error: &JobError, facts: &Facts) -> Message {
    let message = match stop_of(error) {
        Some(stop) => of_stop(error, stop, facts),
        None => with_commands(error).unwrap_or_else(|| without_commands(error, facts)),
    };
    if facts.lacks_relocate { message.without_relocate() } else { message }
}

/// The message for a `Stop`. `choose` picks its commands, and this function adds the other remedies.
fn of_stop(error: &JobError, stop: Stop, facts: &Facts) -> Message {
    // The coordinator has lost the client, and the destination has no later commit to continue from.
    if matches!(error, JobError::Runtime(RuntimeError::NotRegistered { .. })) && facts.last_commit != LastCommit::Later
    {
        return Message::new(error.to_string(), [Line::command("To start over", "reset"), Line::DeleteAll]);
    }
    let mut message = cause_of_stop(error, facts);
    // A restart resumes from the state that was restored with the output. Only input that is gone needs a command.
    if stop == Stop::LostOutput && facts.has_gone_back && !matches!(facts.since_commit, Replay::Gone(_)) {
        message.remedies.push(RESUME);
        return message;
    }
    if matches!(error, JobError::Runtime(RuntimeError::Coordinator(_))) {
        message.remedies.push(ACCEPT_RESTORE);
    }
    message.remedies.extend(choose(stop, facts).lines());
    if stop == Stop::Renamed {
        message.remedies.push(NEW_JOB);
    }
    if can_load_all_again(stop, facts) {
        message.remedies.push(Line::DeleteAll);
    }
    message
}

/// The cause, with the remedy for a mistake in the job's configuration if that may explain it.
fn cause_of_stop(error: &JobError, facts: &Facts) -> Message {
    match error {
        JobError::Runtime(RuntimeError::SinkAhead { client, place, .. }) => Message::new(
            format!(
                "the sink has unknown transactions of {client} in {place}, so the job's state was lost or restored"
            ),
            [Line::Plain("If another copy of the job writes there instead, stop this one or give it another name")],
        ),
        JobError::Runtime(RuntimeError::Sink { error: SinkError::Rejected(cause), .. }) => Message::new(
            format!("the destination has lost output: {}", cause.summary()),
            [Line::Plain("If another destination has it, connect to that")],
        ),
        JobError::Runtime(RuntimeError::CannotContinue { fact: Some(fact), .. }) => {
            Message::new(fact.to_string(), [Line::Plain("If the name was changed by mistake, change it back")])
        }
        JobError::Source(cause) => Message::new(other_file(cause, facts).unwrap_or_else(|| error.to_string()), []),
        _ => Message::new(error.to_string(), []),
    }
}

fn can_load_all_again(stop: Stop, facts: &Facts) -> bool {
    // The output of a replaced file cannot be written again.
    let is_replaced = stop == Stop::ChangedInput(Replacement::New) && facts.rows != Rows::None;
    !matches!(facts.since_start, Replay::Gone(_)) && !facts.needs_reset && !facts.has_stated_start && !is_replaced
}

fn other_file(cause: &Cause, facts: &Facts) -> Option<String> {
    let (earlier, InputName(name)) = facts.earlier_input.as_ref().zip(cause.attached())?;
    Some(format!("the job has read up to {earlier}, but its source now names another file, {name}"))
}

/// The message for an error that `skip`, `seek` or `accept` may resolve. `None` for any other.
fn with_commands(error: &JobError) -> Option<Message> {
    // `blamed` finds the input that has stopped the job. No command may pass one that `never_reject` has marked.
    if let Some(input) = blamed(error).filter(|input| input.letter.details.is_forbidden && !error.is_temporary()) {
        return Some(Message::new(input.letter.why_forbidden(), []));
    }
    let skip = |cause: String, purpose| Message::new(cause, [Line::command(purpose, "skip")]);
    let bad_record = |cause: String| skip(format!("{cause}; {BAD_RECORD}"), "To pass this one");
    Some(match error {
        JobError::Runtime(inner @ RuntimeError::CannotContinue { fact: Some(fact), .. }) => {
            Message::new(fact.to_string(), conflicts::remedies_for(Conflict::of(inner)?))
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
            let remedies = [
                Line::command("To give the job another kind of source", "seek --to initial"),
                Line::command("To skip its present input", "seek --to end").needing_relocate(),
                Line::DeleteAll,
            ];
            Message::new(error.to_string(), remedies)
        }
        JobError::Runtime(RuntimeError::Sink { error: SinkError::Rejected(cause), .. })
            if cause.attached::<OfLetterSink>().is_some() && cause.input().is_some() =>
        {
            of_rejected_letter(cause)
        }
        JobError::Runtime(RuntimeError::Sink { error: SinkError::Rejected(cause), .. }) if cause.input().is_some() => {
            let input = cause.position().unwrap_or_default();
            skip(format!("the sink failed: {cause} (input: {input}); fix the cause"), "If only this input is at fault")
        }
        JobError::Runtime(inner) if is_skippable(inner) => skip(error.to_string(), "To pass the rejected input"),
        JobError::State(cause) => Message::new(error.to_string(), [Line::AboutCommands(cause.remedy()?.to_owned())]),
        JobError::TooManyRejected { .. } => skip(error.to_string(), "To make these inputs dead letters"),
        _ => return None,
    })
}

/// `skip` writes the letter too, so it helps only if a shortened one passes.
fn of_rejected_letter(cause: &Cause) -> Message {
    let text = format!(
        "the dead-letter sink rejected the letter of {}: {cause}; change that sink so that it accepts the letter, or \
         fix the input",
        cause.position().unwrap_or("an input")
    );
    // This letter's reason is the sink's error, which the rejected one did not have.
    let is_long =
        cause.input().is_some_and(|input| DeadLetter { reason: String::new(), ..input.letter.clone() }.shorten());
    Message::new(text, is_long.then(|| Line::command("If the letter is too large, to write a shortened one", "skip")))
}

fn of_source(text: String, cause: &Cause) -> Option<Message> {
    let remedy = match cause.remedy() {
        Some(remedy) => Line::AboutCommands(remedy.to_owned()),
        None if cause.is_lost() => Line::command("To continue without the lost input", "accept").needing_relocate(),
        None if cause.input().is_some() => Line::command("To pass this input", "skip"),
        None => return None,
    };
    let message = Message::new(format!("the source failed: {}", cause.summary()), [remedy]);
    Some(Message { cause_with_options: Some(text), ..message })
}

/// The message for an outage, or for an error whose own text has the remedy.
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

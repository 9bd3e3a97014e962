//! The message for an error that stops a job, with the commands that resolve it.

use super::{
    diagnosis::stop_of,
    outcome::reason,
    remedy::{Facts, LastCommit, Stop, choose},
};
use crate::{
    commit::RuntimeError,
    error::SinkError,
    job::{JobError, PositionError, Rejection, rejects::Unreadable},
};

const BAD_RECORD: &str =
    "fix the record, or divert such records with .dead_letters(sink). To pass this one, use `skip`";
const OTHER_COPY: &str = "If another copy of the job writes there, stop this one or give it another name. Otherwise this \
    job's state was lost or restored";

pub(super) struct Explained {
    pub(super) text: String,
    pub(super) names_commands: bool,
}

/// What is wrong with the destination, without a remedy.
pub(super) fn fact(error: &RuntimeError) -> String {
    let RuntimeError::SinkAhead { client, place, visible, staged, .. } = error else { return reason(error) };
    let newest = visible.iter().chain(staged).max().map(ToString::to_string).unwrap_or_default();
    format!(
        "the sink has unknown transactions of {client} ({} visible, {} staged, the newest {newest}) in {place}",
        visible.len(),
        staged.len()
    )
}

pub(super) fn explain(error: &JobError, facts: &Facts) -> Explained {
    let text = stop_of(error).map(|stop| of_stop(error, stop, facts)).or_else(|| with_commands(error));
    Explained { names_commands: text.is_some(), text: text.unwrap_or_else(|| plain(error)) }
}

fn of_stop(error: &JobError, stop: Stop, facts: &Facts) -> String {
    let advice = choose(stop, facts);
    match error {
        JobError::Runtime(error @ RuntimeError::SinkAhead { .. }) => {
            format!("{}: resuming would duplicate records. {OTHER_COPY}. {advice}", fact(error))
        }
        JobError::Runtime(RuntimeError::NotRegistered { .. }) if facts.last_commit != LastCommit::Later => {
            format!("{error}. To start over, use `reset`")
        }
        JobError::Runtime(error) if error.is_loss() => {
            format!(
                "the destination has lost output: {}. If another destination has it, connect to that. {advice}",
                fact(error)
            )
        }
        _ => format!("{error}. {advice}"),
    }
}

fn with_commands(error: &JobError) -> Option<String> {
    Some(match error {
        JobError::Rejected(Rejection { error, position, .. })
            if unreadable(error).is_some_and(Unreadable::lacks_position) =>
        {
            format!("{} (the record ends at {position}); {BAD_RECORD}", reason(error))
        }
        JobError::Rejected(Rejection { error, .. }) | JobError::Runtime(error) if unreadable(error).is_some() => {
            format!("{}; {BAD_RECORD}", reason(error))
        }
        JobError::Rejected(Rejection { error, position, .. }) => {
            format!("the sink rejected the record that ends at {position}: {}; {BAD_RECORD}", reason(error))
        }
        JobError::Transform(cause) if cause.is_invalid_record() => format!("{error}; {BAD_RECORD}"),
        JobError::Transform(cause) if !cause.is_temporary() => {
            format!("{error}; fix the cause, or pass this input with `skip`")
        }
        JobError::Source(cause) => match cause.remedy() {
            Some(remedy) => format!("{error}. {remedy}"),
            None if cause.is_lost() => {
                format!("{error}. No command gives exact output. To continue without the lost input, use `accept`")
            }
            None if cause.input().is_some() => format!("{error}. To pass this input, use `skip`"),
            None => return None,
        },
        JobError::Position(PositionError::Stored { .. }) => {
            format!("{error}. To give the job another kind of source, use `seek --to start` or `seek --to end`")
        }
        JobError::Runtime(RuntimeError::Sink { error: SinkError::Rejected(cause), .. }) if cause.input().is_some() => {
            let input = cause.position().unwrap_or_default();
            format!(
                "the sink failed: {cause} (input: {input}); fix the cause. If only this input is at fault, use `skip`"
            )
        }
        JobError::TooManyRejected { .. } => format!("{error}. To make these inputs dead letters, use `skip`"),
        _ => return None,
    })
}

fn plain(error: &JobError) -> String {
    match error {
        JobError::Runtime(error @ RuntimeError::Sink { error: SinkError::Rejected(_), .. }) => {
            format!("the sink failed: {}", reason(error))
        }
        JobError::Runtime(RuntimeError::Sink { error: SinkError::Retry { cause, .. }, .. }) => {
            format!("the sink is unavailable: {cause}; run the job again once it is reachable")
        }
        other => other.to_string(),
    }
}

fn unreadable(error: &RuntimeError) -> Option<&Unreadable> {
    let RuntimeError::Sink { error: SinkError::Rejected(cause), .. } = error else { return None };
    cause.as_error().downcast_ref()
}

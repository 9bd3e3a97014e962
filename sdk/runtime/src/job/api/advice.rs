//! The message for an error that stops a job, with the commands that resolve it. The first command gives exact output.

use ratified_protocol::Code;

use super::outcome::reason;
use crate::{
    error::{ApiError, SinkError},
    job::{JobError, PositionError, Rejection, rejects::Unreadable},
    runtime::{BEHIND, RuntimeError},
};

const BAD_RECORD: &str =
    "fix the record, or divert such records with .dead_letters(sink). To pass this one, use `skip`";
const UNKNOWN_OUTPUT: &str = "If another copy of the job writes there, stop this one or give it another name. If this \
    job's state was lost or restored, continue after the destination's last commit with `seek --to destination`, or start \
    over with `reset`";
const BEHIND_JOB: &str = "Connect to a destination that has this commit. Otherwise write the missing output again with \
    `seek --to destination`, or continue without it with `accept`";
const DAMAGED: &str = "To load everything again, empty the destination and use `seek --to start`. To continue without \
    the lost output, use `accept`";

const RELOAD: &str = "Connect to a destination that has this output. Otherwise empty the destination and load it again \
    with `reset`, or continue without the lost output with `accept`";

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

/// A source with boundaries, such as change capture, discards its committed input, so it cannot seek back.
pub(super) fn explain(error: &JobError, has_boundaries: bool) -> Explained {
    match with_commands(error, has_boundaries) {
        Some(text) => Explained { text, names_commands: true },
        None => Explained { text: plain(error), names_commands: false },
    }
}

fn with_commands(error: &JobError, has_boundaries: bool) -> Option<String> {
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
            None if cause.is_lost() => format!("{error}. To continue without the lost input, use `accept`"),
            None => return None,
        },
        JobError::Position(PositionError::Stored { .. }) => {
            format!("{error}. To give the job another kind of source, use `seek --to start` or `seek --to end`")
        }
        JobError::Runtime(error @ RuntimeError::SinkAhead { .. }) => {
            format!("{}: resuming would duplicate records. {UNKNOWN_OUTPUT}", fact(error))
        }
        JobError::Runtime(error @ RuntimeError::Sink { call, .. }) if error.is_loss() => {
            let remedy = match *call {
                _ if has_boundaries => RELOAD,
                BEHIND | "sink.commit" => BEHIND_JOB,
                _ => DAMAGED,
            };
            format!("the destination has lost output: {}. {remedy}", fact(error))
        }
        JobError::Runtime(RuntimeError::NotRegistered { .. }) => format!("{error}. To start over, use `reset`"),
        JobError::Runtime(RuntimeError::Coordinator(cause))
            if matches!(cause, ApiError::StoreChanged { .. }) || cause.code() == Some(Code::StoreRestored) =>
        {
            format!("{error}. To continue after the destination's last commit, use `seek --to destination`")
        }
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

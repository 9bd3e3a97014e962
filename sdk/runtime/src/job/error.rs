//! The errors of a job.

use std::time::Duration;

use ratified_protocol::Escaped;
use thiserror::Error;

use super::{PositionError, Rejection, rejection::reason};
use crate::{
    commit::RuntimeError,
    error::Cause,
    redact::{MAX_SHOWN_BYTES, redacted},
};

/// Why a job failed. The next run resumes from the last commit. The `Display` text contains the remedy.
///
/// | Variant | Remedy |
/// |---|---|
/// | `TooManyRejected` | Fix the input or the sink, raise the budget, or run `skip` |
/// | `RestartsExhausted` | Fix the last error that it names |
/// | `Transform` | Fix the step, let it reject the input, or run `skip`. This also reports a panic |
/// | `Timer` | Fix the timer or the destination. For a rejected output, add a dead-letter sink or run `skip` |
/// | `Source`, with `is_lost()` | Restore the expired input, or run `accept` |
/// | `State` | Migrate the stored state |
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum JobError {
    /// The source failed.
    #[error("the source failed: {0}")]
    Source(Cause),
    /// A step returned an error. [`Cause::position`] names the input.
    #[error("the transform failed: {}{}", .0, input(.0))]
    Transform(Cause),
    /// The source position cannot be encoded or decoded.
    #[error(transparent)]
    Position(#[from] PositionError),
    /// The sink rejected a record, and the job has no [dead-letter sink](super::JobBuilder::dead_letters), or that sink
    /// rejected the letter too.
    #[error("the sink rejected the record before position {}: {}; fix the record, or add a dead-letter sink",
        Escaped(&.0.position), Escaped(&reason(&.0.error)))]
    Rejected(Rejection),
    /// A stop did not complete within the sink's `close_deadline`. The next run finishes the decided commits and
    /// rereads the rest, so nothing is lost or duplicated.
    #[error(
        "stopped with {unfinished} commits not yet visible and {records} records not committed; run the job \
         again to finish them"
    )]
    StopIncomplete {
        /// Commits that are decided and not visible or not acknowledged.
        unfinished: usize,
        /// Records read and not committed.
        records: u64,
    },
    /// The sink's runtime stopped.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The [dead-letter budget](super::DeadLetterBudget) was exceeded, and the open checkpoint was not committed.
    #[error(
        "{rejected} of {records} records were rejected; fix the input or the sink, or allow this with \
         dead_letter_budget(DeadLetterBudget::unlimited()). Most common cause: {}{}",
        Escaped(.cause),
        last_rejected(.position)
    )]
    #[non_exhaustive]
    TooManyRejected {
        /// Inputs rejected.
        rejected: u64,
        /// Inputs checked.
        records: u64,
        /// An example of the most common error.
        cause: String,
        /// The position of the last rejected input; empty if it is unknown.
        position: String,
    },
    /// A step had to run twice for one input, and emitted a different number of records.
    #[error(
        "a stateful transform cannot be replayed: it emitted {first} records for an input, then \
         {second}. Move its state into a `stateful` step. A rejection needs no replay with a built-in sink if \
         the checkpoint fits replay_buffer_bytes. The replay followed this error: {cause}"
    )]
    #[non_exhaustive]
    ReplayDiverged {
        /// Records emitted the first time.
        first: usize,
        /// Records emitted the second time.
        second: usize,
        /// The sink's error.
        cause: String,
    },
    /// The source ended a batch inside a transaction, but does not declare that it
    /// [has boundaries](super::SourceCapabilities::has_boundaries).
    #[error("the source has boundaries, but does not declare them; return has_boundaries(true) from its capabilities")]
    UndeclaredBoundaries,
    /// The state of a [stateful transform](super::Pipeline::stateful) cannot be saved or restored.
    #[error("cannot save or restore the transform's state: {0}")]
    State(Cause),
    /// Temporary failures exceeded the limit of the [`RetryPolicy`](super::RetryPolicy).
    #[error("{}", no_progress(*restarts, &last.to_string()))]
    #[non_exhaustive]
    RestartsExhausted {
        /// The restarts since the job last made progress.
        restarts: u32,
        /// The failure of the last attempt.
        last: Box<JobError>,
    },
    /// A [command](super::Command) cannot be carried out. The text says why, and what is possible instead.
    #[error("{}", redacted(.0, MAX_SHOWN_BYTES))]
    Command(String),
    /// A [timer](super::Pipeline::stateful_with_timer) failed, or a later step or the sink rejected its output.
    #[error(
        "a timer failed, or its output was rejected: {}. Nothing of that call was committed; fix the timer or the \
         destination",
        .0
    )]
    Timer(Cause),
}

impl JobError {
    /// Whether the error is an outage or a timeout, so that running the job again can succeed.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Source(cause) | Self::Transform(cause) | Self::State(cause) => cause.is_temporary(),
            Self::Runtime(error) => error.is_temporary(),
            _ => false,
        }
    }

    /// Whether the sink needs a transaction per input, because the records of one have affected each other.
    pub(super) fn is_shared_transaction(&self) -> bool {
        matches!(self, Self::Runtime(error) if error.is_marked::<crate::error::SharedTransaction>())
    }

    /// The cause, if a write has failed temporarily and one of its records may be the reason.
    pub(super) fn blockage(&self) -> Option<&Cause> {
        if let Self::Runtime(error) = self { error.blockage() } else { None }
    }

    pub(super) fn retry_after(&self) -> Option<Duration> {
        if let Self::Source(cause) | Self::Transform(cause) = self { cause.retry_after() } else { None }
    }
}

pub(super) fn no_progress(restarts: u32, last: &str) -> String {
    match restarts {
        0 => last.to_owned(),
        1 => format!("no progress after 1 restart: {last}"),
        _ => format!("no progress after {restarts} restarts: {last}"),
    }
}

/// Words a temporary error of the sink. It names the destination, unless the cause names it or a server. That server
/// may be another one, such as a mirror's source.
pub(super) fn outage(destination: &str, cause: &str) -> String {
    let has_port = |word: &str| {
        word.split_once(':').is_some_and(|(host, port)| {
            host.contains(|next: char| next.is_alphabetic() || next == '.')
                && port.starts_with(|first: char| first.is_ascii_digit())
        })
    };
    if cause.contains(destination) || cause.split([' ', '/']).any(has_port) {
        format!("cannot write the output: {cause}")
    } else {
        format!("cannot write to {destination}: {cause}")
    }
}

fn input(cause: &Cause) -> String {
    cause.position().map(|position| format!(" (input: {})", Escaped(position))).unwrap_or_default()
}

fn last_rejected(position: &str) -> String {
    if position.is_empty() { String::new() } else { format!(" (last rejected input: {})", Escaped(position)) }
}

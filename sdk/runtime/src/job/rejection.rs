//! Names the input that an error is about.

use std::sync::Arc;

use ratified_protocol::Escaped;

use crate::{
    commit::{RuntimeError, WriterCall},
    connector::DeadLetter,
    error::{Cause, ErrorScope, SinkError},
    job::JobError,
};

/// Why the sink or the transform rejected an input, and where that input is.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Rejection {
    /// The position after the input, as the source [describes](crate::job::Source::describe) it.
    pub position: String,
    /// The sink's error, or [`RuntimeError::InvalidRecord`] for a rejection by the transform.
    pub error: RuntimeError,
    pub(crate) input: Option<Arc<Blamed>>,
}

/// The inputs that an attempt has read before the one on which a step has failed.
pub(super) struct FailedAfter(pub(super) u64);

#[derive(Debug, Clone)]
pub(crate) struct Blamed {
    pub(super) letter: DeadLetter,
    /// The inputs between the last commit and this one, or a lower bound.
    pub(super) ordinal: u64,
    pub(super) identity: Identity,
    /// The failure was that of its dead letter.
    pub(super) is_letter_rejected: bool,
    /// The failure was that of an output of a stateful transform. The input must still reach the state.
    pub(super) is_output: bool,
    /// The failure was that of an only output, which the sink has consumed. `skip` discards it before it is sent.
    pub(super) is_consumed_output: bool,
}

/// The ordinal of a timer's call.
pub(super) const TIMER: u64 = u64::MAX;

/// How an input is recognized when it is read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Identity {
    /// Partitions may be interleaved differently, so a position is preferred to an ordinal.
    PositionAndContent,
    /// The source could not return the record.
    Position,
    Ordinal,
}

impl Cause {
    pub(crate) fn blaming(self, input: Option<Arc<Blamed>>) -> Self {
        match input {
            Some(input) => self.attach(input),
            None => self.detach::<Arc<Blamed>>(),
        }
    }

    /// The input that `skip` can pass.
    pub(crate) fn input(&self) -> Option<&Arc<Blamed>> {
        self.attached()
    }
}

impl Blamed {
    pub(crate) fn unreadable(letter: DeadLetter) -> Self {
        Self {
            letter,
            ordinal: 0,
            identity: Identity::Position,
            is_letter_rejected: false,
            is_output: false,
            is_consumed_output: false,
        }
    }

    pub(super) fn timer(letter: DeadLetter) -> Self {
        Self { ordinal: TIMER, identity: Identity::Ordinal, is_output: true, ..Self::unreadable(letter) }
    }

    pub(super) fn is(&self, ordinal: u64, letter: &DeadLetter) -> bool {
        let own = &self.letter;
        match self.identity {
            Identity::PositionAndContent => (&own.position, &own.content) == (&letter.position, &letter.content),
            Identity::Position => own.position == letter.position,
            Identity::Ordinal => self.ordinal == ordinal && own.content == letter.content,
        }
    }
}

/// The input that has stopped a job.
pub(super) fn blamed(error: &JobError) -> Option<Arc<Blamed>> {
    match error {
        // The step has been retried for several seconds.
        JobError::Transform(cause) | JobError::Timer(cause) => cause.input().cloned(),
        _ if error.is_temporary() => error.blockage()?.input().cloned(), // One record may block the sink.
        JobError::Rejected(rejection) => rejection.input.clone(),
        JobError::Source(cause) | JobError::Runtime(RuntimeError::Sink { error: SinkError::Rejected(cause), .. }) => {
            cause.input().cloned()
        }
        _ => None,
    }
}

/// Adds the position to the error of a [blocked record](SinkError::blocked_record), which stays temporary.
pub(super) fn blocked_at(position: String, input: Option<Arc<Blamed>>, cause: &Cause) -> JobError {
    let named = Cause::new(format!("the sink keeps failing temporarily at {}: {cause}", Escaped(&position)));
    WriterCall::Write.error(SinkError::blocked_record(named.or_position(position).blaming(input))).into()
}

/// The sink's or the transform's own message, without the name of the call.
pub(super) fn reason(error: &RuntimeError) -> String {
    match error {
        RuntimeError::Sink { error: SinkError::Rejected(cause), .. } | RuntimeError::InvalidRecord(cause) => {
            cause.to_string()
        }
        other => other.blockage().map_or_else(|| other.to_string(), Cause::to_string),
    }
}

/// Marks a permanent error of the dead-letter sink.
pub(super) struct OfLetterSink;

/// Marks a rejection by the sink whose input the job cannot name, but `skip` can find.
struct Skippable;

pub(super) fn mark_skippable(error: RuntimeError) -> RuntimeError {
    let blames_input = !matches!(error.staging_scope(), None | Some(ErrorScope::Sink | ErrorScope::Capacity));
    match error {
        RuntimeError::Sink { call, error } if blames_input => {
            RuntimeError::Sink { call, error: error.attach(Skippable) }
        }
        other => other,
    }
}

pub(super) fn is_skippable(error: &RuntimeError) -> bool {
    matches!(error, RuntimeError::Sink { error, .. } if error.attached::<Skippable>().is_some())
}

/// Names the one input on which [`read`](crate::job::Source::read) fails. The `skip` command then passes it with
/// [`pass_unreadable`](crate::spi::SourceHooks::pass_unreadable).
#[must_use]
pub fn at_input(cause: Cause, letter: DeadLetter) -> Cause {
    cause.blaming(Some(Arc::new(Blamed::unreadable(letter))))
}

//! The error of a sink call: whether it is temporary, and what it concerns.

use std::{any::Any, error::Error, time::Duration};

use thiserror::Error;

use super::cause::{BoxError, Cause};

/// Marks the cause of [`SinkError::blocked_record`].
struct Blocked;

/// Marks the cause of [`SinkError::shared_transaction`].
pub(crate) struct SharedTransaction;

/// Marks the cause of [`SinkError::may_be_stale`].
pub(crate) struct MayBeStale;

/// Whether something that failed is known not to have happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Certainty {
    /// It did not happen.
    Determinate,
    /// It may have happened; only a retry can establish that.
    Indeterminate,
}

/// The subject of a permanent error from a [`SinkWriter`](crate::SinkWriter). It determines how a
/// [`Job`](crate::job::Job) reacts.
///
/// A sink should state the scope. With an unknown scope, the job bisects the checkpoint in transactions that it aborts.
/// If 1% of the records are bad, that sends each record up to about 30 times, and commits in smaller pieces. A
/// `DirectSink` avoids both by implementing [`try_write`](crate::direct::DirectSink::try_write).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorScope {
    /// A record's own content: an invalid value, a violated constraint, an oversize message. Its input becomes a dead
    /// letter.
    Record,
    /// A record refers to another that the sink does not have. Its input is retried after the rest of the checkpoint,
    /// and becomes a dead letter if it fails again.
    Reference,
    /// The size of the transaction: too many files, parts or bytes. The job takes an earlier checkpoint.
    Capacity,
    /// The sink itself: a missing table, a broken trigger, a permission. The job stops. If only one input fails in
    /// this way, the error names it.
    Sink,
    /// Not stated. The job bisects the checkpoint to find out.
    Unknown,
}

/// The error of a sink call.
///
/// `?` converts an [`std::io::Error`] by its kind. A wrong permission, path or argument is [`SinkError::unusable`], and
/// any other kind is an indeterminate [`SinkError::Retry`]. The permanent kinds are permission denied, a read-only file
/// system, invalid input, not a directory and similar. Each constructor accepts any error or string.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum SinkError {
    /// A temporary failure. `commit` and `abort` are retried indefinitely. `begin` and `pre_commit` are retried within
    /// a deadline if the failure is [`Certainty::Determinate`].
    #[error("temporary failure: {cause}")]
    Retry {
        /// The minimum delay before a retry.
        after: Option<Duration>,
        /// Whether it is known not to have happened.
        certainty: Certainty,
        /// The underlying error.
        cause: Cause,
    },
    /// A permanent failure, with a [scope](SinkError::scope).
    #[error("permanent sink error: {0}")]
    Rejected(Cause),
}

impl SinkError {
    /// A temporary failure that may have taken effect. Use this when in doubt.
    pub fn indeterminate(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Retry { after: None, certainty: Certainty::Indeterminate, cause: Cause::new(error) }
    }

    /// A temporary failure that changed nothing.
    pub fn determinate(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Retry { after: None, certainty: Certainty::Determinate, cause: Cause::new(error) }
    }

    /// A temporary failure of a write that one of its records may cause, such as a row whose parent has not arrived.
    ///
    /// A job retries it like an [indeterminate](Self::indeterminate) failure, and never writes a dead letter for it. If
    /// it persists, the job names the input in its log and in `status`, and the `skip` command can pass that input.
    pub fn blocked_record(error: impl Into<BoxError>) -> Self {
        Self::indeterminate(Cause::new(error).attach(Blocked))
    }

    pub(crate) fn blockage(&self) -> Option<&Cause> {
        match self {
            Self::Retry { cause, .. } if cause.attached::<Blocked>().is_some() => Some(cause),
            _ => None,
        }
    }

    /// A permanent error of [unknown scope](ErrorScope::Unknown). In a writer, prefer
    /// [`invalid_record`](Self::invalid_record), [`capacity`](Self::capacity) or [`unusable`](Self::unusable).
    pub fn rejected(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Rejected(Cause::new(reason))
    }

    /// A permanent error caused by a record's own content: [`ErrorScope::Record`].
    pub fn invalid_record(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::rejected(reason).with_scope(ErrorScope::Record)
    }

    /// A permanent error that a smaller transaction would avoid: [`ErrorScope::Capacity`].
    pub fn capacity(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::rejected(reason).with_scope(ErrorScope::Capacity)
    }

    /// The records of a transaction have affected each other, so each needs its own. A job rolls back, and from then on
    /// commits each input alone. It stops with this error if it already does so, or if its source cannot repeat its
    /// input.
    pub fn shared_transaction(reason: impl Into<BoxError>) -> Self {
        Self::unusable(reason).attach(SharedTransaction)
    }

    /// Marks the rejection of a record that may be due to its transaction's old snapshot. A job commits the inputs
    /// before that record, and tries it once more as the first of a new transaction.
    #[must_use]
    pub fn may_be_stale(self) -> Self {
        self.attach(MayBeStale)
    }

    /// A permanent error of the sink, for which no record is to blame: [`ErrorScope::Sink`].
    pub fn unusable(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::rejected(reason).with_scope(ErrorScope::Sink)
    }

    /// A permanent error of a committer: the destination lacks data that was staged or committed there. The job stops,
    /// and its `seek` and `accept` commands can resolve this.
    pub fn lost(reason: impl Into<BoxError>) -> Self {
        Self::Rejected(Cause::lost(reason))
    }

    /// Whether the error is a [loss](Self::lost).
    pub fn is_lost(&self) -> bool {
        matches!(self, Self::Rejected(cause) if cause.is_lost())
    }

    /// Sets the scope of a permanent error. A temporary error is returned unchanged.
    #[must_use]
    pub fn with_scope(mut self, scope: ErrorScope) -> Self {
        if let Self::Rejected(cause) = &mut self {
            cause.details().scope = scope;
        }
        self
    }

    /// Sets the scope of a permanent error that has none yet.
    #[must_use]
    pub fn or_scope(self, scope: ErrorScope) -> Self {
        if self.scope() == ErrorScope::Unknown { self.with_scope(scope) } else { self }
    }

    /// Names the record that is invalid, or the first that does not fit, by its index in the batch passed to the
    /// failing call. The index only shortens the search: the runtime verifies it.
    #[must_use]
    pub fn at_record(mut self, index: usize) -> Self {
        if let Self::Rejected(cause) = &mut self {
            cause.details().record_index = Some(index);
        }
        self
    }

    pub(crate) fn without_record(mut self) -> Self {
        if let Self::Rejected(cause) = &mut self {
            cause.details().record_index = None;
        }
        self
    }

    /// The scope of the error. A temporary error always concerns the sink.
    pub fn scope(&self) -> ErrorScope {
        match self {
            Self::Rejected(cause) => cause.0.scope,
            Self::Retry { .. } => ErrorScope::Sink,
        }
    }

    /// See [`Cause::attach`]. A temporary error is returned unchanged.
    pub(crate) fn attach<T: Any + Send + Sync>(self, value: T) -> Self {
        match self {
            Self::Rejected(cause) => Self::Rejected(cause.attach(value)),
            temporary => temporary,
        }
    }

    pub(crate) fn attached<T: Any>(&self) -> Option<&T> {
        match self {
            Self::Rejected(cause) => cause.attached(),
            Self::Retry { .. } => None,
        }
    }

    /// The index set by [`at_record`](Self::at_record). In an error of a [`JobSink`](crate::JobSink), it counts the
    /// records written since the last commit, from 0.
    pub fn record_index(&self) -> Option<usize> {
        match self {
            Self::Rejected(cause) => cause.0.record_index,
            Self::Retry { .. } => None,
        }
    }
}

impl From<std::io::Error> for SinkError {
    fn from(error: std::io::Error) -> Self {
        if is_permanent(error.kind()) { Self::unusable(error) } else { Self::indeterminate(error) }
    }
}

/// Whether only a change to the configuration, the program or the stored data can fix an I/O error.
pub(crate) fn is_permanent(kind: std::io::ErrorKind) -> bool {
    use std::io::ErrorKind as Kind;
    matches!(
        kind,
        Kind::PermissionDenied
            | Kind::ReadOnlyFilesystem
            | Kind::CrossesDevices
            | Kind::NotADirectory
            | Kind::IsADirectory
            | Kind::InvalidFilename
            | Kind::InvalidInput
            | Kind::InvalidData
            | Kind::Unsupported
    )
}

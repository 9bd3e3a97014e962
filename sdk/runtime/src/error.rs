//! Errors of sinks and of the coordinator client.

use std::{any::Any, error::Error, fmt, sync::Arc, time::Duration};

use ratified_protocol::{Code, Escaped, Problem};
use thiserror::Error;

use crate::{
    redact::{MAX_SHOWN_BYTES, redacted},
    store_identity::StoreIdentity,
};

/// Any error. `?` converts standard errors, `anyhow::Error`, strings and [`Cause`] to it.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// A cloneable wrapper for any error. `Display` includes the chain of sources.
///
/// `Display` and `Debug` mask the logins and query values of URLs, bearer tokens, and fields such as `password` or
/// `access_token`. They also cut the text to 16 KiB. [`as_error`](Self::as_error) returns the unchanged error.
#[derive(Clone)]
pub struct Cause(Arc<Details>);

/// The scope is stored here because `SinkError::Rejected` is a public tuple variant and cannot gain a field.
#[derive(Clone)]
struct Details {
    error: Arc<dyn Error + Send + Sync>,
    scope: ErrorScope,
    record_index: Option<usize>,
    is_temporary: bool,
    is_lost: bool,
    commits_first: bool,
    /// The commands that resolve a source's error.
    remedy: Option<&'static str>,
    position: Option<String>,
    /// Typed facts that other modules add, at most one of each type.
    attachments: Vec<Arc<dyn Any + Send + Sync>>,
}

struct Summary(String);

struct RetryAfter(Duration);

struct Hint(&'static str);

struct Instructions(String);

/// Marks the cause of [`SinkError::blocked_record`].
struct Blocked;

/// Marks the cause of [`SinkError::shared_transaction`].
pub(crate) struct SharedTransaction;

/// Marks the cause of [`SinkError::may_be_stale`].
pub(crate) struct MayBeStale;

/// A [`Cause`] inside a [`BoxError`].
#[derive(Error)]
#[error("{0}")]
struct Boxed(Cause);

impl fmt::Debug for Boxed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl From<Cause> for BoxError {
    fn from(cause: Cause) -> Self {
        Box::new(Boxed(cause))
    }
}

/// Keeps the kind of the error, so that `?` works on a `Cause` in a function that returns `anyhow::Result`.
impl From<Cause> for anyhow::Error {
    fn from(cause: Cause) -> Self {
        // Only the sources of an `anyhow::Error` can be downcast once it is boxed.
        let kind = if cause.is_temporary() {
            Some("temporary failure")
        } else {
            cause.is_invalid_record().then_some("invalid record")
        };
        kind.into_iter().fold(Self::new(Boxed(cause)), Self::context)
    }
}

impl Cause {
    /// Wraps an error or a message.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::from_box(error.into())
    }

    fn from_box(error: BoxError) -> Self {
        let error: Arc<dyn Error + Send + Sync> = match error.downcast::<Boxed>() {
            Ok(boxed) => return boxed.0,
            Err(error) => Arc::from(error),
        };
        // A wrapping sink that keeps the inner error as its source keeps its scope too.
        let mut chain = std::iter::successors(Some(&*error as &(dyn Error + 'static)), |error| (*error).source());
        let is_temporary = chain.clone().any(|error| {
            matches!(error.downcast_ref(), Some(SinkError::Retry { .. }))
                || error.downcast_ref::<Boxed>().is_some_and(|boxed| boxed.0.is_temporary())
        });
        let is_lost = chain.clone().any(|error| {
            error.downcast_ref().is_some_and(SinkError::is_lost)
                || error.downcast_ref::<Boxed>().is_some_and(|boxed| boxed.0.is_lost())
        });
        let attachments = chain.clone().find_map(|error| error.downcast_ref::<Boxed>()?.0.retry_after());
        let attachments = Vec::from_iter(attachments.map(|wait| Arc::new(RetryAfter(wait)) as _));
        let scope = chain.find_map(|error| match error.downcast_ref::<Boxed>() {
            Some(boxed) => Some(boxed.0.0.scope),
            None => error.downcast_ref().map(SinkError::scope),
        });
        let scope = scope.unwrap_or(ErrorScope::Unknown);
        Self(Arc::new(Details {
            error,
            scope,
            record_index: None,
            is_temporary,
            is_lost,
            commits_first: false,
            remedy: None,
            position: None,
            attachments,
        }))
    }

    /// Wraps an error that a later attempt may not meet, such as a lost connection. A job retries the call of a
    /// transform. For a source, a job reopens from its last commit.
    pub fn temporary(error: impl Into<BoxError>) -> Self {
        let mut cause = Self::new(error);
        Arc::make_mut(&mut cause.0).is_temporary = true;
        cause
    }

    /// Keeps the kind of a `Cause`, and makes any other error temporary.
    pub(crate) fn temporary_by_default(error: BoxError) -> Self {
        let mut chain = std::iter::successors(Some(&*error as &(dyn Error + 'static)), |error| (*error).source());
        if chain.any(<dyn Error>::is::<Boxed>) { Self::new(error) } else { Self::temporary(error) }
    }

    /// A [temporary](Self::temporary) error with the time to wait, as from a `Retry-After` header. The wait is at least
    /// 50 ms and at most a day.
    ///
    /// After this error of a source's `read`, a job waits and reads again, without a `seek` or a restart.
    pub fn rate_limited(wait: Duration) -> Self {
        let wait = wait.clamp(Duration::from_millis(50), Duration::from_secs(86_400));
        Self::temporary(format!("rate limited for {wait:.1?}")).attach(RetryAfter(wait))
    }

    /// The time to wait, if the error is a [rate limit](Self::rate_limited).
    pub fn retry_after(&self) -> Option<Duration> {
        self.attached::<RetryAfter>().map(|after| after.0)
    }

    /// Wraps an error that is caused by the content of one input. Returned from a transform, it makes that input a dead
    /// letter.
    pub fn invalid_record(error: impl Into<BoxError>) -> Self {
        let mut cause = Self::new(error);
        Arc::make_mut(&mut cause.0).scope = ErrorScope::Record;
        cause
    }

    /// Wraps the error of a source whose unread input is gone, as when messages expire. The job stops, and its `accept`
    /// command calls [`Source::relocate`](crate::job::Source::relocate).
    pub fn lost(error: impl Into<BoxError>) -> Self {
        let mut cause = Self::new(error);
        Arc::make_mut(&mut cause.0).is_lost = true;
        cause
    }

    /// Whether the error, or one of its sources, reports [lost](Self::lost) input or output.
    pub fn is_lost(&self) -> bool {
        self.0.is_lost
    }

    pub(crate) fn summary(&self) -> String {
        self.attached::<Summary>().map_or_else(|| self.to_string(), |summary| redacted(&summary.0, MAX_SHOWN_BYTES))
    }

    /// Adds a typed fact, in place of an earlier one of that type.
    pub(crate) fn attach<T: Any + Send + Sync>(self, value: T) -> Self {
        let mut cause = self.detach::<T>();
        Arc::make_mut(&mut cause.0).attachments.push(Arc::new(value));
        cause
    }

    pub(crate) fn detach<T: Any>(mut self) -> Self {
        Arc::make_mut(&mut self.0).attachments.retain(|value| !value.is::<T>());
        self
    }

    pub(crate) fn attached<T: Any>(&self) -> Option<&T> {
        self.0.attachments.iter().find_map(|value| value.downcast_ref())
    }

    pub(crate) fn commits_first(&self) -> bool {
        self.0.commits_first
    }

    pub(crate) fn remedy(&self) -> Option<&'static str> {
        self.0.remedy
    }

    /// Whether the error is an [invalid record](Self::invalid_record), and not temporary.
    pub fn is_invalid_record(&self) -> bool {
        self.0.scope == ErrorScope::Record && !self.is_temporary()
    }

    /// Where the input is on which a transform failed.
    pub fn position(&self) -> Option<&str> {
        self.0.position.as_deref()
    }

    /// Sets the position, unless there is one or the text is empty.
    pub(crate) fn or_position(mut self, position: String) -> Self {
        if !position.is_empty() {
            Arc::make_mut(&mut self.0).position.get_or_insert(position);
        }
        self
    }

    /// Whether the error, or one of its sources, is [temporary](Self::temporary) or a [`SinkError::Retry`].
    pub fn is_temporary(&self) -> bool {
        self.0.is_temporary
    }

    /// The error itself.
    pub fn as_error(&self) -> &(dyn Error + Send + Sync + 'static) {
        &*self.0.error
    }

    /// The error and all errors inside it, outermost first. Unlike [`Error::source`], this also enters a nested `Cause`
    /// and an [`std::io::Error`].
    pub fn chain(&self) -> impl Iterator<Item = &(dyn Error + 'static)> {
        std::iter::successors(Some(self.as_error() as &(dyn Error + 'static)), |&error| {
            let of_cause = error.downcast_ref::<Boxed>().map(|boxed| boxed.0.as_error());
            match of_cause.or_else(|| error.downcast_ref::<std::io::Error>()?.get_ref()) {
                Some(inner) => Some(inner as &(dyn Error + 'static)),
                None => error.source(),
            }
        })
    }

    /// Appends a sentence to the message. [`as_error`](Self::as_error) still returns the original error.
    #[must_use]
    pub fn with_hint(self, hint: &'static str) -> Self {
        self.attach(Hint(hint))
    }

    /// Appends text that an operator must copy exactly, such as SQL statements. `Display` neither masks nor cuts it, so
    /// it must not contain credentials.
    #[must_use]
    pub fn with_instructions(self, instructions: String) -> Self {
        self.attach(Instructions(instructions))
    }
}

impl fmt::Debug for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let error = &self.0.error;
        let text = if f.alternate() { format!("{error:#?}") } else { format!("{error:?}") };
        f.write_str(&redacted(text, MAX_SHOWN_BYTES))
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.0.error.to_string();
        let mut source = self.0.error.source();
        while let Some(error) = source {
            // Many errors already end with the text of their source.
            let suffix = format!(": {error}");
            if !text.ends_with(&suffix) {
                text += &suffix;
            }
            source = error.source();
        }
        // The text may quote a record.
        write!(f, "{}", Escaped(&redacted(text, MAX_SHOWN_BYTES)))?;
        if let Some(Hint(hint)) = self.attached() {
            write!(f, ". {hint}")?;
        }
        self.attached().map_or(Ok(()), |Instructions(instructions)| f.write_str(instructions))
    }
}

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
/// any other kind is an indeterminate [`SinkError::Retry`].
///
/// The permanent kinds are permission denied, a read-only file system, invalid input, not a directory and similar. Each
/// constructor accepts any error or string.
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

    /// The cause of a [blocked record](Self::blocked_record).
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
            Arc::make_mut(&mut cause.0).scope = scope;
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
            Arc::make_mut(&mut cause.0).record_index = Some(index);
        }
        self
    }

    pub(crate) fn without_record(mut self) -> Self {
        if let Self::Rejected(cause) = &mut self {
            Arc::make_mut(&mut cause.0).record_index = None;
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

/// The error of a coordinator request, after temporary failures have been retried.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum ApiError {
    /// The coordinator rejected the request; see [`Problem::code`].
    #[error("the coordinator rejected the request: {0}")]
    Rejected(Box<Problem>),
    /// No response arrived before the deadline, so the result is unknown. Retry with the same id.
    #[error("the coordinator is unavailable: {cause}{}", tried(*attempts))]
    Unavailable {
        /// The name of the call.
        call: &'static str,
        /// The number of attempts.
        attempts: u64,
        /// The last error.
        cause: Cause,
    },
    /// A proxy or another service rejected the request. An earlier attempt may have succeeded. Fix the URL or the
    /// proxy, and retry with the same id.
    #[error(
        "{call} was answered by something that is not the coordinator: status {status}, {begins:?}. Nothing is \
         known about the outcome; fix the URL or the proxy, then retry"
    )]
    NotTheCoordinator {
        /// The name of the call.
        call: &'static str,
        /// The HTTP status.
        status: u16,
        /// The first bytes of its body, as ASCII.
        begins: String,
    },
    /// The coordinator has a different store, or an older copy of the expected one. The request had no effect. Stop the
    /// job until an operator has resolved this.
    #[error(
        "the coordinator's store was {known} and now is {met}: an older copy was restored, or it is another store. \
         The request had no effect. Connect to the coordinator that has the current store. If that store is lost, \
         restore a backup, compare it with the sink and accept this job's clients"
    )]
    StoreChanged {
        /// The expected store.
        known: StoreIdentity,
        /// The store that responded.
        met: StoreIdentity,
    },
    /// The credential cannot read all of a listing that the caller needs. Grant the missing permission.
    #[error(
        "the listing of {call} is incomplete because the credential can read only {visible:?}; grant its token \
         `write` permission on \"<sink>.*\""
    )]
    PartlyHidden {
        /// The name of the call.
        call: &'static str,
        /// The name patterns that the credential can read.
        visible: Vec<String>,
    },
    /// The URL or the TLS configuration is invalid.
    #[error("invalid coordinator client configuration: {0}")]
    Setup(Cause),
}

/// The end of the message of a call that was given up.
pub(crate) fn tried(attempts: u64) -> String {
    if attempts > 1 { format!(" (tried {attempts} times)") } else { String::new() }
}

impl ApiError {
    /// The coordinator's error code, if there is one that this release knows.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Rejected(problem) => problem.code.known(),
            _ => None,
        }
    }
}

/// What the built-in connectors add to a [`Cause`].
pub trait CauseExt: Sized {
    /// Names the commands that resolve a source's error, such as "To read the new table, use `seek --to start`". A
    /// job appends this sentence to its error.
    #[must_use]
    fn with_remedy(self, remedy: &'static str) -> Self;

    /// Makes a job commit the records that its source has returned so far, before it handles this error of
    /// [`read`](crate::job::Source::read). A job always does that for a [temporary](Cause::temporary) error.
    #[must_use]
    fn after_commit(self) -> Self;

    /// Sets a version of the message without transaction ids or options, which a job prints beside its commands.
    #[must_use]
    fn with_summary(self, summary: String) -> Self;
}

impl CauseExt for Cause {
    fn with_remedy(mut self, remedy: &'static str) -> Self {
        Arc::make_mut(&mut self.0).remedy = Some(remedy);
        self
    }

    fn after_commit(mut self) -> Self {
        Arc::make_mut(&mut self.0).commits_first = true;
        self
    }

    fn with_summary(self, summary: String) -> Self {
        self.attach(Summary(summary))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_instructions_and_the_original_error_stay_unmasked() {
        let cause = Cause::new("token=a is wrong; run:").with_instructions(" CHECK (token = 'b')".to_owned());
        assert_eq!(cause.to_string(), "token=*** is wrong; run: CHECK (token = 'b')");
        assert_eq!(cause.as_error().to_string(), "token=a is wrong; run:");
    }
}

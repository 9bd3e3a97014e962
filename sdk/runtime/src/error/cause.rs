//! A cloneable error of any type, with the facts by which a job reacts to it.

use std::{any::Any, error::Error, fmt, sync::Arc, time::Duration};

use ratified_protocol::Escaped;
use thiserror::Error;

use super::sink::{ErrorScope, SinkError};
use crate::redact::{MAX_SHOWN_BYTES, redacted};

/// Any error. `?` converts standard errors, `anyhow::Error`, strings and [`Cause`] to it.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// A cloneable wrapper for any error. `Display` includes the chain of sources.
///
/// `Display` and `Debug` mask the logins and query values of URLs, bearer tokens, and fields such as `password` or
/// `access_token`. They also cut the text to 16 KiB. [`as_error`](Self::as_error) returns the unchanged error.
#[derive(Clone)]
pub struct Cause(pub(super) Arc<Details>);

/// The scope is stored here because `SinkError::Rejected` is a public tuple variant and cannot gain a field.
#[derive(Clone)]
pub(super) struct Details {
    error: Arc<dyn Error + Send + Sync>,
    pub(super) scope: ErrorScope,
    pub(super) record_index: Option<usize>,
    is_temporary: bool,
    is_lost: bool,
    /// Set by `CauseExt::after_commit`.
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
        if cause.is_temporary() {
            Self::new(Boxed(cause)).context("temporary failure")
        } else if cause.is_invalid_record() {
            Self::new(Boxed(cause)).context("invalid record")
        } else {
            Self::new(Boxed(cause))
        }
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
        let mut attachments: Vec<Arc<dyn Any + Send + Sync>> = Vec::new();
        if let Some(wait) = chain.clone().find_map(|error| error.downcast_ref::<Boxed>()?.0.retry_after()) {
            attachments.push(Arc::new(RetryAfter(wait)));
        }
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

    pub(super) fn details(&mut self) -> &mut Details {
        Arc::make_mut(&mut self.0)
    }

    /// Wraps an error that a later attempt may not meet, such as a lost connection. A job retries the call of a
    /// transform. For a source, a job reopens from its last commit.
    pub fn temporary(error: impl Into<BoxError>) -> Self {
        let mut cause = Self::new(error);
        cause.details().is_temporary = true;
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
        cause.details().scope = ErrorScope::Record;
        cause
    }

    /// Wraps the error of a source whose unread input is gone, as when messages expire. The job stops, and its `accept`
    /// command calls [`Source::relocate`](crate::job::Source::relocate).
    pub fn lost(error: impl Into<BoxError>) -> Self {
        let mut cause = Self::new(error);
        cause.details().is_lost = true;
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
        cause.details().attachments.push(Arc::new(value));
        cause
    }

    pub(crate) fn detach<T: Any>(mut self) -> Self {
        self.details().attachments.retain(|value| !value.is::<T>());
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
            self.details().position.get_or_insert(position);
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
        self.details().remedy = Some(remedy);
        self
    }

    fn after_commit(mut self) -> Self {
        self.details().commits_first = true;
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

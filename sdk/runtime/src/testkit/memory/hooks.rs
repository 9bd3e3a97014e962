//! Lets a test observe, delay or fail the calls of a memory sink.

use std::fmt;

use async_trait::async_trait;
use ratified_protocol::ClientName;

use crate::{connector::TxnContext, error::SinkError};

/// A method of a [`MemorySink`](super::MemorySink)'s writer or committer. It is displayed as the method's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum SinkMethod {
    /// [`SinkWriter::begin`](crate::SinkWriter::begin).
    Begin,
    /// [`SinkWriter::write`](crate::SinkWriter::write), and the methods that default to it.
    Write,
    /// [`SinkWriter::pre_commit`](crate::SinkWriter::pre_commit).
    PreCommit,
    /// [`SinkWriter::decide`](crate::SinkWriter::decide).
    Decide,
    /// [`SinkCommitter::commit`](crate::SinkCommitter::commit).
    Commit,
    /// [`SinkCommitter::abort`](crate::SinkCommitter::abort).
    Abort,
    /// [`SinkCommitter::settle`](crate::SinkCommitter::settle).
    Settle,
    /// [`SinkCommitter::list_staged`](crate::SinkCommitter::list_staged).
    ListStaged,
    /// [`SinkCommitter::list_visible`](crate::SinkCommitter::list_visible).
    ListVisible,
    /// [`SinkCommitter::fence`](crate::SinkCommitter::fence).
    Fence,
}

impl fmt::Display for SinkMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Begin => "begin",
            Self::Write => "write",
            Self::PreCommit => "pre_commit",
            Self::Decide => "decide",
            Self::Commit => "commit",
            Self::Abort => "abort",
            Self::Settle => "settle",
            Self::ListStaged => "list_staged",
            Self::ListVisible => "list_visible",
            Self::Fence => "fence",
        })
    }
}

/// One call, as [`MemoryHooks`] receive it.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct SinkCall<'a> {
    /// The method that was called.
    pub method: SinkMethod,
    /// The client that the call concerns.
    pub client: &'a ClientName,
    /// The transaction; `None` for the listings and for `fence`.
    pub txn: Option<&'a TxnContext>,
}

impl<'a> SinkCall<'a> {
    pub(super) fn of_txn(method: SinkMethod, txn: &'a TxnContext) -> Self {
        Self { method, client: &txn.client, txn: Some(txn) }
    }

    pub(super) fn of_client(method: SinkMethod, client: &'a ClientName) -> Self {
        Self { method, client, txn: None }
    }
}

/// Code that runs in each call of a [`MemorySink`](super::MemorySink), in the order of the methods below. Every default
/// does nothing. The sink is not locked while a hook runs.
///
/// ```
/// use ratified::{author::SinkError, testkit::{MemoryHooks, MemorySink, SinkCall}};
///
/// struct NoNegatives;
///
/// impl MemoryHooks<i64> for NoNegatives {
///     fn check_records(&self, _: SinkCall<'_>, records: &[i64]) -> Result<(), SinkError> {
///         match records.iter().position(|number| *number < 0) {
///             Some(index) => Err(SinkError::invalid_record("negative number").at_record(index)),
///             None => Ok(()),
///         }
///     }
/// }
///
/// let sink = MemorySink::new().hooks(NoNegatives);
/// ```
#[async_trait]
pub trait MemoryHooks<R>: Send + Sync + 'static {
    /// Runs first, and may delay the call.
    ///
    /// # Errors
    /// The call returns the error and has no effect.
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        let _ = call;
        Ok(())
    }

    /// Validates the batch of a `write`, or all records that a `pre_commit` flushes.
    ///
    /// # Errors
    /// The call returns the error and has no effect.
    fn check_records(&self, call: SinkCall<'_>, records: &[R]) -> Result<(), SinkError> {
        let _ = (call, records);
        Ok(())
    }

    /// Runs when the call has taken effect, or has failed with `error`. It may delay the response. It does not run
    /// after an error of [`before`](Self::before) or of [`fail_next`](super::MemorySink::fail_next).
    ///
    /// # Errors
    /// The call returns the error but keeps its effect, as when a response is lost.
    async fn after(&self, call: SinkCall<'_>, error: Option<&SinkError>) -> Result<(), SinkError> {
        let _ = (call, error);
        Ok(())
    }
}

pub(super) struct NoHooks;

impl<R> MemoryHooks<R> for NoHooks {}

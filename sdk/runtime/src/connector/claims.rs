//! The records by which a job notices a second copy of itself, and a destination that has lost commits.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use ratified_protocol::{ClientName, TxnId};

use super::{Key, Place};
use crate::error::SinkError;

const PROBE: &str = "probe";

/// A few small records of one client, kept in the destination apart from its output. The runtime defines the records
/// and the protocol; see [`SinkCommitter::claims`](super::SinkCommitter::claims).
///
/// * Keys have up to 100 characters of `a-z 0-9 _ -`. Values have up to 100 KiB and may be empty.
/// * The store must be strongly consistent: a call sees every call that returned before it, also of other processes.
/// * It must share the fate of the data. A backup, replica or deletion of the destination includes these records.
/// * Only [`put`](Self::put) may create anything. Before that, the store is empty.
/// * A `put` must be durable no later than the sink's next `pre_commit` or `commit`. If the key
///   [needs a flush](Claims::needs_flush), it must be durable when it returns.
///
/// Every call is idempotent. [`SinkError::Retry`] is retried, and any other error stops the job.
///
/// The testkit checks a sink's store. For a sink without one, it lists the gap in `Report::missing_guarantees` without
/// failing, and the job's `status` command shows a note.
#[async_trait]
#[allow(clippy::missing_errors_doc, reason = "the trait documents the errors of all methods")]
pub trait ClaimStore: Send + Sync + 'static {
    /// Lists the keys, in any order. Without a [`CommitRecord`](super::CommitRecord), a job calls this three times per
    /// checkpoint.
    async fn list(&self) -> Result<Vec<String>, SinkError>;

    /// Reads a record; `None` if it does not exist.
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError>;

    /// Writes a record, replacing any of that key. A concurrent `get` should return the old value or the new one,
    /// because commands read heartbeats while they change.
    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError>;

    /// Removes a record, if it exists.
    async fn delete(&self, key: &str) -> Result<(), SinkError>;

    /// The clients that have records in the same place, which may include this one. A job without a position reads
    /// their last commits, to notice that it was renamed. The default knows none.
    async fn clients(&self) -> Result<Vec<ClientName>, SinkError> {
        Ok(Vec::new())
    }

    /// Removes the epoch that [`fence`](super::SinkCommitter::fence) stored, because it came from another coordinator.
    /// The default does nothing.
    async fn forget_epoch(&self) -> Result<(), SinkError> {
        Ok(())
    }

    /// Removes the client's commit markers for the `reset` command, and none of its output. The default does nothing.
    async fn forget_commits(&self) -> Result<(), SinkError> {
        Ok(())
    }

    /// Tells a dead-letter sink that a job without a disk resumes after the commit `last`, or from the start.
    ///
    /// A restore may have removed later commits from the whole destination. The job writes their letters again, so a
    /// sink whose own records outlive a restore must stop reporting those commits as lost. It must still report the
    /// loss of `last` or of an earlier commit. The default does nothing.
    async fn resume_after(&self, last: Option<TxnId>) -> Result<(), SinkError> {
        let _ = last;
        Ok(())
    }
}

/// A [`ClaimStore`] and its location.
#[derive(Clone)]
pub struct Claims {
    pub(crate) place: Place,
    pub(crate) store: Arc<dyn ClaimStore>,
    /// `false` for a dead-letter sink, whose output users delete freely. Such a store only takes part in cleanups.
    pub(crate) is_guarded: bool,
    /// Another member of the same composite has no claims.
    pub(crate) is_partial: bool,
    /// See `ClaimsExt::checked_by_commit`.
    pub(crate) is_checked_by_commit: bool,
}

impl Claims {
    pub(crate) const PAUSE: &str = "pause";

    /// `place` identifies the store. Missing records are a loss in the place of the last commit, and a move anywhere
    /// else.
    pub fn new(place: Place, store: impl ClaimStore) -> Self {
        Self { place, store: Arc::new(store), is_guarded: true, is_partial: false, is_checked_by_commit: false }
    }

    /// The records.
    pub fn store(&self) -> &dyn ClaimStore {
        &*self.store
    }

    /// Whether this record decides a commit or an epoch of a job that keeps its state in the destination.
    pub fn is_decision(key: &str) -> bool {
        matches!(Key::parse(key), Some(Key::Head(_)))
    }

    /// Whether this record must be durable when its `put` returns. That applies to decisions, and to a job's pause.
    pub fn needs_flush(key: &str) -> bool {
        Self::is_decision(key) || key == Self::PAUSE
    }

    /// Checks the permission to write and delete records, with one that the runtime ignores.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn probe(&self) -> Result<(), SinkError> {
        self.store.put(PROBE, &[]).await?;
        self.store.delete(PROBE).await
    }
}

impl fmt::Debug for Claims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claims").field("place", &self.place).finish_non_exhaustive()
    }
}

/// What a built-in sink declares about its [`Claims`].
pub trait ClaimsExt: Sized {
    /// Declares that the sink's `commit` fails with a loss if the destination lacks the previous commit. A job that has
    /// checked the records before its decision then publishes without listing them again.
    #[must_use]
    fn checked_by_commit(self) -> Self;

    /// Replaces the store with one that wraps it.
    #[must_use]
    fn map_store<S: ClaimStore>(self, wrap: impl FnOnce(Arc<dyn ClaimStore>) -> S) -> Self;
}

impl ClaimsExt for Claims {
    fn map_store<S: ClaimStore>(self, wrap: impl FnOnce(Arc<dyn ClaimStore>) -> S) -> Self {
        Self { store: Arc::new(wrap(self.store)), ..self }
    }

    fn checked_by_commit(self) -> Self {
        Self { is_checked_by_commit: true, ..self }
    }
}

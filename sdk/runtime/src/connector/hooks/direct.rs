//! The hooks of a sink with atomic transactions.

use std::time::Duration;

use async_trait::async_trait;

use super::JoiningLetters;
use crate::{
    connector::direct::{CommittedPosition, DirectSink, Marker},
    error::SinkError,
};

/// See [`DirectSink::hooks`].
#[async_trait]
pub trait DirectHooks: DirectSink {
    /// Looks up facts that [`capabilities`](DirectSink::capabilities) reports from then on, such as the name under
    /// which a target was recorded. It is called before a client is opened or inspected, and must write nothing. The
    /// default does nothing.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn resolve_targets(&self) -> Result<(), SinkError> {
        Ok(())
    }

    /// Like [`begin`](DirectSink::begin), for the transaction whose commit decides a checkpoint. The sink may add the
    /// objects of [`StateStore::put_for_commit`](crate::job::StateStore::put_for_commit) to it. The default calls
    /// `begin`.
    ///
    /// # Errors
    /// As for `begin`.
    async fn begin_deciding(&self, key: &str) -> Result<Self::Transaction, SinkError> {
        self.begin(key).await
    }

    /// Like [`begin_deciding`](Self::begin_deciding), on condition that the marker still has this value and the target
    /// this [id](DirectSink::target_id). A sink that checks both while it begins saves two reads per commit.
    ///
    /// Return `None` if either differs, or after any error. The SDK then reads them, and calls `begin_deciding`. That
    /// is the default.
    async fn begin_if_unchanged(&self, key: &str, marker: &str, target_id: Option<&str>) -> Option<Self::Transaction> {
        let _ = (key, marker, target_id);
        None
    }

    /// Whether the sink stores the two [parts](crate::spi::MarkerRows) of a marker as separate rows, and implements
    /// [`replace_base`](Self::replace_base). A job's first direct commit then gives its marker a
    /// [commit row](crate::spi::commit_row). Default: `false`.
    fn has_commit_row(&self) -> bool {
        false
    }

    /// Replaces a marker's base by compare-and-set. The same transaction overwrites the start of its commit row with
    /// `token`, whatever that row holds.
    ///
    /// # Errors
    /// As for [`commit`](DirectSink::commit).
    async fn replace_base(&self, _base: Marker<'_>, _token: &[u8]) -> Result<(), SinkError> {
        Err(SinkError::unusable(format!("{} has a marker with a commit row, but cannot store one", self.destination())))
    }

    /// Reports the position from which a deciding transaction continues, before its first write. It is called only if
    /// the sink [tracks the position](crate::spi::CapabilitiesExt::tracks_position). The default does nothing.
    fn begins_at(&self, transaction: &mut Self::Transaction, position: &CommittedPosition) {
        let _ = (transaction, position);
    }

    /// See [`WriterHooks::time_waited`](super::WriterHooks::time_waited).
    fn time_waited(&self, _transaction: &Self::Transaction) -> Duration {
        Duration::ZERO
    }

    /// See [`WriterRecordHooks::try_write_except`](super::WriterRecordHooks::try_write_except).
    ///
    /// # Errors
    /// As for [`try_write`](DirectSink::try_write), which the default calls.
    async fn try_write_except(
        &self,
        transaction: &mut Self::Transaction,
        records: &[Self::Record],
        _rejected: &mut Vec<(usize, SinkError)>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        self.try_write(transaction, records).await
    }

    /// See [`WriterRecordHooks::offer_letters`](super::WriterRecordHooks::offer_letters).
    ///
    /// # Errors
    /// Any error ends the transaction.
    async fn offer_letters(&self, _letters: Vec<Self::Record>) -> Result<Option<JoiningLetters>, SinkError> {
        Ok(None)
    }

    /// Keeps the letters for the [`commit`](DirectSink::commit) of a flushed transaction. See
    /// [`WriterRecordHooks::add_letters`](super::WriterRecordHooks::add_letters).
    fn add_letters(&self, _transaction: &mut Self::Transaction, _letters: JoiningLetters) -> bool {
        false
    }

    /// Like [`target_id`](DirectSink::target_id), for a sink that keeps that id with the marker of this key. It is
    /// called after [`marker`](DirectSink::marker). The default calls `target_id`.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn target_id_for(&self, key: &str) -> Result<Option<String>, SinkError> {
        let _ = key;
        self.target_id().await
    }

    /// Whether an earlier [`target_id`](DirectSink::target_id) is that of a table which the program no longer names.
    /// The job then continues in the present table, instead of reporting it as recreated. Default: `false`.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn is_other_target(&self, id: &str) -> Result<bool, SinkError> {
        let _ = id;
        Ok(false)
    }

    /// Removes a marker that the `reset` command has emptied, with whatever retains it. The default does nothing.
    ///
    /// # Errors
    /// The command fails, and can be repeated.
    async fn remove_marker(&self, key: &str) -> Result<(), SinkError> {
        let _ = key;
        Ok(())
    }
}

pub(crate) async fn begin_deciding<S: DirectSink>(sink: &S, key: &str) -> Result<S::Transaction, SinkError> {
    match sink.hooks() {
        Some(hooks) => hooks.begin_deciding(key).await,
        None => sink.begin(key).await,
    }
}

pub(crate) async fn target_id(sink: &impl DirectSink, key: &str) -> Result<Option<String>, SinkError> {
    match sink.hooks() {
        Some(hooks) => hooks.target_id_for(key).await,
        None => sink.target_id().await,
    }
}

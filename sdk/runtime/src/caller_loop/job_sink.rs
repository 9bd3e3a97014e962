//! The typed API of a self-checkpointing sink.

use std::{fmt::Debug, marker::PhantomData};

use ratified_protocol::TxnId;
use serde::{Serialize, de::DeserializeOwned};

use super::own_loop::{OwnLoop, with_remedy};
use crate::{
    commit::{OpenReport, RuntimeError},
    connector::{
        TwoPhaseSink,
        position::{PositionError, decode_position, encode_position},
    },
};

/// A sink for a program that reads its input in its own loop. It commits records together with their source position.
/// Create one with [`JobSink::named`], or with a [`JobSinkBuilder`](crate::JobSinkBuilder). Each source split needs its
/// own, so rescaling moves whole splits.
///
/// Calls are not cancellation-safe: dropping a call's future stops the runtime.
///
/// After a cancelled or failed call, all calls fail until you [`reopen`](Self::reopen) the sink. Then replay from the
/// committed position.
///
/// Use either `commit_position` and `committed_position`, or `commit` and `position` for raw bytes. Do not mix the two
/// forms.
///
/// One sink can serve several partitions, with a position such as `BTreeMap<u32, u64>`. With one sink per partition, a
/// partition can move to another host if the sinks use a shared coordinator. The process that opens a name last owns
/// it. If a former owner might open late, pass the assignment's number as `generation`.
///
/// # A rejected record
/// If the sink rejects a record, the error is a [`RuntimeError::Sink`]. Its
/// [`record_index`](crate::SinkError::record_index) counts the records written since the last commit, from 0. Call
/// [`reopen`](Self::reopen), and write the others again.
///
/// To find the record, the sink keeps up to 100,000 records or 20 MiB of the open transaction, and stages them again.
/// The index may be absent for a larger transaction, or for a custom two-phase sink.
///
/// # Logging
/// The SDK logs the start and the end of an outage through `tracing`. Without a subscriber, it prints them to stderr.
pub struct JobSink<S: TwoPhaseSink> {
    inner: OwnLoop,
    sink: PhantomData<fn() -> S>,
}

impl<S: TwoPhaseSink> JobSink<S> {
    pub(crate) fn new(inner: OwnLoop) -> Self {
        Self { inner, sink: PhantomData }
    }

    /// The recovery that `open` performed.
    pub fn report(&self) -> &OpenReport {
        self.inner.sink.report()
    }

    /// The position of the last commit: where the source must be read from. `None` at a first start.
    pub fn position(&self) -> Option<&[u8]> {
        self.inner.position()
    }

    /// The position of the last [`commit_position`](Self::commit_position). `None` at a first start.
    ///
    /// # Errors
    /// [`RuntimeError::Undecodable`] if the stored position is not a `P`.
    pub fn committed_position<P: DeserializeOwned>(&self) -> Result<Option<P>, RuntimeError> {
        self.position().filter(|bytes| !bytes.is_empty()).map(decode_position).transpose().map_err(invalid_position)
    }

    /// Buffers a record, so its error may surface in a later call. Waits while `max_pending` commits are outstanding.
    ///
    /// # Errors
    /// Sticky: see [`RuntimeError`].
    pub async fn write(&mut self, record: S::Record) -> Result<(), RuntimeError> {
        let transactions = &mut self.inner.sink.transactions;
        transactions.enter().map_err(with_remedy)?;
        match transactions.try_buffer(record) {
            Some(records) => self.inner.write(records).await,
            None => Ok(()),
        }
    }

    /// Commits the records since the last commit together with the source position. On return the decision is final,
    /// and the data is published in the background. Without records, only the position is stored. Returns `None` if
    /// that is unchanged too.
    ///
    /// # Errors
    /// Sticky: see [`RuntimeError`].
    pub async fn commit(&mut self, position: &[u8]) -> Result<Option<TxnId>, RuntimeError> {
        self.inner.commit(position).await
    }

    /// Like [`commit`](Self::commit), for a position of any serde type, such as an offset or a map of offsets.
    ///
    /// # Errors
    /// As `commit`, or [`RuntimeError::Undecodable`] if the position would not deserialize to an equal value.
    pub async fn commit_position<P>(&mut self, position: &P) -> Result<Option<TxnId>, RuntimeError>
    where
        P: Serialize + DeserializeOwned + PartialEq + Debug,
    {
        self.commit(&encode_position(position).map_err(invalid_position)?).await
    }

    /// Recovers from a [temporary](RuntimeError::is_temporary) error or a rejected record: discards the uncommitted
    /// records, waits out the outage and finishes pending commits. Afterwards, read the input again from the
    /// [position](Self::position), which may be that of the commit that failed.
    ///
    /// It never takes the client back from a newer process. Unlike the first `open`, which fails after `open_deadline`,
    /// it waits without limit. A standby that was fenced waits here for its next turn.
    ///
    /// # Errors
    /// A permanent error, or [`RuntimeError::Fenced`] if another process has opened the client meanwhile.
    pub async fn reopen(&mut self) -> Result<(), RuntimeError> {
        self.inner.reopen().await
    }

    /// The newest visible and acknowledged transaction. Its position can be acknowledged to the source.
    pub fn finished(&self) -> Option<TxnId> {
        self.inner.sink.finished()
    }

    /// The number of this runtime's commits that were already published.
    pub fn already_committed(&self) -> u64 {
        self.inner.sink.already_committed()
    }

    /// Waits until every commit is visible and acknowledged.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped.
    pub async fn flush_commits(&self) -> Result<(), RuntimeError> {
        self.inner.flush_commits().await
    }

    /// Aborts the OPEN transaction and waits up to `close_deadline` for outstanding commits.
    ///
    /// # Errors
    /// The error of a commit that failed in the background, [`RuntimeError::Unflushed`] if records after the last
    /// commit were discarded, or [`RuntimeError::CloseIncomplete`].
    pub async fn close(self) -> Result<(), RuntimeError> {
        self.inner.close().await
    }
}

fn invalid_position(error: PositionError) -> RuntimeError {
    RuntimeError::Undecodable { what: "position", why: error.to_string() }
}

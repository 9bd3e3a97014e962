//! Forwards every call of a sink, so that a wrapper implements only the calls that it changes.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};

use super::{
    Capabilities, Claims, Committed, Decider, RecordSize, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext,
    WriterHooks, hooks,
};
use crate::{
    connector::{SinkRecordHooks, WriterRecordHooks, hooks::JoiningLetters},
    error::SinkError,
};

/// The calls that a [`Wrapped`] sink lets you intercept. Each default calls the inner sink.
///
/// ```
/// use async_trait::async_trait;
/// use ratified::author::{Committed, SinkCommitter, SinkError, TwoPhaseSink, TxnContext, Wrapped, Wrapper};
///
/// struct Logged;
///
/// #[async_trait]
/// impl<S: TwoPhaseSink> Wrapper<S> for Logged {
///     async fn commit(
///         &self,
///         inner: &S::Committer,
///         txn: &TxnContext,
///         handle: &S::Handle,
///     ) -> Result<Committed, SinkError> {
///         let committed = inner.commit(txn, handle).await?;
///         println!("{}: {committed:?}", txn.txn_id);
///         Ok(committed)
///     }
/// }
///
/// fn logged<S: TwoPhaseSink>(sink: S) -> impl TwoPhaseSink<Record = S::Record> {
///     Wrapped::new(sink, Logged)
/// }
/// ```
#[async_trait]
#[allow(clippy::missing_errors_doc, reason = "each method has the errors of the call that it intercepts")]
pub trait Wrapper<S: TwoPhaseSink>: Send + Sync + 'static {
    /// Intercepts [`TwoPhaseSink::writer`].
    async fn writer(&self, inner: &S) -> Result<S::Writer, SinkError> {
        inner.writer().await
    }

    /// Intercepts [`TwoPhaseSink::direct_writer`].
    async fn direct_writer(&self, inner: &S) -> Result<Option<Decider<S::Writer>>, SinkError> {
        inner.direct_writer().await
    }

    /// Intercepts [`TwoPhaseSink::committer`].
    async fn committer(&self, inner: &S) -> Result<S::Committer, SinkError> {
        inner.committer().await
    }

    /// Intercepts [`SinkWriter::begin`].
    async fn begin(&self, inner: &mut S::Writer, txn: &TxnContext) -> Result<S::Handle, SinkError> {
        inner.begin(txn).await
    }

    /// Runs before each write. An error keeps the batch from the inner sink.
    fn before_write(&self, txn: &TxnContext, records: &[S::Record]) -> Result<(), SinkError> {
        let _ = (txn, records);
        Ok(())
    }

    /// Intercepts [`SinkWriter::pre_commit`].
    async fn pre_commit(
        &self,
        inner: &mut S::Writer,
        txn: &TxnContext,
        handle: &mut S::Handle,
    ) -> Result<(), SinkError> {
        inner.pre_commit(txn, handle).await
    }

    /// Intercepts [`SinkWriter::decide`].
    async fn decide(&self, inner: &mut S::Writer, txn: &TxnContext, handle: &S::Handle) -> Result<(), SinkError> {
        inner.decide(txn, handle).await
    }

    /// Intercepts [`SinkCommitter::settle`].
    async fn settle(
        &self,
        inner: &S::Committer,
        txn: &TxnContext,
        handle: &S::Handle,
    ) -> Result<Option<Outcome>, SinkError> {
        inner.settle(txn, handle).await
    }

    /// Intercepts [`SinkCommitter::commit`].
    async fn commit(&self, inner: &S::Committer, txn: &TxnContext, handle: &S::Handle) -> Result<Committed, SinkError> {
        inner.commit(txn, handle).await
    }

    /// Intercepts [`SinkCommitter::abort`].
    async fn abort(&self, inner: &S::Committer, txn: &TxnContext, handle: Option<&S::Handle>) -> Result<(), SinkError> {
        inner.abort(txn, handle).await
    }

    /// Intercepts [`SinkCommitter::verify_committed`].
    async fn verify_committed(
        &self,
        inner: &S::Committer,
        txn: &TxnContext,
        handle: Option<&S::Handle>,
    ) -> Result<(), SinkError> {
        inner.verify_committed(txn, handle).await
    }
}

/// A sink with a [`Wrapper`] around it. It keeps the inner sink's capabilities, handles and optional methods.
///
/// A wrapper that changes the record or handle type must implement the three sink traits itself. A method that it does
/// not forward silently uses its default. `testkit::wrapper_keeps_optional_methods` lists every capability and method
/// that such a wrapper drops.
#[derive(Debug)]
pub struct Wrapped<S, W> {
    inner: S,
    wrapper: Arc<W>,
}

impl<S: TwoPhaseSink, W: Wrapper<S>> Wrapped<S, W> {
    /// Wraps a sink.
    pub fn new(inner: S, wrapper: W) -> Self {
        Self { inner, wrapper: Arc::new(wrapper) }
    }
}

#[async_trait]
impl<S: TwoPhaseSink, W: Wrapper<S>> TwoPhaseSink for Wrapped<S, W> {
    type Record = S::Record;
    type Handle = S::Handle;
    type Writer = WrappedWriter<S, W>;
    type Committer = WrappedCommitter<S, W>;

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        Ok(WrappedWriter { inner: self.wrapper.writer(&self.inner).await?, wrapper: self.wrapper.clone() })
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Self::Writer>>, SinkError> {
        let decider = self.wrapper.direct_writer(&self.inner).await?;
        Ok(decider.map(|decider| decider.map(|inner| WrappedWriter { inner, wrapper: self.wrapper.clone() })))
    }

    async fn committer(&self) -> Result<Self::Committer, SinkError> {
        Ok(WrappedCommitter { inner: self.wrapper.committer(&self.inner).await?, wrapper: self.wrapper.clone() })
    }

    fn record_hooks(&self) -> Option<&dyn SinkRecordHooks<Self::Record>> {
        Some(self)
    }
}

impl<S: TwoPhaseSink, W: Wrapper<S>> SinkRecordHooks<S::Record> for Wrapped<S, W> {
    fn record_size(&self, record: &S::Record) -> Option<RecordSize> {
        self.inner.record_hooks()?.record_size(record)
    }
}

/// The writer of a [`Wrapped`] sink.
pub struct WrappedWriter<S: TwoPhaseSink, W> {
    inner: S::Writer,
    wrapper: Arc<W>,
}

impl<S: TwoPhaseSink, W> fmt::Debug for WrappedWriter<S, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WrappedWriter").finish_non_exhaustive()
    }
}

#[async_trait]
impl<S: TwoPhaseSink, W: Wrapper<S>> SinkWriter for WrappedWriter<S, W> {
    type Record = S::Record;
    type Handle = S::Handle;

    fn hooks(&self) -> &dyn WriterHooks {
        self.inner.hooks()
    }

    async fn begin(&mut self, txn: &TxnContext) -> Result<S::Handle, SinkError> {
        self.wrapper.begin(&mut self.inner, txn).await
    }

    async fn write(
        &mut self,
        txn: &TxnContext,
        handle: &mut S::Handle,
        records: Vec<S::Record>,
    ) -> Result<(), SinkError> {
        self.wrapper.before_write(txn, &records)?;
        self.inner.write(txn, handle, records).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut S::Handle) -> Result<(), SinkError> {
        self.wrapper.pre_commit(&mut self.inner, txn, handle).await
    }

    async fn decide(&mut self, txn: &TxnContext, handle: &S::Handle) -> Result<(), SinkError> {
        self.wrapper.decide(&mut self.inner, txn, handle).await
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

#[async_trait]
impl<S: TwoPhaseSink, W: Wrapper<S>> WriterRecordHooks for WrappedWriter<S, W> {
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut S::Handle,
        records: &mut Vec<S::Record>,
    ) -> Result<(), SinkError> {
        self.wrapper.before_write(txn, records)?;
        hooks::write_borrowed(&mut self.inner, txn, handle, records).await
    }

    fn check_record(&mut self, record: &S::Record) -> Result<(), SinkError> {
        hooks::check_record(&mut self.inner, record)
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut S::Handle,
        records: &mut Vec<S::Record>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        if let Err(error) = self.wrapper.before_write(txn, records) {
            return Ok(Err(error));
        }
        hooks::try_write(&mut self.inner, txn, handle, records).await
    }

    async fn try_write_except(
        &mut self,
        txn: &TxnContext,
        handle: &mut S::Handle,
        records: &mut Vec<S::Record>,
        rejected: &mut Vec<(usize, SinkError)>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        let Some(hooks) = self.inner.record_hooks() else { return self.try_write(txn, handle, records).await };
        if let Err(error) = self.wrapper.before_write(txn, records) {
            return Ok(Err(error));
        }
        hooks.try_write_except(txn, handle, records, rejected).await
    }

    async fn undo_write(&mut self, txn: &TxnContext, handle: &mut S::Handle) -> Result<(), SinkError> {
        hooks::undo_write(&mut self.inner, txn, handle).await
    }

    // `offer_letters` is not forwarded, because the wrapper of a dead-letter sink would then see none of its commits.
    async fn add_letters(&mut self, txn: &TxnContext, letters: JoiningLetters) -> Result<bool, SinkError> {
        let Some(hooks) = self.inner.record_hooks() else { return Ok(false) };
        hooks.add_letters(txn, letters).await
    }
}

/// The committer of a [`Wrapped`] sink.
pub struct WrappedCommitter<S: TwoPhaseSink, W> {
    inner: S::Committer,
    wrapper: Arc<W>,
}

impl<S: TwoPhaseSink, W> Clone for WrappedCommitter<S, W> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), wrapper: self.wrapper.clone() }
    }
}

impl<S: TwoPhaseSink, W> fmt::Debug for WrappedCommitter<S, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WrappedCommitter").finish_non_exhaustive()
    }
}

#[async_trait]
impl<S: TwoPhaseSink, W: Wrapper<S>> SinkCommitter for WrappedCommitter<S, W> {
    type Handle = S::Handle;

    async fn commit(&self, txn: &TxnContext, handle: &S::Handle) -> Result<Committed, SinkError> {
        self.wrapper.commit(&self.inner, txn, handle).await
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&S::Handle>) -> Result<(), SinkError> {
        self.wrapper.abort(&self.inner, txn, handle).await
    }

    async fn settle(&self, txn: &TxnContext, handle: &S::Handle) -> Result<Option<Outcome>, SinkError> {
        self.wrapper.settle(&self.inner, txn, handle).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        self.inner.list_staged(client).await
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        self.inner.list_visible(client).await
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&S::Handle>) -> Result<(), SinkError> {
        self.wrapper.verify_committed(&self.inner, txn, handle).await
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        self.inner.fence(client, epoch).await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        self.inner.claims(client)
    }
}

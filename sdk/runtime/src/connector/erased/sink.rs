//! The sink traits without their types. Only `commit_output` has a default, so an implementation can omit no other.

use std::{any::Any, fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};
use serde::de::DeserializeOwned;

use super::{AnyBlockFormat, AnyHandle, Batch, BatchSize, Erased, Handle, typed};
use crate::{
    connector::{
        Capabilities, Claims, Committed, Decider, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext,
        WriterCapabilities,
        hooks::{self, JoiningLetters},
    },
    error::SinkError,
};

/// The records that a batch was staged without, by index. See `WriterRecordHooks::try_write_except`.
pub(crate) type Rejected = Vec<(usize, SinkError)>;

#[async_trait]
pub(crate) trait DynSink: Send + Sync {
    fn capabilities(&self) -> Capabilities;
    fn measure(&self, records: &Batch) -> BatchSize;
    /// Encodes the records of the job's source as *blocks* in the sink's own format, and includes the job's transform.
    fn block_format(&self) -> Option<AnyBlockFormat>;
    async fn writer(&self) -> Result<Box<dyn DynWriter>, SinkError>;
    async fn direct_writer(&self) -> Result<Option<Decider<Box<dyn DynWriter>>>, SinkError>;
    async fn committer(&self) -> Result<Arc<dyn DynCommitter>, SinkError>;
}

impl fmt::Debug for dyn DynSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sink").field(&self.capabilities().described()).finish()
    }
}

#[async_trait]
pub(crate) trait DynWriter: Send {
    fn capabilities(&self) -> WriterCapabilities;
    async fn begin(&mut self, txn: &TxnContext) -> Result<Handle, SinkError>;
    async fn write(&mut self, txn: &TxnContext, handle: &mut Handle, records: Batch) -> Result<(), SinkError>;
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut Handle,
        records: &mut Batch,
    ) -> Result<(), SinkError>;
    fn check_record(&mut self, record: &dyn Any) -> Result<(), SinkError>;
    /// Leaves `records` unchanged.
    fn accepts_all(&mut self, records: &mut Batch) -> bool;
    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut Handle,
        records: &mut Batch,
        rejected: Option<&mut Rejected>,
    ) -> Result<Result<(), SinkError>, SinkError>;
    async fn undo_write(&mut self, txn: &TxnContext, handle: &mut Handle) -> Result<(), SinkError>;
    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut Handle) -> Result<(), SinkError>;
    async fn offer_letters(&mut self, txn: &TxnContext, letters: Batch) -> Result<Option<JoiningLetters>, SinkError>;
    async fn add_letters(&mut self, txn: &TxnContext, letters: JoiningLetters) -> Result<bool, SinkError>;
    async fn decide(&mut self, txn: &TxnContext, handle: &Handle) -> Result<(), SinkError>;
    /// Whether a sink besides the deciding one has staged a part of the transaction.
    fn has_other_parts(&self) -> bool;
    fn is_full(&self) -> bool;
    fn staged_bytes(&self) -> u64;
    fn time_waited(&self) -> Duration;
}

#[async_trait]
pub(crate) trait DynCommitter: Send + Sync {
    /// The committer of the main destination, if this one also has a dead-letter sink.
    fn without_letters(&self) -> Option<Arc<dyn DynCommitter>>;
    fn decode_handle(&self, json: &[u8]) -> serde_json::Result<Handle>;
    async fn commit(&self, txn: &TxnContext, handle: &Handle) -> Result<Committed, SinkError>;
    /// Like `commit`, without the dead letters.
    async fn commit_output(&self, txn: &TxnContext, handle: &Handle) -> Result<Committed, SinkError> {
        self.commit(txn, handle).await
    }
    async fn abort(&self, txn: &TxnContext, handle: Option<&Handle>) -> Result<(), SinkError>;
    async fn settle(&self, txn: &TxnContext, handle: &Handle) -> Result<Option<Outcome>, SinkError>;
    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError>;
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError>;
    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&Handle>) -> Result<(), SinkError>;
    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError>;
    fn claims(&self, client: &ClientName) -> Vec<Claims>;
}

pub(crate) fn erase_sink<S: TwoPhaseSink>(sink: Arc<S>) -> Arc<dyn DynSink> {
    Arc::new(Erased(sink))
}

struct ErasedWriter<W> {
    writer: W,
    has_record_hooks: bool,
}

fn erase_writer<W: SinkWriter<Handle: AnyHandle>>(mut writer: W) -> Box<dyn DynWriter> {
    let has_record_hooks = writer.record_hooks().is_some();
    Box::new(ErasedWriter { writer, has_record_hooks })
}

#[async_trait]
impl<S: TwoPhaseSink> DynSink for Erased<Arc<S>> {
    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn measure(&self, records: &Batch) -> BatchSize {
        let hooks = self.0.record_hooks();
        BatchSize::of(records.as_slice(), |record| hooks?.record_size(record))
    }

    fn block_format(&self) -> Option<AnyBlockFormat> {
        None
    }

    async fn writer(&self) -> Result<Box<dyn DynWriter>, SinkError> {
        self.0.writer().await.map(erase_writer)
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Box<dyn DynWriter>>>, SinkError> {
        Ok(self.0.direct_writer().await?.map(|decider| decider.map(erase_writer)))
    }

    async fn committer(&self) -> Result<Arc<dyn DynCommitter>, SinkError> {
        Ok(Arc::new(Erased(self.0.committer().await?)))
    }
}

#[async_trait]
impl<W: SinkWriter<Handle: AnyHandle>> DynWriter for ErasedWriter<W> {
    fn capabilities(&self) -> WriterCapabilities {
        let capabilities = self.writer.hooks().capabilities();
        // A wrapper may forward the inner writer's capabilities without its `undo_write`.
        capabilities.can_undo(capabilities.can_undo && self.has_record_hooks)
    }

    async fn begin(&mut self, txn: &TxnContext) -> Result<Handle, SinkError> {
        self.writer.begin(txn).await.map(Handle::new)
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut Handle, records: Batch) -> Result<(), SinkError> {
        self.writer.write(txn, handle.typed_mut(), records.into_vec()).await
    }

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut Handle,
        records: &mut Batch,
    ) -> Result<(), SinkError> {
        if let Some(blocks) = records.blocks() {
            let blocks = blocks.to_vec();
            let hooks = self.writer.record_hooks().ok_or_else(hooks::cannot_write_blocks)?;
            return hooks.write_blocks(txn, handle.typed_mut(), &blocks).await;
        }
        hooks::write_borrowed(&mut self.writer, txn, handle.typed_mut(), records.as_vec()).await
    }

    fn check_record(&mut self, record: &dyn Any) -> Result<(), SinkError> {
        hooks::check_record(&mut self.writer, typed(record))
    }

    fn accepts_all(&mut self, records: &mut Batch) -> bool {
        self.writer.record_hooks().is_some_and(|hooks| hooks.accepts_all(records.as_slice()))
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut Handle,
        records: &mut Batch,
        rejected: Option<&mut Rejected>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        match self.writer.record_hooks().zip(rejected) {
            Some((hooks, rejected)) => {
                hooks.try_write_except(txn, handle.typed_mut(), records.as_vec(), rejected).await
            }
            None => hooks::try_write(&mut self.writer, txn, handle.typed_mut(), records.as_vec()).await,
        }
    }

    async fn undo_write(&mut self, txn: &TxnContext, handle: &mut Handle) -> Result<(), SinkError> {
        hooks::undo_write(&mut self.writer, txn, handle.typed_mut()).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut Handle) -> Result<(), SinkError> {
        self.writer.pre_commit(txn, handle.typed_mut()).await
    }

    async fn offer_letters(&mut self, txn: &TxnContext, letters: Batch) -> Result<Option<JoiningLetters>, SinkError> {
        let Some(hooks) = self.writer.record_hooks() else { return Ok(None) };
        hooks.offer_letters(txn, letters.into_vec()).await
    }

    async fn add_letters(&mut self, txn: &TxnContext, letters: JoiningLetters) -> Result<bool, SinkError> {
        let Some(hooks) = self.writer.record_hooks() else { return Ok(false) };
        hooks.add_letters(txn, letters).await
    }

    async fn decide(&mut self, txn: &TxnContext, handle: &Handle) -> Result<(), SinkError> {
        self.writer.decide(txn, handle.typed()).await
    }

    fn has_other_parts(&self) -> bool {
        false
    }

    fn is_full(&self) -> bool {
        self.writer.hooks().is_full()
    }

    fn staged_bytes(&self) -> u64 {
        self.writer.hooks().staged_bytes()
    }

    fn time_waited(&self) -> Duration {
        self.writer.hooks().time_waited()
    }
}

#[async_trait]
impl<C: SinkCommitter<Handle: AnyHandle + DeserializeOwned>> DynCommitter for Erased<C> {
    fn without_letters(&self) -> Option<Arc<dyn DynCommitter>> {
        None
    }

    fn decode_handle(&self, json: &[u8]) -> serde_json::Result<Handle> {
        Handle::decode::<C::Handle>(json)
    }

    async fn commit(&self, txn: &TxnContext, handle: &Handle) -> Result<Committed, SinkError> {
        self.0.commit(txn, handle.typed()).await
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&Handle>) -> Result<(), SinkError> {
        self.0.abort(txn, handle.map(Handle::typed)).await
    }

    async fn settle(&self, txn: &TxnContext, handle: &Handle) -> Result<Option<Outcome>, SinkError> {
        self.0.settle(txn, handle.typed()).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        self.0.list_staged(client).await
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        self.0.list_visible(client).await
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&Handle>) -> Result<(), SinkError> {
        self.0.verify_committed(txn, handle.map(Handle::typed)).await
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        self.0.fence(client, epoch).await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        self.0.claims(client)
    }
}

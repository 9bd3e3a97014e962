//! A sink that implements every optional method and records the calls that reach it.

use std::{
    collections::BTreeSet,
    fmt,
    marker::PhantomData,
    sync::{Arc, Mutex, PoisonError},
};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};

use crate::{
    connector::{
        Capabilities, CheckpointHint, ClaimStore, Claims, Committed, Decider, Place, RecordSize, SinkCommitter,
        SinkRecordHooks, SinkWriter, TwoPhaseSink, TxnContext, WriterCapabilities, WriterHooks, WriterRecordHooks,
    },
    error::SinkError,
};

const NAME: &str = "testkit probe";
pub(super) const STAGED_BYTES: u64 = 4096;

/// The inner sink of [`wrapper_keeps_optional_methods`](super::wrapper_keeps_optional_methods). It accepts records of
/// any type and stores none.
pub struct Probe<R> {
    calls: Arc<Mutex<BTreeSet<&'static str>>>,
    record: PhantomData<fn(R)>,
}

impl<R> Probe<R> {
    pub(super) fn new() -> Self {
        Self { calls: Arc::default(), record: PhantomData }
    }

    /// Returns whether `method` was called, and clears that record.
    pub(super) fn received(&self, method: &str) -> bool {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).remove(method)
    }

    fn note<T>(&self, method: &'static str, result: T) -> Result<T, SinkError> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).insert(method);
        Ok(result)
    }
}

impl<R> Clone for Probe<R> {
    fn clone(&self) -> Self {
        Self { calls: self.calls.clone(), record: PhantomData }
    }
}

impl<R> fmt::Debug for Probe<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Probe").field("calls", &self.calls).finish()
    }
}

#[async_trait]
impl<R: Send + 'static> TwoPhaseSink for Probe<R> {
    type Record = R;
    type Handle = ();
    type Writer = Self;
    type Committer = Self;

    async fn writer(&self) -> Result<Self, SinkError> {
        self.note("writer", self.clone())
    }

    async fn committer(&self) -> Result<Self, SinkError> {
        self.note("committer", self.clone())
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Self>>, SinkError> {
        self.note("direct_writer", Some(Decider::new(self.clone(), NAME)))
    }

    fn capabilities(&self) -> Capabilities {
        let hint = CheckpointHint::default().records(12_345);
        Capabilities::default().place(Place::named(NAME)).destination(NAME).ordered(true).checkpoint_hint(hint)
    }

    fn record_hooks(&self) -> Option<&dyn SinkRecordHooks<Self::Record>> {
        Some(self)
    }
}

impl<R: Send + 'static> SinkRecordHooks<R> for Probe<R> {
    fn record_size(&self, _: &R) -> Option<RecordSize> {
        Some(RecordSize::new(7, 700))
    }
}

#[async_trait]
impl<R: Send + 'static> SinkWriter for Probe<R> {
    type Record = R;
    type Handle = ();

    async fn begin(&mut self, _: &TxnContext) -> Result<(), SinkError> {
        self.note("begin", ())
    }

    async fn write(&mut self, _: &TxnContext, (): &mut (), _: Vec<R>) -> Result<(), SinkError> {
        self.note("write", ())
    }

    async fn pre_commit(&mut self, _: &TxnContext, (): &mut ()) -> Result<(), SinkError> {
        self.note("pre_commit", ())
    }

    async fn decide(&mut self, _: &TxnContext, (): &()) -> Result<(), SinkError> {
        self.note("decide", ())
    }

    fn hooks(&self) -> &dyn WriterHooks {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

impl<R: Send + 'static> WriterHooks for Probe<R> {
    fn capabilities(&self) -> WriterCapabilities {
        WriterCapabilities::default().can_undo(true).reads_earlier_commits(true)
    }

    fn is_full(&self) -> bool {
        true
    }

    fn staged_bytes(&self) -> u64 {
        STAGED_BYTES
    }
}

#[async_trait]
impl<R: Send + 'static> WriterRecordHooks for Probe<R> {
    async fn write_borrowed(&mut self, _: &TxnContext, (): &mut (), _: &mut Vec<R>) -> Result<(), SinkError> {
        self.note("write_borrowed", ())
    }

    fn check_record(&mut self, _: &R) -> Result<(), SinkError> {
        self.note("check_record", ())
    }

    async fn try_write(
        &mut self,
        _: &TxnContext,
        (): &mut (),
        _: &mut Vec<R>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        self.note("try_write", Ok(()))
    }

    async fn undo_write(&mut self, _: &TxnContext, (): &mut ()) -> Result<(), SinkError> {
        self.note("undo_write", ())
    }
}

#[async_trait]
impl<R: Send + 'static> SinkCommitter for Probe<R> {
    type Handle = ();

    async fn commit(&self, _: &TxnContext, (): &()) -> Result<Committed, SinkError> {
        self.note("commit", Committed::Now)
    }

    async fn abort(&self, _: &TxnContext, _: Option<&()>) -> Result<(), SinkError> {
        self.note("abort", ())
    }

    async fn settle(&self, _: &TxnContext, (): &()) -> Result<Option<Outcome>, SinkError> {
        self.note("settle", Some(Outcome::Committed))
    }

    async fn list_staged(&self, _: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        self.note("list_staged", Vec::new())
    }

    async fn list_visible(&self, _: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        self.note("list_visible", Some(Vec::new()))
    }

    async fn verify_committed(&self, _: &TxnContext, _: Option<&()>) -> Result<(), SinkError> {
        self.note("verify_committed", ())
    }

    async fn fence(&self, _: &ClientName, _: Epoch) -> Result<(), SinkError> {
        self.note("fence", ())
    }

    fn claims(&self, _: &ClientName) -> Vec<Claims> {
        vec![Claims::new(Place::named(NAME), self.clone())]
    }
}

#[async_trait]
impl<R: 'static> ClaimStore for Probe<R> {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        Ok(Vec::new())
    }

    async fn get(&self, _: &str) -> Result<Option<Vec<u8>>, SinkError> {
        Ok(None)
    }

    async fn put(&self, _: &str, _: &[u8]) -> Result<(), SinkError> {
        Ok(())
    }

    async fn delete(&self, _: &str) -> Result<(), SinkError> {
        Ok(())
    }

    async fn forget_epoch(&self) -> Result<(), SinkError> {
        self.note("forget_epoch", ())
    }

    async fn forget_commits(&self) -> Result<(), SinkError> {
        self.note("forget_commits", ())
    }
}

//! A member without its types: any sink, fed by its route.

use std::{borrow::Cow, sync::Arc};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};

use super::{handle::MemberHandle, names::MemberName};
use crate::{
    author::of_writer,
    connector::{
        Capabilities, Claims, Committed, Decider, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext,
        WriterCapabilities,
    },
    error::SinkError,
};

type Route<R, S> = Arc<dyn Fn(&R, &mut Vec<<S as TwoPhaseSink>::Record>) + Send + Sync>;

/// A sink among others.
#[async_trait]
pub(super) trait Member<R>: Send + Sync {
    fn name(&self) -> &MemberName;
    fn capabilities(&self) -> Capabilities;
    async fn writer(&self) -> Result<Box<dyn MemberWriter<R>>, SinkError>;
    async fn direct_writer(&self) -> Result<Option<Decider<Box<dyn MemberWriter<R>>>>, SinkError>;
    async fn committer(&self) -> Result<Arc<dyn MemberCommitter>, SinkError>;
}

/// The writer of one member.
#[async_trait]
pub(super) trait MemberWriter<R>: Send {
    fn name(&self) -> &MemberName;
    /// Starts staging, or tells again how it was started: a repetition asks only those who have failed.
    async fn begin(&mut self, txn: &TxnContext) -> Result<MemberHandle, SinkError>;
    /// Takes this member's part of the records.
    fn route(&mut self, records: &[R]);
    /// Stages what was routed.
    async fn write(&mut self, txn: &TxnContext, handle: &mut MemberHandle) -> Result<(), SinkError>;
    /// Flushes, unless it has.
    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut MemberHandle) -> Result<(), SinkError>;
    async fn decide(&mut self, txn: &TxnContext, handle: &MemberHandle) -> Result<(), SinkError>;
    fn staged_bytes(&self) -> u64;
    fn check_record(&mut self, record: &R) -> Result<(), SinkError>;
    /// Tries to stage what was routed.
    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut MemberHandle,
    ) -> Result<Result<(), SinkError>, SinkError>;
    fn capabilities(&self) -> WriterCapabilities;
    async fn undo_write(&mut self, txn: &TxnContext, handle: &mut MemberHandle) -> Result<(), SinkError>;
    fn is_full(&self) -> bool;
}

/// The committer of one member.
#[async_trait]
pub(super) trait MemberCommitter: Send + Sync {
    fn name(&self) -> &MemberName;
    async fn commit(&self, txn: &TxnContext, handle: &MemberHandle) -> Result<Committed, SinkError>;
    async fn abort(&self, txn: &TxnContext, handle: Option<&MemberHandle>) -> Result<(), SinkError>;
    async fn settle(&self, txn: &TxnContext, handle: &MemberHandle) -> Result<Option<Outcome>, SinkError>;
    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError>;
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError>;
    async fn verify_committed(&self, txn: &TxnContext, handle: &MemberHandle) -> Result<(), SinkError>;
    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError>;
    fn claims(&self, client: &ClientName) -> Vec<Claims>;
}

pub(super) struct TypedMember<R, S: TwoPhaseSink> {
    name: MemberName,
    sink: S,
    route: Route<R, S>,
}

impl<R, S: TwoPhaseSink> TypedMember<R, S> {
    pub(super) fn new(
        name: MemberName,
        sink: S,
        route: impl Fn(&R, &mut Vec<S::Record>) + Send + Sync + 'static,
    ) -> Self {
        Self { name, sink, route: Arc::new(route) }
    }
}

impl<R: Send + 'static, S: TwoPhaseSink> TypedMember<R, S> {
    fn erase(&self, writer: S::Writer) -> Box<dyn MemberWriter<R>> {
        let (name, route, (routed, ends, begun, flushed)) = (self.name.clone(), self.route.clone(), Default::default());
        Box::new(TypedWriter::<R, S> { name, writer, route, routed, ends, begun, flushed })
    }
}

#[async_trait]
impl<R: Send + 'static, S: TwoPhaseSink> Member<R> for TypedMember<R, S> {
    fn name(&self) -> &MemberName {
        &self.name
    }

    fn capabilities(&self) -> Capabilities {
        self.sink.capabilities()
    }

    async fn writer(&self) -> Result<Box<dyn MemberWriter<R>>, SinkError> {
        Ok(self.erase(self.sink.writer().await?))
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Box<dyn MemberWriter<R>>>>, SinkError> {
        Ok(self.sink.direct_writer().await?.map(|decider| decider.map(|writer| self.erase(writer))))
    }

    async fn committer(&self) -> Result<Arc<dyn MemberCommitter>, SinkError> {
        let committer = self.sink.committer().await?;
        Ok(Arc::new(TypedCommitter::<S> { name: self.name.clone(), committer }))
    }
}

struct TypedWriter<R, S: TwoPhaseSink> {
    name: MemberName,
    writer: S::Writer,
    route: Route<R, S>,
    routed: Vec<S::Record>,
    /// For each record of the last batch, where its part of `routed` ends.
    ends: Vec<usize>,
    begun: Option<(TxnId, S::Handle)>,
    flushed: Option<TxnId>,
}

impl<R, S: TwoPhaseSink> TypedWriter<R, S> {
    /// Turns the index of a routed record into that of the composite's record.
    fn locate(&self, error: SinkError) -> SinkError {
        let error = of_writer(error);
        match error.record_index() {
            Some(index) => error.at_record(self.ends.partition_point(|end| *end <= index)),
            None => error,
        }
    }
}

#[async_trait]
impl<R: Send + 'static, S: TwoPhaseSink> MemberWriter<R> for TypedWriter<R, S> {
    fn name(&self) -> &MemberName {
        &self.name
    }

    async fn begin(&mut self, txn: &TxnContext) -> Result<MemberHandle, SinkError> {
        if let Some((_, handle)) = self.begun.as_ref().filter(|(begun, _)| *begun == txn.txn_id) {
            return Ok(MemberHandle::new(handle.clone()));
        }
        self.routed.clear();
        let handle = self.writer.begin(txn).await.map_err(of_writer)?;
        self.begun = Some((txn.txn_id, handle.clone()));
        Ok(MemberHandle::new(handle))
    }

    fn route(&mut self, records: &[R]) {
        self.routed.clear();
        self.ends.clear();
        for record in records {
            (self.route)(record, &mut self.routed);
            self.ends.push(self.routed.len());
        }
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut MemberHandle) -> Result<(), SinkError> {
        let records = std::mem::take(&mut self.routed);
        // An empty batch of the composite is a health check, and goes to every member.
        if records.is_empty() && !self.ends.is_empty() {
            return Ok(());
        }
        self.flushed = None;
        self.writer.write(txn, handle.typed_mut::<S::Handle>()?, records).await.map_err(|error| self.locate(error))
    }

    fn check_record(&mut self, record: &R) -> Result<(), SinkError> {
        self.route(std::slice::from_ref(record));
        self.routed.drain(..).try_for_each(|routed| self.writer.check_record(&routed))
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut MemberHandle,
    ) -> Result<Result<(), SinkError>, SinkError> {
        let mut records = std::mem::take(&mut self.routed);
        if records.is_empty() {
            return Ok(Ok(()));
        }
        self.flushed = None;
        let tried = self.writer.try_write(txn, handle.typed_mut::<S::Handle>()?, &mut records).await;
        Ok(tried.map_err(|error| self.locate(error))?.map_err(|error| self.locate(error)))
    }

    fn capabilities(&self) -> WriterCapabilities {
        self.writer.capabilities()
    }

    async fn undo_write(&mut self, txn: &TxnContext, handle: &mut MemberHandle) -> Result<(), SinkError> {
        if self.ends.last().is_none_or(|routed| *routed == 0) {
            return Ok(());
        }
        self.writer.undo_write(txn, handle.typed_mut::<S::Handle>()?).await
    }

    fn is_full(&self) -> bool {
        self.writer.is_full()
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut MemberHandle) -> Result<(), SinkError> {
        if self.flushed == Some(txn.txn_id) {
            return Ok(());
        }
        self.writer.pre_commit(txn, handle.typed_mut::<S::Handle>()?).await.map_err(of_writer)?;
        self.flushed = Some(txn.txn_id);
        Ok(())
    }

    async fn decide(&mut self, txn: &TxnContext, handle: &MemberHandle) -> Result<(), SinkError> {
        self.writer.decide(txn, &*handle.typed::<S::Handle>()?).await
    }

    fn staged_bytes(&self) -> u64 {
        self.writer.staged_bytes()
    }
}

struct TypedCommitter<S: TwoPhaseSink> {
    name: MemberName,
    committer: S::Committer,
}

#[async_trait]
impl<S: TwoPhaseSink> MemberCommitter for TypedCommitter<S> {
    fn name(&self) -> &MemberName {
        &self.name
    }

    async fn commit(&self, txn: &TxnContext, handle: &MemberHandle) -> Result<Committed, SinkError> {
        self.committer.commit(txn, &*handle.typed::<S::Handle>()?).await
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&MemberHandle>) -> Result<(), SinkError> {
        let handle: Option<Cow<'_, S::Handle>> = handle.map(MemberHandle::typed).transpose()?;
        self.committer.abort(txn, handle.as_deref()).await
    }

    async fn settle(&self, txn: &TxnContext, handle: &MemberHandle) -> Result<Option<Outcome>, SinkError> {
        self.committer.settle(txn, &*handle.typed::<S::Handle>()?).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        self.committer.list_staged(client).await
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        self.committer.list_visible(client).await
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: &MemberHandle) -> Result<(), SinkError> {
        // A handle of another type was written by another kind of sink under this name.
        let Ok(handle) = handle.typed::<S::Handle>() else { return Ok(()) };
        self.committer.verify_committed(txn, Some(&handle)).await
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        self.committer.fence(client, epoch).await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        self.committer.claims(client)
    }
}

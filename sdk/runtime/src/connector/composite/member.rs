//! One sink of a composite, and the route that feeds it.

use std::{sync::Arc, time::Duration};

use ratified_protocol::TxnId;

use super::{
    handle::{HandleType, MemberHandle},
    names::MemberName,
};
use crate::{
    connector::{
        Capabilities, Decider, TwoPhaseSink, TxnContext, WriterCapabilities,
        author::of_writer,
        erased::{Batch, DynCommitter, DynSink, DynWriter, Handle, erase_sink},
        hooks::JoiningLetters,
    },
    error::SinkError,
};

/// Maps a batch to the member's records. It also appends, for each record, where its part of the result ends.
type Route<R> = Arc<dyn Fn(&[R], &mut Vec<usize>) -> Batch + Send + Sync>;

pub(super) struct Member<R> {
    name: MemberName,
    sink: Arc<dyn DynSink>,
    handle_type: HandleType, // Checks a `Live` handle's type, or decodes one that was read from storage.
    route: Route<R>,
}

pub(super) struct MemberCommitter {
    pub(super) name: MemberName,
    pub(super) committer: Arc<dyn DynCommitter>,
    pub(super) handle_type: HandleType,
}

impl<R> Member<R> {
    pub(super) fn new<S: TwoPhaseSink>(
        name: MemberName,
        sink: S,
        route: impl Fn(&R, &mut Vec<S::Record>) + Send + Sync + 'static,
    ) -> Self {
        let route = move |records: &[R], routed_ends: &mut Vec<usize>| {
            let mut routed = Vec::new();
            for record in records {
                route(record, &mut routed);
                routed_ends.push(routed.len());
            }
            Batch::new(routed)
        };
        let handle_type = HandleType::of::<S::Handle>();
        Self { name, sink: erase_sink(Arc::new(sink)), handle_type, route: Arc::new(route) }
    }

    pub(super) fn name(&self) -> &MemberName {
        &self.name
    }

    pub(super) fn capabilities(&self) -> Capabilities {
        self.sink.capabilities()
    }

    pub(super) async fn writer(&self) -> Result<MemberWriter<R>, SinkError> {
        Ok(self.routed(self.sink.writer().await?))
    }

    pub(super) async fn direct_writer(&self) -> Result<Option<Decider<MemberWriter<R>>>, SinkError> {
        Ok(self.sink.direct_writer().await?.map(|decider| decider.map(|writer| self.routed(writer))))
    }

    pub(super) async fn committer(&self) -> Result<MemberCommitter, SinkError> {
        let committer = self.sink.committer().await?;
        Ok(MemberCommitter { name: self.name.clone(), committer, handle_type: self.handle_type })
    }

    fn routed(&self, writer: Box<dyn DynWriter>) -> MemberWriter<R> {
        MemberWriter {
            name: self.name.clone(),
            writer,
            handle_type: self.handle_type,
            route: self.route.clone(),
            routed: Batch::default(),
            routed_ends: Vec::new(),
            begun: None,
            flushed: None,
        }
    }
}

pub(super) struct MemberWriter<R> {
    name: MemberName,
    writer: Box<dyn DynWriter>,
    handle_type: HandleType,
    route: Route<R>,
    routed: Batch,
    /// For each record of the last batch, where its part of `routed` ends.
    routed_ends: Vec<usize>,
    /// The last transaction whose `begin` succeeded, and below, whose `pre_commit` did. A retry skips those calls.
    begun: Option<(TxnId, Handle)>,
    flushed: Option<TxnId>,
}

impl<R> MemberWriter<R> {
    pub(super) fn name(&self) -> &MemberName {
        &self.name
    }

    /// Turns the index of a routed record into that of the composite's record.
    fn with_input_index(&self, error: SinkError) -> SinkError {
        let error = of_writer(error); // Makes a file error permanent if a permission or a path is wrong.
        match error.record_index() {
            Some(index) => error.at_record(self.routed_ends.partition_point(|end| *end <= index)),
            None => error,
        }
    }

    /// A retry returns the same handle, so that it reaches only the members that have failed.
    pub(super) async fn begin(&mut self, txn: &TxnContext) -> Result<MemberHandle, SinkError> {
        if let Some((_, handle)) = self.begun.as_ref().filter(|(begun, _)| *begun == txn.txn_id) {
            return Ok(MemberHandle::Live(handle.clone()));
        }
        self.routed.clear();
        let handle = self.writer.begin(txn).await.map_err(of_writer)?;
        self.begun = Some((txn.txn_id, handle.clone()));
        Ok(MemberHandle::Live(handle))
    }

    pub(super) fn route(&mut self, records: &[R]) {
        self.routed_ends.clear();
        self.routed = (self.route)(records, &mut self.routed_ends);
    }

    pub(super) async fn write(&mut self, txn: &TxnContext, handle: &mut MemberHandle) -> Result<(), SinkError> {
        let records = std::mem::take(&mut self.routed);
        // An empty batch of the composite is a health check, and goes to every member.
        let is_health_check = self.routed_ends.is_empty();
        if records.is_empty() && !is_health_check {
            return Ok(());
        }
        self.flushed = None;
        let written = self.writer.write(txn, self.handle_type.resolve_mut(handle)?, records).await;
        written.map_err(|error| self.with_input_index(error))
    }

    pub(super) fn check_record(&mut self, record: &R) -> Result<(), SinkError> {
        self.route(std::slice::from_ref(record));
        let records = std::mem::take(&mut self.routed);
        records.iter().try_for_each(|routed| self.writer.check_record(routed))
    }

    pub(super) async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut MemberHandle,
    ) -> Result<Result<(), SinkError>, SinkError> {
        let mut records = std::mem::take(&mut self.routed);
        if records.is_empty() {
            return Ok(Ok(()));
        }
        self.flushed = None;
        let tried = self.writer.try_write(txn, self.handle_type.resolve_mut(handle)?, &mut records, None).await;
        Ok(tried.map_err(|error| self.with_input_index(error))?.map_err(|error| self.with_input_index(error)))
    }

    pub(super) fn capabilities(&self) -> WriterCapabilities {
        self.writer.capabilities()
    }

    pub(super) async fn undo_write(&mut self, txn: &TxnContext, handle: &mut MemberHandle) -> Result<(), SinkError> {
        if self.routed_ends.last().is_none_or(|routed| *routed == 0) {
            return Ok(());
        }
        self.writer.undo_write(txn, self.handle_type.resolve_mut(handle)?).await
    }

    pub(super) fn is_full(&self) -> bool {
        self.writer.is_full()
    }

    pub(super) async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut MemberHandle) -> Result<(), SinkError> {
        if self.flushed == Some(txn.txn_id) {
            return Ok(());
        }
        self.writer.pre_commit(txn, self.handle_type.resolve_mut(handle)?).await.map_err(of_writer)?;
        self.flushed = Some(txn.txn_id);
        Ok(())
    }

    /// Offers the records of the last `route`.
    pub(super) async fn offer_letters(&mut self, txn: &TxnContext) -> Result<Option<JoiningLetters>, SinkError> {
        self.writer.offer_letters(txn, std::mem::take(&mut self.routed)).await.map_err(of_writer)
    }

    pub(super) async fn add_letters(&mut self, txn: &TxnContext, letters: JoiningLetters) -> Result<bool, SinkError> {
        self.writer.add_letters(txn, letters).await
    }

    pub(super) async fn decide(&mut self, txn: &TxnContext, handle: &MemberHandle) -> Result<(), SinkError> {
        self.writer.decide(txn, &*self.handle_type.resolve(handle)?).await
    }

    pub(super) fn staged_bytes(&self) -> u64 {
        self.writer.staged_bytes()
    }

    pub(super) fn time_waited(&self) -> Duration {
        self.writer.time_waited()
    }
}

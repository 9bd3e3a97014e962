//! A sink and a source that wrap others and forward every method by hand.

use async_trait::async_trait;
use ratified::{
    Cause, CheckpointHint, Place, RecordSize, SinkError, SinkWriter, TwoPhaseSink, TxnContext,
    job::{Read, Source, SourceProgress},
};

pub struct Forward<T>(pub T);

#[async_trait]
impl<S: TwoPhaseSink> TwoPhaseSink for Forward<S> {
    type Record = S::Record;
    type Handle = S::Handle;
    type Writer = Forward<S::Writer>;
    type Committer = S::Committer;

    fn places(&self) -> Vec<Place> {
        self.0.places()
    }

    fn is_ordered(&self) -> bool {
        self.0.is_ordered()
    }

    fn checkpoint_hint(&self) -> CheckpointHint {
        self.0.checkpoint_hint()
    }

    fn record_size(&self, record: &S::Record) -> Option<RecordSize> {
        self.0.record_size(record)
    }

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        self.0.writer().await.map(Forward)
    }

    async fn committer(&self) -> Result<S::Committer, SinkError> {
        self.0.committer().await
    }
}

#[async_trait]
impl<W: SinkWriter> SinkWriter for Forward<W> {
    type Record = W::Record;
    type Handle = W::Handle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<W::Handle, SinkError> {
        self.0.begin(txn).await
    }

    async fn write(
        &mut self,
        txn: &TxnContext,
        handle: &mut W::Handle,
        records: Vec<W::Record>,
    ) -> Result<(), SinkError> {
        self.0.write(txn, handle, records).await
    }

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut W::Handle,
        records: &mut Vec<W::Record>,
    ) -> Result<(), SinkError> {
        self.0.write_borrowed(txn, handle, records).await
    }

    fn check_record(&mut self, record: &W::Record) -> Result<(), SinkError> {
        self.0.check_record(record)
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut W::Handle,
        records: &mut Vec<W::Record>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        self.0.try_write(txn, handle, records).await
    }

    fn can_undo(&self) -> bool {
        self.0.can_undo()
    }

    async fn undo_write(&mut self, txn: &TxnContext, handle: &mut W::Handle) -> Result<(), SinkError> {
        self.0.undo_write(txn, handle).await
    }

    fn reads_earlier_commits(&self) -> bool {
        self.0.reads_earlier_commits()
    }

    fn is_full(&self) -> bool {
        self.0.is_full()
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut W::Handle) -> Result<(), SinkError> {
        self.0.pre_commit(txn, handle).await
    }

    fn staged_bytes(&self) -> u64 {
        self.0.staged_bytes()
    }
}

#[async_trait]
impl<S: Source> Source for Forward<S> {
    type Record = S::Record;
    type Position = S::Position;

    async fn seek(&mut self, position: Option<&S::Position>) -> Result<(), Cause> {
        self.0.seek(position).await
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<S::Record>, Cause> {
        self.0.read(max_records).await
    }

    fn position(&self) -> S::Position {
        self.0.position()
    }

    fn at_boundary(&self) -> bool {
        self.0.at_boundary()
    }

    fn has_boundaries(&self) -> bool {
        self.0.has_boundaries()
    }

    fn copy_record(&self, record: &S::Record) -> Option<S::Record> {
        self.0.copy_record(record)
    }

    fn advance(&self, position: &S::Position, record: &S::Record) -> Option<S::Position> {
        self.0.advance(position, record)
    }

    fn can_rewind(&self) -> bool {
        self.0.can_rewind()
    }

    fn commits_start(&self) -> bool {
        self.0.commits_start()
    }

    fn progress(&self) -> SourceProgress {
        self.0.progress()
    }

    fn record_size(&self, record: &S::Record) -> Option<RecordSize> {
        self.0.record_size(record)
    }

    fn describe(&self, position: &S::Position) -> String {
        self.0.describe(position)
    }

    async fn acknowledge(&mut self, position: &S::Position) -> Result<(), Cause> {
        self.0.acknowledge(position).await
    }
}

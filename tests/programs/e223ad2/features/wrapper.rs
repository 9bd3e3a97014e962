//! Wrappers that forward every method by hand, and one that uses `Wrapped`.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use async_trait::async_trait;
use ratified::{
    Capabilities, Cause, ClaimStore, Claims, ClientName, Committed, Decider, Epoch, Outcome, Place, RecordSize,
    SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, TxnContext, TxnId, WriterCapabilities,
    author::Wrapper,
    job::{DeadLetter, LagProbe, OwnFiles, Read, Relocate, Relocation, Source, SourceCapabilities, SourceProgress},
};

#[derive(Clone)]
pub struct Forward<T>(pub T);

#[async_trait]
impl<S: TwoPhaseSink> TwoPhaseSink for Forward<S> {
    type Record = S::Record;
    type Handle = S::Handle;
    type Writer = Forward<S::Writer>;
    type Committer = Forward<S::Committer>;

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        self.0.writer().await.map(Forward)
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Self::Writer>>, SinkError> {
        Ok(self.0.direct_writer().await?.map(|decider| Decider::new(Forward(decider.writer), decider.name)))
    }

    async fn committer(&self) -> Result<Self::Committer, SinkError> {
        self.0.committer().await.map(Forward)
    }

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn record_size(&self, record: &S::Record) -> Option<RecordSize> {
        self.0.record_size(record)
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

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut W::Handle) -> Result<(), SinkError> {
        self.0.pre_commit(txn, handle).await
    }

    async fn decide(&mut self, txn: &TxnContext, handle: &W::Handle) -> Result<(), SinkError> {
        self.0.decide(txn, handle).await
    }

    fn capabilities(&self) -> WriterCapabilities {
        self.0.capabilities()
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

    async fn undo_write(&mut self, txn: &TxnContext, handle: &mut W::Handle) -> Result<(), SinkError> {
        self.0.undo_write(txn, handle).await
    }

    fn is_full(&self) -> bool {
        self.0.is_full()
    }

    fn staged_bytes(&self) -> u64 {
        self.0.staged_bytes()
    }
}

#[async_trait]
impl<C: SinkCommitter> SinkCommitter for Forward<C> {
    type Handle = C::Handle;

    async fn commit(&self, txn: &TxnContext, handle: &C::Handle) -> Result<Committed, SinkError> {
        self.0.commit(txn, handle).await
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&C::Handle>) -> Result<(), SinkError> {
        self.0.abort(txn, handle).await
    }

    async fn settle(&self, txn: &TxnContext, handle: &C::Handle) -> Result<Option<Outcome>, SinkError> {
        self.0.settle(txn, handle).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        self.0.list_staged(client).await
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        self.0.list_visible(client).await
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&C::Handle>) -> Result<(), SinkError> {
        self.0.verify_committed(txn, handle).await
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        self.0.fence(client, epoch).await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        let wrap = |(index, claims)| Claims::new(Place::named(format!("forwarded store {index}")), Forward(claims));
        self.0.claims(client).into_iter().enumerate().map(wrap).collect()
    }
}

#[async_trait]
impl ClaimStore for Forward<Claims> {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        self.0.store().list().await
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        self.0.store().get(key).await
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        self.0.store().put(key, value).await
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        self.0.store().delete(key).await
    }

    async fn forget_epoch(&self) -> Result<(), SinkError> {
        self.0.store().forget_epoch().await
    }

    async fn forget_commits(&self) -> Result<(), SinkError> {
        self.0.store().forget_commits().await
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

    fn capabilities(&self) -> SourceCapabilities {
        self.0.capabilities()
    }

    fn at_boundary(&self) -> bool {
        self.0.at_boundary()
    }

    fn copy_record(&self, record: &S::Record) -> Option<S::Record> {
        self.0.copy_record(record)
    }

    fn advance(&self, position: &S::Position, record: &S::Record) -> Option<S::Position> {
        self.0.advance(position, record)
    }

    fn progress(&self) -> SourceProgress {
        self.0.progress()
    }

    fn record_size(&self, record: &S::Record) -> Option<RecordSize> {
        self.0.record_size(record)
    }

    fn split_records(&mut self, is_split: bool) {
        self.0.split_records(is_split);
    }

    fn describe(&self, position: &S::Position) -> String {
        self.0.describe(position)
    }

    async fn acknowledge(&mut self, position: &S::Position) -> Result<(), Cause> {
        self.0.acknowledge(position).await
    }

    fn exclude(&mut self, own: &OwnFiles) {
        self.0.exclude(own);
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<S::Position>>> {
        self.0.lag_probe()
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&S::Position>,
    ) -> Result<Option<Relocation<S::Position>>, Cause> {
        self.0.relocate(request, committed).await
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<S::Record, Cause> {
        self.0.parse_letter(letter).await
    }

    async fn release(&mut self, committed: Option<&S::Position>) -> Result<(), Cause> {
        self.0.release(committed).await
    }
}

/// Loses the response to the first direct commit, which the job must then settle.
#[derive(Clone, Default)]
pub struct LosesResponse {
    pub decisions: Arc<AtomicUsize>,
}

#[async_trait]
impl<S: TwoPhaseSink> Wrapper<S> for LosesResponse {
    async fn decide(&self, inner: &mut S::Writer, txn: &TxnContext, handle: &S::Handle) -> Result<(), SinkError> {
        inner.decide(txn, handle).await?;
        match self.decisions.fetch_add(1, Ordering::SeqCst) {
            0 => Err(SinkError::indeterminate("the connection was reset")),
            _ => Ok(()),
        }
    }
}

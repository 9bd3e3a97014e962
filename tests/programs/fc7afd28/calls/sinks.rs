//! A two-phase sink and a direct sink that count the calls of every documented method.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use ratified::{
    Capabilities, ClaimStore, Claims, ClientName, Committed, Decider, Epoch, Outcome, Place, RecordSize, SinkCommitter,
    SinkError, SinkWriter, TwoPhaseSink, TxnContext, TxnId, WriterCapabilities,
    direct::{DirectSink, Marker},
};

use super::{Handle, Output, count};

#[derive(Clone)]
pub(super) struct Forward<T>(pub(super) T);

#[async_trait]
impl<S: TwoPhaseSink> TwoPhaseSink for Forward<S> {
    type Record = S::Record;
    type Handle = Handle<S::Handle>;
    type Writer = Forward<S::Writer>;
    type Committer = Forward<S::Committer>;

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        count("TwoPhaseSink::writer");
        self.0.writer().await.map(Forward)
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Self::Writer>>, SinkError> {
        count("TwoPhaseSink::direct_writer");
        Ok(self.0.direct_writer().await?.map(|decider| Decider::new(Forward(decider.writer), decider.name)))
    }

    async fn committer(&self) -> Result<Self::Committer, SinkError> {
        count("TwoPhaseSink::committer");
        self.0.committer().await.map(Forward)
    }

    fn capabilities(&self) -> Capabilities {
        count("TwoPhaseSink::capabilities");
        self.0.capabilities()
    }

    fn record_size(&self, record: &S::Record) -> Option<RecordSize> {
        count("TwoPhaseSink::record_size");
        self.0.record_size(record)
    }
}

#[async_trait]
impl<W: SinkWriter> SinkWriter for Forward<W> {
    type Record = W::Record;
    type Handle = Handle<W::Handle>;

    async fn begin(&mut self, txn: &TxnContext) -> Result<Self::Handle, SinkError> {
        count("SinkWriter::begin");
        self.0.begin(txn).await.map(Handle)
    }

    async fn write(
        &mut self,
        txn: &TxnContext,
        handle: &mut Self::Handle,
        records: Vec<W::Record>,
    ) -> Result<(), SinkError> {
        count("SinkWriter::write");
        self.0.write(txn, &mut handle.0, records).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut Self::Handle) -> Result<(), SinkError> {
        count("SinkWriter::pre_commit");
        self.0.pre_commit(txn, &mut handle.0).await
    }

    async fn decide(&mut self, txn: &TxnContext, handle: &Self::Handle) -> Result<(), SinkError> {
        count("SinkWriter::decide");
        self.0.decide(txn, &handle.0).await
    }

    fn capabilities(&self) -> WriterCapabilities {
        count("SinkWriter::capabilities");
        self.0.capabilities()
    }

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut Self::Handle,
        records: &mut Vec<W::Record>,
    ) -> Result<(), SinkError> {
        count("SinkWriter::write_borrowed");
        self.0.write_borrowed(txn, &mut handle.0, records).await
    }

    fn check_record(&mut self, record: &W::Record) -> Result<(), SinkError> {
        count("SinkWriter::check_record");
        self.0.check_record(record)
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut Self::Handle,
        records: &mut Vec<W::Record>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        count("SinkWriter::try_write");
        self.0.try_write(txn, &mut handle.0, records).await
    }

    async fn undo_write(&mut self, txn: &TxnContext, handle: &mut Self::Handle) -> Result<(), SinkError> {
        count("SinkWriter::undo_write");
        self.0.undo_write(txn, &mut handle.0).await
    }

    fn is_full(&self) -> bool {
        count("SinkWriter::is_full");
        self.0.is_full()
    }

    fn staged_bytes(&self) -> u64 {
        count("SinkWriter::staged_bytes");
        self.0.staged_bytes()
    }
}

#[async_trait]
impl<C: SinkCommitter> SinkCommitter for Forward<C> {
    type Handle = Handle<C::Handle>;

    async fn commit(&self, txn: &TxnContext, handle: &Self::Handle) -> Result<Committed, SinkError> {
        count("SinkCommitter::commit");
        self.0.commit(txn, &handle.0).await
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&Self::Handle>) -> Result<(), SinkError> {
        count("SinkCommitter::abort");
        self.0.abort(txn, handle.map(|handle| &handle.0)).await
    }

    async fn settle(&self, txn: &TxnContext, handle: &Self::Handle) -> Result<Option<Outcome>, SinkError> {
        count("SinkCommitter::settle");
        self.0.settle(txn, &handle.0).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        count("SinkCommitter::list_staged");
        self.0.list_staged(client).await
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        count("SinkCommitter::list_visible");
        self.0.list_visible(client).await
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&Self::Handle>) -> Result<(), SinkError> {
        count("SinkCommitter::verify_committed");
        self.0.verify_committed(txn, handle.map(|handle| &handle.0)).await
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        count("SinkCommitter::fence");
        self.0.fence(client, epoch).await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        count("SinkCommitter::claims");
        let wrap = |(index, claims)| Claims::new(Place::named(format!("forwarded store {index}")), Forward(claims));
        self.0.claims(client).into_iter().enumerate().map(wrap).collect()
    }
}

#[async_trait]
impl ClaimStore for Forward<Claims> {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        count("ClaimStore::list");
        self.0.store().list().await
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        count("ClaimStore::get");
        self.0.store().get(key).await
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        count("ClaimStore::put");
        self.0.store().put(key, value).await
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        count("ClaimStore::delete");
        self.0.store().delete(key).await
    }

    async fn forget_epoch(&self) -> Result<(), SinkError> {
        count("ClaimStore::forget_epoch");
        self.0.store().forget_epoch().await
    }

    async fn forget_commits(&self) -> Result<(), SinkError> {
        count("ClaimStore::forget_commits");
        self.0.store().forget_commits().await
    }
}

#[derive(Default)]
struct Contents {
    rows: Vec<u64>,
    markers: HashMap<String, String>,
}

#[derive(Clone, Default)]
pub(super) struct Table {
    contents: Arc<Mutex<Contents>>,
}

impl Table {
    pub(super) fn rows(&self) -> Vec<u64> {
        self.contents.lock().unwrap().rows.clone()
    }
}

#[async_trait]
impl DirectSink for Table {
    type Record = Output;
    type Transaction = Vec<u64>;

    fn destination(&self) -> String {
        count("DirectSink::destination");
        "a table in memory".to_owned()
    }

    async fn begin(&self, _key: &str) -> Result<Vec<u64>, SinkError> {
        count("DirectSink::begin");
        Ok(Vec::new())
    }

    async fn write(&self, transaction: &mut Vec<u64>, records: &[Output]) -> Result<(), SinkError> {
        count("DirectSink::write");
        transaction.extend(records.iter().map(|record| record.0));
        Ok(())
    }

    async fn flush(&self, _transaction: &mut Vec<u64>) -> Result<(), SinkError> {
        count("DirectSink::flush");
        Ok(())
    }

    async fn commit(&self, transaction: Vec<u64>, marker: Marker<'_>) -> Result<(), SinkError> {
        count("DirectSink::commit");
        let Marker { key, previous, value, .. } = marker;
        let mut contents = self.contents.lock().unwrap();
        if contents.markers.get(key).map(String::as_str) != previous {
            return Err(marker.conflict());
        }
        contents.markers.insert(key.to_owned(), value.to_owned());
        contents.rows.extend(transaction);
        Ok(())
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        count("DirectSink::marker");
        Ok(self.contents.lock().unwrap().markers.get(key).cloned())
    }

    async fn evict(&self, _key: &str) -> Result<(), SinkError> {
        count("DirectSink::evict");
        Ok(())
    }

    fn is_full(&self, _transaction: &Vec<u64>) -> bool {
        count("DirectSink::is_full");
        false
    }

    async fn target_id(&self) -> Result<Option<String>, SinkError> {
        count("DirectSink::target_id");
        Ok(Some("table".to_owned()))
    }

    async fn target_id_for(&self, _key: &str) -> Result<Option<String>, SinkError> {
        count("DirectSink::target_id_for");
        Ok(Some("table".to_owned()))
    }

    async fn remove_marker(&self, key: &str) -> Result<(), SinkError> {
        count("DirectSink::remove_marker");
        self.contents.lock().unwrap().markers.remove(key);
        Ok(())
    }

    fn capabilities(&self) -> Capabilities {
        count("DirectSink::capabilities");
        Capabilities::default().ordered(true)
    }
}

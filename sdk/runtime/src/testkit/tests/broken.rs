//! Wraps a [`MemorySink`] so that it breaks the contract in one way at a time.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, TxnId};
use serde::{Deserialize, Serialize};

use crate::{
    connector::{Committed, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext},
    error::SinkError,
    testkit::{
        HarnessError, Medium, MemorySink, SinkHarness,
        memory::{MemoryContents, MemoryHandle, MemoryWriter},
    },
};

/// One way in which the sink breaks the contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    StagedIsVisible,
    CommitLosesARecord,
    EmptyIsRejected,
    BufferIsCut,
    HandleLosesAField,
    HandleIsHuge,
    CommitRepeats,
    CommitReturnsNowAgain,
    OnlyTheLastCommitIsProved,
    StagedInTheProcess,
    CommitRaces,
    NewestFirst,
    AbsenceIsAlready,
    AbsenceIsRetried,
    AbortKeepsPrepared,
    AbortOfNothingIsRejected,
    AbortNeedsTheHandle,
    AbortRemovesCommitted,
    AbortRemovesTheClient,
    AbortKeepsOpen,
    CommitTakesTheClient,
    BeginTakesThePlace,
    IdAloneIsTheKey,
    ListsCommitted,
    ListsNothing,
    ListsEverybody,
    ListsByPrefix,
    ListsWithoutCase,
    ShowsStaged,
    ShowsEverybody,
    ShowsNothing,
    FenceRemovesPrepared,
    WriteErrorIsSwallowed,
    WriteErrorIsReportedOnce,
}

type Key = (ClientName, TxnId);

fn key(txn: &TxnContext) -> Key {
    (txn.client.clone(), txn.txn_id)
}

/// The state that all instances share.
#[derive(Clone, Default)]
pub(super) struct Destination {
    memory: MemorySink<u64>,
    prepared: Arc<Mutex<BTreeSet<Key>>>,
    is_broken: Arc<AtomicBool>,
}

/// Creates the sink with a fault, or without.
pub(super) struct Harness {
    pub(super) fault: Option<Fault>,
    /// Whether it supports the optional checks: it can break its medium, and list visible transactions.
    pub(super) is_able: bool,
}

#[async_trait]
impl SinkHarness for Harness {
    type Sink = BrokenSink;
    type Location = Destination;

    async fn fresh(&self) -> Result<Destination, HarnessError> {
        let padding = if self.fault == Some(Fault::HandleIsHuge) { 65_536 } else { 0 };
        Ok(Destination { memory: MemorySink::new().handle_padding_bytes(padding), ..Destination::default() })
    }

    async fn instance(&self, at: &Destination) -> Result<BrokenSink, HarnessError> {
        Ok(BrokenSink { at: at.clone(), begun_here: Arc::default(), fault: self.fault, lists_visible: self.is_able })
    }

    fn record(&self, number: u64) -> u64 {
        number
    }

    async fn visible(&self, at: &Destination) -> Result<Vec<u64>, HarnessError> {
        let contents = at.memory.with_contents(|contents| contents.clone());
        let mut parts: Vec<_> = contents.committed.into_iter().map(|(_, records)| records).collect();
        match self.fault {
            Some(Fault::NewestFirst) => parts.reverse(),
            Some(Fault::StagedIsVisible) => parts.extend(contents.staged.into_values()),
            _ => {}
        }
        Ok(parts.concat())
    }

    async fn break_medium(&self, at: &Destination) -> Result<Medium, HarnessError> {
        at.is_broken.store(true, SeqCst);
        Ok(if self.is_able { Medium::Broken } else { Medium::Unbreakable })
    }

    fn large_records(&self) -> u64 {
        2000
    }
}

#[derive(Clone)]
pub(super) struct BrokenSink {
    at: Destination,
    begun_here: Arc<Mutex<BTreeSet<Key>>>,
    fault: Option<Fault>,
    lists_visible: bool,
}

pub(super) struct BrokenWriter {
    sink: BrokenSink,
    inner: MemoryWriter<u64>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Handle {
    inner: MemoryHandle,
    #[serde(skip)]
    unencoded_field: bool,
}

impl BrokenSink {
    fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    fn edit<T>(&self, change: impl FnOnce(&mut MemoryContents<u64>) -> T) -> T {
        self.at.memory.with_contents(change)
    }

    fn is_prepared(&self, key: &Key) -> bool {
        self.at.prepared.lock().unwrap().contains(key)
    }

    /// The client under which the inner sink stores a client's data.
    fn stored_client(&self, client: &ClientName) -> ClientName {
        if self.has(Fault::IdAloneIsTheKey) { "everybody".parse().unwrap() } else { client.clone() }
    }

    fn stored_txn(&self, txn: &TxnContext) -> TxnContext {
        TxnContext { client: self.stored_client(&txn.client), ..txn.clone() }
    }

    fn remove_staged_of(&self, client: &ClientName) -> Vec<(Key, Vec<u64>)> {
        self.edit(|contents| {
            let keys: Vec<_> = contents.staged.keys().filter(|key| key.0 == *client).cloned().collect();
            keys.iter().filter_map(|key| contents.staged.remove_entry(key)).collect()
        })
    }

    /// Reads the staged records, lets other tasks run, and publishes them without checking again.
    async fn commit_racily(&self, txn: &TxnContext) -> Option<Committed> {
        let records = self.edit(|contents| contents.staged.get(&key(txn)).cloned())?;
        tokio::task::yield_now().await;
        self.edit(|contents| {
            contents.staged.remove(&key(txn));
            contents.committed.push((key(txn), records));
        });
        Some(Committed::Now)
    }

    fn after_first_commit(&self, txn: &TxnContext) {
        if self.has(Fault::CommitLosesARecord) {
            self.edit(|contents| contents.committed.last_mut().and_then(|(_, records)| records.pop()));
        }
        if self.has(Fault::CommitTakesTheClient) {
            let others = self.remove_staged_of(&txn.client);
            self.edit(|contents| contents.committed.extend(others));
        }
    }

    fn repeat_commit(&self, txn: &TxnContext) -> Result<Committed, SinkError> {
        let committed = self.edit(|contents| contents.committed.clone());
        let is_last = committed.last().is_some_and(|(last, _)| *last == key(txn));
        match self.fault {
            Some(Fault::OnlyTheLastCommitIsProved) if !is_last => return Err(SinkError::lost("no proof")),
            Some(Fault::CommitReturnsNowAgain) => return Ok(Committed::Now),
            Some(Fault::CommitRepeats) => {
                let again = committed.into_iter().filter(|(known, _)| *known == key(txn));
                self.edit(|contents| contents.committed.extend(again));
            }
            _ => {}
        }
        Ok(Committed::Already)
    }

    /// The keys of all clients: the staged ones, and the committed ones.
    fn keys(&self) -> (Vec<Key>, Vec<Key>) {
        self.edit(|contents| {
            let committed = contents.committed.iter().map(|(key, _)| key.clone()).collect();
            (contents.staged.keys().cloned().collect(), committed)
        })
    }
}

fn ids_where(keys: Vec<Key>, is_listed: impl Fn(&str) -> bool) -> Vec<TxnId> {
    keys.into_iter().filter(|(client, _)| is_listed(client.as_str())).map(|(_, id)| id).collect()
}

#[async_trait]
impl TwoPhaseSink for BrokenSink {
    type Record = u64;
    type Handle = Handle;
    type Writer = BrokenWriter;
    type Committer = Self;

    async fn writer(&self) -> Result<BrokenWriter, SinkError> {
        Ok(BrokenWriter { sink: self.clone(), inner: self.at.memory.writer().await? })
    }

    async fn committer(&self) -> Result<Self, SinkError> {
        Ok(self.clone())
    }
}

#[async_trait]
impl SinkWriter for BrokenWriter {
    type Record = u64;
    type Handle = Handle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<Handle, SinkError> {
        let sink = &self.sink;
        let txn = sink.stored_txn(txn);
        if sink.has(Fault::BeginTakesThePlace) {
            sink.edit(|contents| contents.staged.retain(|key, _| key.0 != txn.client || sink.is_prepared(key)));
        }
        sink.begun_here.lock().unwrap().insert(key(&txn));
        Ok(Handle { inner: self.inner.begin(&txn).await?, unencoded_field: sink.has(Fault::HandleLosesAField) })
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut Handle, mut records: Vec<u64>) -> Result<(), SinkError> {
        if self.sink.at.is_broken.load(SeqCst) {
            // A driver that writes in the background reports nothing yet.
            return Ok(());
        }
        if self.sink.has(Fault::BufferIsCut) {
            records.truncate(1000 - handle.inner.records);
        }
        self.inner.write(&self.sink.stored_txn(txn), &mut handle.inner, records).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut Handle) -> Result<(), SinkError> {
        let sink = &self.sink;
        if sink.has(Fault::WriteErrorIsReportedOnce) && sink.at.is_broken.swap(false, SeqCst) {
            return Err(SinkError::determinate("a background write failed"));
        }
        if sink.at.is_broken.load(SeqCst) && !sink.has(Fault::WriteErrorIsSwallowed) {
            return Err(SinkError::indeterminate("the medium is broken"));
        }
        if sink.has(Fault::EmptyIsRejected) && handle.inner.records == 0 {
            return Err(SinkError::rejected("nothing was written"));
        }
        let txn = sink.stored_txn(txn);
        sink.at.prepared.lock().unwrap().insert(key(&txn));
        self.inner.pre_commit(&txn, &mut handle.inner).await
    }
}

#[async_trait]
impl SinkCommitter for BrokenSink {
    type Handle = Handle;

    async fn commit(&self, txn: &TxnContext, handle: &Handle) -> Result<Committed, SinkError> {
        let txn = &self.stored_txn(txn);
        if self.has(Fault::HandleLosesAField) && !handle.unencoded_field {
            return Err(SinkError::rejected("the handle is incomplete"));
        }
        if self.has(Fault::StagedInTheProcess) && !self.begun_here.lock().unwrap().contains(&key(txn)) {
            return Err(SinkError::lost("another instance has the staged data"));
        }
        if self.has(Fault::CommitRaces)
            && let Some(committed) = self.commit_racily(txn).await
        {
            return Ok(committed);
        }
        match self.at.memory.commit(txn, &handle.inner).await {
            Ok(Committed::Now) => {
                self.after_first_commit(txn);
                Ok(Committed::Now)
            }
            Ok(Committed::Already) => self.repeat_commit(txn),
            Err(_) if self.has(Fault::AbsenceIsAlready) => Ok(Committed::Already),
            Err(_) if self.has(Fault::AbsenceIsRetried) => Err(SinkError::indeterminate("not there yet")),
            Err(error) => Err(error),
        }
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&Handle>) -> Result<(), SinkError> {
        let txn = &self.stored_txn(txn);
        let is_staged = self.edit(|contents| contents.staged.contains_key(&key(txn)));
        match self.fault {
            Some(Fault::AbortNeedsTheHandle) if handle.is_none() => return Ok(()),
            Some(Fault::AbortKeepsPrepared) if self.is_prepared(&key(txn)) => return Ok(()),
            Some(Fault::AbortKeepsOpen) if !self.is_prepared(&key(txn)) => return Ok(()),
            Some(Fault::AbortOfNothingIsRejected) if !is_staged => return Err(SinkError::rejected("unknown")),
            Some(Fault::AbortRemovesTheClient) => drop(self.remove_staged_of(&txn.client)),
            Some(Fault::AbortRemovesCommitted) => {
                self.edit(|contents| contents.committed.retain(|(committed, _)| *committed != key(txn)));
            }
            _ => {}
        }
        self.at.memory.abort(txn, handle.map(|handle| &handle.inner)).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let name = client.as_str();
        let (staged, committed) = self.keys();
        Ok(match self.fault {
            Some(Fault::ListsNothing) => Vec::new(),
            Some(Fault::ListsEverybody) => ids_where(staged, |_| true),
            Some(Fault::ListsByPrefix) => ids_where(staged, |other| other.starts_with(name)),
            Some(Fault::ListsWithoutCase) => ids_where(staged, |other| other.eq_ignore_ascii_case(name)),
            Some(Fault::ListsCommitted) => ids_where([staged, committed].concat(), |other| other == name),
            _ => self.at.memory.list_staged(&self.stored_client(client)).await?,
        })
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let (staged, committed) = self.keys();
        Ok(match self.fault {
            _ if !self.lists_visible => None,
            Some(Fault::ShowsNothing) => Some(Vec::new()),
            Some(Fault::ShowsEverybody) => Some(ids_where(committed, |_| true)),
            Some(Fault::ShowsStaged) => Some(ids_where([committed, staged].concat(), |other| other == client.as_str())),
            _ => self.at.memory.list_visible(&self.stored_client(client)).await?,
        })
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        if self.has(Fault::FenceRemovesPrepared) {
            self.remove_staged_of(client);
        }
        self.at.memory.fence(client, epoch).await
    }
}

//! A table as a two-phase sink that stages each transaction in an object. Like a bucket, it cannot fence.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, Committed, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, TxnContext, TxnId,
    author::{Capabilities, Claims, MAX_VISIBLE, Place},
    spi::{ClaimsExt as _, WriterRecordHooks},
};
use serde::{Deserialize, Serialize};

use super::{
    choices::Choice,
    database::{Database, Write},
    input::Record,
    link::Link,
    records::Objects,
    simulation::sleep_ms,
    situations::Situation,
    table::{Row, Table},
};

const SLOW_PUBLICATION_MS: u64 = 250;

/// The transaction's id is enough to find its rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Handle {}

/// Called when a process begins to publish a decided transaction.
pub(super) fn note_decision(link: &Link) {
    let staged = link.life().staged.take();
    // With a coordinator, several commits can wait, so the last staged transaction may be a later one.
    if link.sim.has(Choice::StateInDestination) {
        link.sim.state().decided_objects.extend(staged);
    }
}

/// Also serves as its own writer and committer.
#[derive(Clone)]
pub(super) struct Staged<R> {
    table: Table<R>,
    buffer: Vec<R>,
    /// The marker of the last commit that this committer has published or verified.
    predecessor: Arc<Mutex<Option<String>>>,
}

impl<R: Row> Staged<R> {
    pub(super) fn new(link: &Link) -> Self {
        Self { table: Table::new(link), buffer: Vec::new(), predecessor: Arc::default() }
    }

    fn checks_commits(&self) -> bool {
        R::TABLE == Record::TABLE && self.table.link.sim.has(Choice::CheckedCommits)
    }

    fn note_published(&self, txn: &TxnContext) {
        let marker = Some(Self::name("visible", txn));
        let mut predecessor = self.predecessor.lock().expect("no panic");
        if self.checks_commits() && marker > *predecessor {
            *predecessor = marker;
        }
    }

    fn prefix(kind: &str, client: &ClientName) -> String {
        format!("{}/{kind}/{client}/", R::TABLE)
    }

    fn name(kind: &str, txn: &TxnContext) -> String {
        format!("{}{}", Self::prefix(kind, &txn.client), txn.txn_id)
    }

    async fn list(&self, kind: &str, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let names = self.table.link.read(|database| database.list(&Self::prefix(kind, client))).await?;
        Ok(names.iter().map(|name| name.parse().expect("an id")).collect())
    }

    fn publish(database: &mut Database, txn: &TxnContext) -> Result<Committed, SinkError> {
        let staged = Self::name("staged", txn);
        let visible = Self::name("visible", txn);
        if database.get(&visible).is_some() {
            return Ok(Committed::Already);
        }
        let json = database.get(&staged).ok_or_else(|| SinkError::lost("the staged rows are lost"))?;
        let rows = serde_json::from_slice(&json).expect("rows");
        database.apply(Write { objects: vec![(staged, None), (visible, Some(Vec::new()))], ..R::insert(rows) });
        Ok(Committed::Now)
    }
}

#[async_trait]
impl<R: Row> TwoPhaseSink for Staged<R> {
    type Record = R;
    type Handle = Handle;
    type Writer = Self;
    type Committer = Self;

    fn capabilities(&self) -> Capabilities {
        self.table.declared().place(Place::named(R::TABLE))
    }

    async fn writer(&self) -> Result<Self, SinkError> {
        Ok(self.clone())
    }

    async fn committer(&self) -> Result<Self, SinkError> {
        Ok(Self::new(&self.table.link))
    }
}

#[async_trait]
impl<R: Row> SinkWriter for Staged<R> {
    type Record = R;
    type Handle = Handle;

    async fn begin(&mut self, _: &TxnContext) -> Result<Handle, SinkError> {
        self.buffer.clear();
        if R::TABLE == Record::TABLE {
            self.table.link.life().staged = None;
        }
        Ok(Handle {})
    }

    async fn write(&mut self, _: &TxnContext, _: &mut Handle, rows: Vec<R>) -> Result<(), SinkError> {
        self.table.check_write(self.buffer.len(), &rows).await?;
        self.buffer.extend(rows);
        Ok(())
    }

    async fn pre_commit(&mut self, txn: &TxnContext, _: &mut Handle) -> Result<(), SinkError> {
        self.table.check_flush(&self.buffer).await?;
        let json = serde_json::to_vec(&self.buffer).expect("rows");
        self.table.link.set(Self::name("staged", txn), Some(json)).await?;
        if R::TABLE == Record::TABLE {
            self.table.link.life().staged = Some(Self::name("staged", txn));
        }
        Ok(())
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

#[async_trait]
impl<R: Row> WriterRecordHooks for Staged<R> {
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut Handle,
        rows: &mut Vec<R>,
    ) -> Result<(), SinkError> {
        let rows = if self.table.link.sim.has(Choice::Consuming) { std::mem::take(rows) } else { rows.clone() };
        self.write(txn, handle, rows).await
    }
}

#[async_trait]
impl<R: Row> SinkCommitter for Staged<R> {
    type Handle = Handle;

    async fn commit(&self, txn: &TxnContext, _: &Handle) -> Result<Committed, SinkError> {
        let label = format!("publish {}", Self::name("staged", txn));
        let link = &self.table.link;
        if self.checks_commits() && !link.life().has_listed {
            link.sim.reach(Situation::SinkCheckedCommit);
        }
        // A primary is slow before it fails.
        let is_slow = link.sim.has(Choice::SlowPublishing) || link.sim.state().failover.is_some();
        if is_slow && R::TABLE == Record::TABLE {
            sleep_ms(SLOW_PUBLICATION_MS).await;
        }
        let predecessor = self.predecessor.lock().expect("no panic").clone();
        let publish = |database: &mut Database| match predecessor {
            Some(marker) if database.get(&marker).is_none() => Err(SinkError::lost("the table has lost history")),
            _ => Self::publish(database, txn),
        };
        let committed = link.write(&label, publish).await??;
        self.note_published(txn);
        Ok(committed)
    }

    async fn abort(&self, txn: &TxnContext, _: Option<&Handle>) -> Result<(), SinkError> {
        let link = &self.table.link;
        let name = Self::name("staged", txn);
        link.life().staged.take_if(|staged| *staged == name);
        let delete = |database: &mut Database| {
            let existed = database.get(&name).is_some();
            database.set(name.clone(), None);
            existed
        };
        let existed = link.write(&format!("delete {name}"), delete).await?;
        let state = link.sim.state();
        // Guarantee 1. A failover can lose a decision, and `seek --to start` drops pending commits.
        let is_final = state.lost_writes_at.is_none() && !state.has_dropped_commits;
        if existed && is_final && state.decided_objects.contains(&name) {
            link.sim.world.record_violation(format!("{} aborts {name}, which is decided", link.name));
        }
        Ok(())
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        // An `open` follows, which may publish the commit of another process.
        self.table.link.life().staged = None;
        self.list("staged", client).await
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let mut ids = self.list("visible", client).await?;
        Ok(Some(ids.split_off(ids.len().saturating_sub(MAX_VISIBLE))))
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&Handle>) -> Result<(), SinkError> {
        // Without a handle, the transaction may not have written to this sink.
        if handle.is_none() {
            return Ok(());
        }
        if self.table.link.read(|database| database.get(&Self::name("visible", txn))).await?.is_none() {
            return Err(SinkError::lost("the last commit has no marker"));
        }
        self.note_published(txn);
        Ok(())
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        let store = Objects { link: self.table.link.clone(), prefix: Self::prefix("claims", client) };
        let claims = Claims::new(Place::named(R::TABLE), store);
        vec![if self.checks_commits() { claims.checked_by_commit() } else { claims }]
    }
}

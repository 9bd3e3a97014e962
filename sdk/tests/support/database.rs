//! A database in memory that can commit directly or stage, and whose commits fail as a test plans them.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
};

use async_trait::async_trait;
use ratified::{
    ClaimStore, Claims, ClientName, Committed, Decider, Outcome, Place, SinkCommitter, SinkError, SinkWriter,
    TwoPhaseSink, TxnContext, TxnId,
};
use tokio::sync::watch;

/// The only client that writes.
const JOB: &str = "load";

/// What happens to a direct commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Succeeds,
    LosesResponse,
    /// The transaction stays open on the server.
    LosesRequest,
    TimesOut,
    ViolatesConstraint,
    /// Waits for [`Database::release`] before it commits.
    HeldBefore,
    HeldAfter,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Contents {
    pub(crate) open: BTreeMap<TxnId, Vec<u64>>,
    pub(crate) staged: BTreeMap<TxnId, Vec<u64>>,
    committed: BTreeMap<TxnId, Vec<u64>>,
    records: BTreeMap<String, Vec<u8>>,
    pub(crate) fates: VecDeque<Fate>,
    pub(crate) decided: Vec<TxnId>,
    pub(crate) lacks_claims: bool,
    pub(crate) fails_settles: bool,
    pub(crate) settles: usize,
}

/// Clones share the contents.
#[derive(Clone, Default)]
pub(crate) struct Database {
    contents: Arc<Mutex<Contents>>,
    is_holding: watch::Sender<bool>,
}

impl Database {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap()
    }

    pub(crate) fn rows(&self) -> Vec<u64> {
        self.lock().committed.values().flatten().copied().collect()
    }

    pub(crate) async fn until_held(&self) {
        self.is_holding.subscribe().wait_for(|is_holding| *is_holding).await.unwrap();
    }

    pub(crate) fn release(&self) {
        self.is_holding.send_replace(false);
    }

    async fn hold(&self) {
        self.is_holding.send_replace(true);
        self.is_holding.subscribe().wait_for(|is_holding| !is_holding).await.unwrap();
    }

    fn commit_open(&self, id: TxnId) -> Result<(), SinkError> {
        let mut contents = self.lock();
        let rows = contents.open.remove(&id).ok_or_else(|| SinkError::determinate("the session was ended"))?;
        contents.committed.insert(id, rows);
        Ok(())
    }
}

pub(crate) struct Session {
    database: Database,
    is_direct: bool,
}

/// The handle is whether the transaction commits directly.
#[async_trait]
impl TwoPhaseSink for Database {
    type Record = u64;
    type Handle = bool;
    type Writer = Session;
    type Committer = Self;

    async fn writer(&self) -> Result<Session, SinkError> {
        Ok(Session { database: self.clone(), is_direct: false })
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Session>>, SinkError> {
        Ok(Some(Decider::new(Session { database: self.clone(), is_direct: true }, "database shop")))
    }

    async fn committer(&self) -> Result<Self, SinkError> {
        Ok(self.clone())
    }
}

#[async_trait]
impl SinkWriter for Session {
    type Record = u64;
    type Handle = bool;

    async fn begin(&mut self, txn: &TxnContext) -> Result<bool, SinkError> {
        let contents = &mut *self.database.lock();
        if self.is_direct { &mut contents.open } else { &mut contents.staged }.insert(txn.txn_id, Vec::new());
        Ok(self.is_direct)
    }

    async fn write(&mut self, txn: &TxnContext, _: &mut bool, records: Vec<u64>) -> Result<(), SinkError> {
        let contents = &mut *self.database.lock();
        let rows = if self.is_direct { &mut contents.open } else { &mut contents.staged }.get_mut(&txn.txn_id);
        rows.map(|rows| rows.extend(records)).ok_or_else(|| SinkError::determinate("the session was ended"))
    }

    async fn pre_commit(&mut self, _: &TxnContext, _: &mut bool) -> Result<(), SinkError> {
        Ok(())
    }

    async fn decide(&mut self, txn: &TxnContext, _: &bool) -> Result<(), SinkError> {
        let (database, id) = (&self.database, txn.txn_id);
        assert!(!database.lock().decided.contains(&id), "a decision was retried under the same id");
        database.lock().decided.push(id);
        let fate = database.lock().fates.pop_front().unwrap_or(Fate::Succeeds);
        match fate {
            Fate::Succeeds => database.commit_open(id),
            Fate::LosesResponse => database.commit_open(id).and(Err(SinkError::indeterminate("no response"))),
            Fate::LosesRequest => Err(SinkError::indeterminate("no response")),
            Fate::TimesOut => {
                database.lock().open.remove(&id);
                database.commit_open(id)
            }
            Fate::ViolatesConstraint => Err(SinkError::invalid_record("a constraint is violated")),
            Fate::HeldBefore => {
                database.hold().await;
                database.commit_open(id)
            }
            Fate::HeldAfter => {
                database.commit_open(id)?;
                database.hold().await;
                Ok(())
            }
        }
    }
}

#[async_trait]
impl SinkCommitter for Database {
    type Handle = bool;

    async fn commit(&self, txn: &TxnContext, _: &bool) -> Result<Committed, SinkError> {
        let mut contents = self.lock();
        if contents.committed.contains_key(&txn.txn_id) {
            return Ok(Committed::Already);
        }
        let rows = contents.staged.remove(&txn.txn_id).ok_or_else(|| SinkError::lost("no marker"))?;
        contents.committed.insert(txn.txn_id, rows);
        Ok(Committed::Now)
    }

    /// Leaves an open transaction alone, so that only `settle` stops a frozen owner.
    async fn abort(&self, txn: &TxnContext, _: Option<&bool>) -> Result<(), SinkError> {
        self.lock().staged.remove(&txn.txn_id);
        Ok(())
    }

    async fn settle(&self, txn: &TxnContext, is_direct: &bool) -> Result<Option<Outcome>, SinkError> {
        let mut contents = self.lock();
        contents.settles += 1;
        if contents.fails_settles {
            return Err(SinkError::determinate("the database is down"));
        }
        contents.open.remove(&txn.txn_id);
        let has_marker = contents.committed.contains_key(&txn.txn_id);
        Ok(is_direct.then_some(if has_marker { Outcome::Committed } else { Outcome::Aborted }))
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        Ok(self.lock().staged.keys().copied().filter(|_| client.as_str() == JOB).collect())
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        Ok(Some(self.lock().committed.keys().copied().filter(|_| client.as_str() == JOB).collect()))
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        let has_claims = client.as_str() == JOB && !self.lock().lacks_claims;
        has_claims.then(|| Claims::new(Place::named("database"), self.clone())).into_iter().collect()
    }
}

#[async_trait]
impl ClaimStore for Database {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        Ok(self.lock().records.keys().cloned().collect())
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        Ok(self.lock().records.get(key).cloned())
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        self.lock().records.insert(key.to_owned(), value.to_vec());
        Ok(())
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        self.lock().records.remove(key);
        Ok(())
    }
}

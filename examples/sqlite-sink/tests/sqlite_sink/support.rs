//! A database, and a second sink over it that takes no lock before its commit, as a Redis sink would.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use ratified::{
    CoordinatorApi, SinkError,
    direct::{DirectSink, Marker},
    embedded::{Config, Coordinator, Handle},
};
use rusqlite::Connection;
use sqlite_sink::SqliteSink;
use tempfile::TempDir;
use tokio::sync::oneshot;

pub(crate) struct Database(TempDir);

impl Database {
    pub(crate) fn new() -> Self {
        let database = Self(tempfile::tempdir().unwrap());
        database.execute(
            "PRAGMA synchronous = OFF; CREATE TABLE numbers (n CHECK (n >= 0)); CREATE TABLE keys (n UNIQUE);
             CREATE TABLE rejects (n)",
        );
        database
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn execute(&self, sql: &str) {
        Connection::open(self.path("test.db")).unwrap().execute_batch(sql).unwrap();
    }

    /// Empties `numbers` in a way that the SQLite sink does not notice, and that [`Buffered`] can.
    pub(crate) fn recreate_and_keep_markers(&self) {
        self.execute(
            "DROP TABLE numbers; CREATE TABLE numbers (n); CREATE INDEX numbers_tag ON numbers (n); PRAGMA \
             user_version = 1",
        );
    }

    pub(crate) fn select(&self, sql: &str) -> Vec<i64> {
        let db = Connection::open(self.path("test.db")).unwrap();
        db.prepare(sql).unwrap().query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    }

    pub(crate) fn rows(&self, table: &str) -> Vec<i64> {
        self.select(&format!("SELECT n FROM {table} ORDER BY rowid"))
    }

    pub(crate) fn sink(&self, table: &str) -> SqliteSink<i64> {
        open(&self.path("test.db"), table)
    }

    pub(crate) fn buffered(&self, table: &str) -> Buffered {
        Buffered::new(self.sink(table), None)
    }

    pub(crate) async fn coordinator(&self) -> (Handle, CoordinatorApi) {
        let coordinator = Coordinator::start(Config::local(self.path("coordinator"))).await.unwrap();
        let api = CoordinatorApi::new(&coordinator.base_url()).unwrap();
        (coordinator, api)
    }
}

pub(crate) fn open(path: &Path, table: &str) -> SqliteSink<i64> {
    SqliteSink::open(path, table, |n: &i64| vec![(*n).into()]).unwrap()
}

/// A mistake of a sink's author.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    MarkerAfterRows,
    MarkerBeforeRows,
    IgnoresPrevious,
    NoTargetId,
}

/// Happens to the next commit that has records.
pub(crate) enum Event {
    LoseRequest,
    LoseResponse,
    Freeze { frozen: oneshot::Sender<()>, wake: oneshot::Receiver<()> },
}

pub(crate) struct Buffered {
    inner: SqliteSink<i64>,
    fault: Option<Fault>,
    events: Arc<Mutex<Vec<Event>>>,
}

impl Buffered {
    pub(crate) fn new(inner: SqliteSink<i64>, fault: Option<Fault>) -> Self {
        Self { inner, fault, events: Arc::default() }
    }

    pub(crate) fn with(self, event: Event) -> Self {
        self.events.lock().unwrap().insert(0, event);
        self
    }

    /// Freezes the first commit. The receiver reports that, and the sender wakes it.
    pub(crate) fn freezing(self) -> (Self, oneshot::Receiver<()>, oneshot::Sender<()>) {
        let (frozen, is_frozen) = oneshot::channel();
        let (waker, wake) = oneshot::channel();
        (self.with(Event::Freeze { frozen, wake }), is_frozen, waker)
    }

    async fn apply(&self, rows: &[i64], marker: Option<Marker<'_>>) -> Result<(), SinkError> {
        tokio::task::yield_now().await;
        let mut db = self.inner.begin("").await?;
        if !rows.is_empty() {
            self.inner.write(&mut db, rows).await?;
        }
        match marker {
            Some(marker) => self.inner.commit(db, marker).await,
            None => db.execute_batch("COMMIT").map_err(SinkError::unusable),
        }
    }
}

#[async_trait]
impl DirectSink for Buffered {
    type Record = i64;
    type Transaction = Vec<i64>;

    fn destination(&self) -> String {
        self.inner.destination()
    }

    fn capabilities(&self) -> ratified::author::Capabilities {
        self.inner.capabilities()
    }

    async fn begin(&self, _: &str) -> Result<Vec<i64>, SinkError> {
        Ok(Vec::new())
    }

    async fn write(&self, rows: &mut Vec<i64>, records: &[i64]) -> Result<(), SinkError> {
        rows.extend(records);
        Ok(())
    }

    async fn commit(&self, rows: Vec<i64>, marker: Marker<'_>) -> Result<(), SinkError> {
        let event = if rows.is_empty() { None } else { self.events.lock().unwrap().pop() };
        let lost = SinkError::indeterminate("connection reset");
        match event {
            Some(Event::LoseRequest) => return Err(lost),
            Some(Event::LoseResponse) => return self.apply(&rows, Some(marker)).await.and(Err(lost)),
            Some(Event::Freeze { frozen, wake }) => {
                frozen.send(()).unwrap();
                wake.await.unwrap();
            }
            None => {}
        }
        match self.fault {
            None | Some(Fault::NoTargetId) => self.apply(&rows, Some(marker)).await,
            Some(Fault::MarkerAfterRows) => self.apply(&rows, None).await.and(self.apply(&[], Some(marker)).await),
            Some(Fault::MarkerBeforeRows) => {
                self.apply(&[], Some(marker)).await?;
                self.apply(&rows, None).await
            }
            Some(Fault::IgnoresPrevious) => {
                let stored = self.marker(marker.key).await?;
                let mut blind = marker;
                blind.previous = marker.previous.and(stored.as_deref());
                self.apply(&rows, Some(blind)).await
            }
        }
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        self.inner.marker(key).await
    }

    async fn target_id(&self) -> Result<Option<String>, SinkError> {
        if self.fault == Some(Fault::NoTargetId) {
            return Ok(None);
        }
        let db = Connection::open(self.inner.destination().split_once(" in ").unwrap().1).unwrap();
        let version = db.query_row("PRAGMA user_version", [], |row| row.get::<_, i64>(0));
        version.map(|version| Some(version.to_string())).map_err(SinkError::determinate)
    }
}

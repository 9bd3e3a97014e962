//! An exactly-once SQLite sink.

use std::path::{Path, PathBuf};
use std::{sync::Mutex, time::Duration};

use async_trait::async_trait;
use ratified::SinkError;
use ratified::direct::{DirectSink, Marker};
use rusqlite::{Connection, Error, ErrorCode, OpenFlags, OptionalExtension, params_from_iter, types::Value};

const FIND_TAG: &str = "SELECT 1 FROM sqlite_schema WHERE name = ?1 || '_tag' AND tbl_name = ?1 COLLATE NOCASE";

/// Inserts each record as a row of an existing table.
pub struct SqliteSink<R> {
    path: PathBuf,
    name: String,
    table: String,
    markers: String,
    row: fn(&R) -> Vec<Value>,
    reader: Mutex<Connection>,
}

impl<R> SqliteSink<R> {
    /// Opens an existing database. `row` returns one value per column of the table.
    pub fn open(path: impl AsRef<Path>, table: &str, row: fn(&R) -> Vec<Value>) -> Result<Self, SinkError> {
        let (path, name) = (path.as_ref().canonicalize()?, table.to_owned());
        let [table, markers, tag] = ["", "_markers", "_tag"].map(|end| format!("`{}{end}`", name.replace('`', "``")));
        // In WAL mode, reading a marker does not wait for an open transaction.
        let db = connect(&path, "PRAGMA journal_mode = WAL").map_err(classify)?;
        // This empty index is dropped with the table. Without it, the markers describe rows that are gone.
        let reset = format!(
            "BEGIN IMMEDIATE; CREATE INDEX {tag} ON {table} (0 + 0) WHERE 0; DROP TABLE IF EXISTS {markers};
             CREATE TABLE {markers} (key TEXT PRIMARY KEY, value TEXT NOT NULL); COMMIT"
        );
        let tag = || db.query_row(FIND_TAG, [&name], |_| Ok(()));
        tag().or_else(|_| connect(&path, &reset).map(drop).or_else(|error| tag().or(Err(error)))).map_err(classify)?;
        Ok(Self { path, name, table, markers, row, reader: Mutex::new(db) })
    }
}

#[async_trait]
impl<R: Send + Sync + 'static> DirectSink for SqliteSink<R> {
    type Record = R;
    type Transaction = Connection; // Closing a connection rolls its transaction back.

    fn destination(&self) -> String {
        format!("table {} in {}", self.table, self.path.display())
    }

    async fn begin(&self, _key: &str) -> Result<Connection, SinkError> {
        let db = connect(&self.path, "PRAGMA synchronous = FULL; BEGIN IMMEDIATE").map_err(classify)?;
        let tag = db.query_row(FIND_TAG, [&self.name], |_| Ok(())).optional().map_err(classify)?;
        tag.map(|()| db).ok_or_else(|| SinkError::unusable("the table was dropped; restart the job"))
    }

    async fn write(&self, db: &mut Connection, records: &[R]) -> Result<(), SinkError> {
        let columns = records.first().map_or(0, |record| (self.row)(record).len());
        let sql = format!("INSERT INTO {} VALUES ({})", self.table, vec!["?"; columns].join(", "));
        let mut insert = db.prepare(&sql).map_err(classify)?;
        for (index, record) in records.iter().enumerate() {
            insert.execute(params_from_iter((self.row)(record))).map_err(|error| classify(error).at_record(index))?;
        }
        Ok(())
    }

    async fn commit(&self, db: Connection, marker: Marker<'_>) -> Result<(), SinkError> {
        let (Marker { key, previous, value, .. }, table) = (marker, &self.markers);
        let changed = match previous {
            None => db.execute(&format!("INSERT OR IGNORE INTO {table} VALUES (?, ?)"), [key, value]),
            Some(old) => db.execute(&format!("UPDATE {table} SET value=? WHERE key=? AND value=?"), [value, key, old]),
        };
        if changed.map_err(classify)? != 1 {
            return Err(marker.conflict());
        }
        db.execute_batch("COMMIT").map_err(classify)
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        let db = self.reader.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let sql = format!("SELECT value FROM {} WHERE key = ?", self.markers);
        db.query_row(&sql, [key], |row| row.get(0)).optional().map_err(classify)
    }
}

fn connect(path: &Path, setup: &str) -> Result<Connection, Error> {
    let db = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    db.busy_timeout(Duration::from_secs(1))?;
    db.execute_batch(setup).map(|()| db)
}

fn classify(error: Error) -> SinkError {
    use ErrorCode::{ConstraintViolation, DatabaseBusy, DiskFull, SystemIoFailure, TooBig, TypeMismatch};
    match error.sqlite_error_code() {
        Some(ConstraintViolation | TypeMismatch | TooBig) => SinkError::invalid_record(error),
        Some(DatabaseBusy | DiskFull | SystemIoFailure) => SinkError::indeterminate(error),
        _ => SinkError::unusable(error),
    }
}

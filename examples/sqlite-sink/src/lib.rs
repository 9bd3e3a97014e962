//! An exactly-once SQLite sink.

use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use ratified::author::direct::{DirectSink, Marker};
use ratified::author::{Capabilities, SinkError};
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension, params_from_iter, types::Value};

/// Inserts each record as a row of an existing table.
pub struct SqliteSink<R> {
    path: PathBuf,
    table: String,
    row: fn(&R) -> Vec<Value>,
    reader: Mutex<Connection>,
}

impl<R> SqliteSink<R> {
    /// Opens an existing database. `row` returns one value per column of the table.
    pub fn open(path: impl AsRef<Path>, table: &str, row: fn(&R) -> Vec<Value>) -> Result<Self, SinkError> {
        let path = path.as_ref().canonicalize()?;
        let db = connect(&path)?;
        // In WAL mode, reading a marker does not wait for an open transaction.
        db.execute_batch("PRAGMA journal_mode = WAL").map_err(classify)?;
        if !has_tag(&db, table)? {
            set_up(&db, table)?;
        }
        Ok(Self { path, table: table.to_owned(), row, reader: Mutex::new(db) })
    }
}

#[async_trait]
impl<R: Send + Sync + 'static> DirectSink for SqliteSink<R> {
    type Record = R;
    type Transaction = Connection; // Closing a connection rolls its transaction back.

    fn destination(&self) -> String {
        format!("table {} in {}", quote(&self.table), self.path.display())
    }

    async fn begin(&self, _key: &str) -> Result<Connection, SinkError> {
        let db = connect(&self.path)?;
        db.execute_batch("PRAGMA synchronous = FULL; BEGIN IMMEDIATE").map_err(classify)?;
        if !has_tag(&db, &self.table)? {
            return Err(SinkError::unusable("the table was dropped; restart the job"));
        }
        Ok(db)
    }

    async fn write(&self, db: &mut Connection, records: &[R]) -> Result<(), SinkError> {
        // A batch is never empty.
        let columns = records.first().map_or(0, |record| (self.row)(record).len());
        let placeholders = vec!["?"; columns].join(", ");
        let sql = format!("INSERT INTO {} VALUES ({placeholders})", quote(&self.table));
        let mut insert = db.prepare(&sql).map_err(classify)?;
        for (index, record) in records.iter().enumerate() {
            let values = (self.row)(record);
            if let Err(error) = insert.execute(params_from_iter(values)) {
                return Err(classify(error).at_record(index));
            }
        }
        Ok(())
    }

    async fn commit(&self, db: Connection, marker: Marker<'_>) -> Result<(), SinkError> {
        let markers = marker_table(&self.table);
        // Compare and set: if another process has written the marker, no row changes.
        let changed_rows = match marker.previous {
            None => {
                let sql = format!("INSERT OR IGNORE INTO {markers} VALUES (?, ?)");
                db.execute(&sql, [marker.key, marker.value]).map_err(classify)?
            }
            Some(previous) => {
                let sql = format!("UPDATE {markers} SET value = ? WHERE key = ? AND value = ?");
                db.execute(&sql, [marker.value, marker.key, previous]).map_err(classify)?
            }
        };
        if changed_rows != 1 {
            return Err(marker.conflict());
        }
        db.execute_batch("COMMIT").map_err(classify)
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        let db = self.reader.lock().unwrap_or_else(PoisonError::into_inner);
        let sql = format!("SELECT value FROM {} WHERE key = ?", marker_table(&self.table));
        db.query_row(&sql, [key], |row| row.get(0)).optional().map_err(classify)
    }

    fn capabilities(&self) -> Capabilities {
        let path = self.path.clone();
        let table = self.table.clone();
        let row = self.row;
        Capabilities::default()
            .has_output(move || ready(has_rows(&path, &table)))
            .overwrites(|| ready(Ok(false)))
            .record_content(move |record| Some(format!("{:?}", row(record)).into()))
    }
}

fn has_rows(path: &Path, table: &str) -> Result<bool, SinkError> {
    let db = connect(path)?;
    let sql = format!("SELECT EXISTS (SELECT 1 FROM {})", quote(table));
    db.query_row(&sql, [], |row| row.get(0)).map_err(classify)
}

/// The tag is an empty index that is dropped with the table. Without it, any markers are outdated.
fn has_tag(db: &Connection, table: &str) -> Result<bool, SinkError> {
    let sql = "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = ? AND tbl_name = ? COLLATE NOCASE)";
    db.query_row(sql, (format!("{table}_tag"), table), |row| row.get(0)).map_err(classify)
}

/// Tags a new table, and creates its empty marker table.
fn set_up(db: &Connection, table: &str) -> Result<(), SinkError> {
    db.execute_batch("BEGIN IMMEDIATE").map_err(classify)?;
    // Another process may have been faster.
    if !has_tag(db, table)? {
        let tag = quote(&format!("{table}_tag"));
        let markers = marker_table(table);
        let table = quote(table);
        let sql = format!(
            "CREATE INDEX {tag} ON {table} (0 + 0) WHERE 0;
             DROP TABLE IF EXISTS {markers};
             CREATE TABLE {markers} (key TEXT PRIMARY KEY, value TEXT NOT NULL)"
        );
        db.execute_batch(&sql).map_err(classify)?;
    }
    db.execute_batch("COMMIT").map_err(classify)
}

fn connect(path: &Path) -> Result<Connection, SinkError> {
    let db = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE).map_err(classify)?;
    db.busy_timeout(Duration::from_secs(1)).map_err(classify)?;
    Ok(db)
}

fn marker_table(table: &str) -> String {
    quote(&format!("{table}_markers"))
}

fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

fn classify(error: rusqlite::Error) -> SinkError {
    use ErrorCode::{ConstraintViolation, DatabaseBusy, DiskFull, SystemIoFailure, TooBig, TypeMismatch};
    match error.sqlite_error_code() {
        Some(ConstraintViolation | TypeMismatch | TooBig) => SinkError::invalid_record(error),
        Some(DatabaseBusy | DiskFull | SystemIoFailure) => SinkError::indeterminate(error),
        _ => SinkError::unusable(error),
    }
}

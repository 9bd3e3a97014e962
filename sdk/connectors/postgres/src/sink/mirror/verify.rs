//! Compares the target with the source at one source commit, and requests copies.
//!
//! A running job commits exactly at a snapshot of the source, and stays there while that snapshot can be imported. A
//! snapshot of the target that is taken before a successful import therefore shows the same state.

use std::{collections::BTreeMap, fmt, time::Duration};

use futures_util::future::join;
use ratified_runtime::Cause;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::error::SqlState;
use uuid::Uuid;

use super::{MirrorSink, Notes, Request, settings::target_error};
use crate::{
    cdc::{Inspection, SourceTables, catalog::Table},
    database::{Failure, Session, identifier, value_at},
    sink::columns::list,
};

const POLL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// A job that restarts after an outage has no connection for a moment.
const RESTART_TIME: Duration = Duration::from_secs(5);

/// The result of [`MirrorSink::verify`] for one table. `Display` gives one line.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// The table, as `schema.name`.
    pub table: String,
    /// The number of published rows in the source.
    pub rows: u64,
    /// `false` if the table was truncated or altered between the start of the verification and its turn.
    pub is_compared: bool,
    /// How the target differs, if it does.
    pub difference: Option<String>,
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = self.table.escape_debug();
        match &self.difference {
            Some(difference) => write!(f, "{table} differs: {difference}"),
            None if !self.is_compared => {
                write!(f, "{table} was not compared, because it was altered meanwhile; verify again")
            }
            None => write!(f, "{table} is equal ({} rows)", self.rows),
        }
    }
}

/// The result of [`MirrorSink::verify`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verification {
    /// Every published table.
    pub tables: Vec<Comparison>,
}

impl Comparison {
    /// Whether the table was compared, and found equal.
    pub fn is_equal(&self) -> bool {
        self.is_compared && self.difference.is_none()
    }
}

impl Verification {
    /// The names of the tables that differ.
    pub fn differing(&self) -> Vec<&str> {
        self.tables.iter().filter(|table| table.difference.is_some()).map(|table| table.table.as_str()).collect()
    }
}

impl MirrorSink {
    /// Compares every published table with the target as of one source commit, by row count and checksum. Writes and
    /// the job may continue. `progress` gets each result and the number of tables that are left.
    ///
    /// A running job commits at a snapshot of the source, and pauses for about a second while this call imports it. The
    /// snapshot first waits for the open transactions of the source's cluster. The mirror continues meanwhile.
    ///
    /// Both databases keep a snapshot until the comparison ends. Each table is locked against DDL while it is read.
    /// Only published columns are compared. A table that is truncated or altered before its turn is not equal.
    ///
    /// To repair a table, call [`copy_again`](Self::copy_again).
    ///
    /// # Errors
    /// The job is stopped and has a backlog, or a database is unreachable.
    pub async fn verify(&self, mut progress: impl FnMut(&Comparison, usize) + Send) -> Result<Verification, Cause> {
        let notes = self.notes().map_err(target_error)?; // Records in the target that carry requests to the job.
        let source = self.inspect_source().await?;
        let target = notes.connect().await?;
        let (catalog, filters) = match Box::pin(begin_with_job(&notes, &source, &target)).await? {
            Some(begun) => begun,
            None => {
                begin_target_snapshot(&target).await?;
                let begun = source.begin(None).await?;
                if self.inspect_source().await?.has_backlog().await? {
                    return Err(Cause::new(
                        "the mirror is stopped and behind the source; start it, and verify while it runs",
                    ));
                }
                begun
            }
        };
        source.session().allow_slow_calls(&self.mirrored.publication.database).await?;
        target.allow_slow_calls(&self.target).await?;
        let mut tables = Vec::new();
        let count = catalog.published().count();
        for table in catalog.published() {
            let filter = filters.get(&table.oid).map_or("true", String::as_str);
            let comparison = Box::pin(compare(source.session(), &target, table, filter)).await?;
            progress(&comparison, count - tables.len() - 1);
            tables.push(comparison);
        }
        Ok(Verification { tables })
    }

    /// Asks the job to copy these tables again, named as `schema.name` or by a name that only one of them has. A
    /// running job starts within seconds, and a stopped one at its next start. Returns whether the job is running.
    ///
    /// # Errors
    /// A table is not published, the job has never run, or a database is unreachable.
    pub async fn copy_again(&self, tables: &[impl AsRef<str> + Sync]) -> Result<bool, Cause> {
        let notes = self.notes().map_err(target_error)?;
        let catalog = self.mirrored.publication.catalog().await?;
        let mut reasons = BTreeMap::new();
        for name in tables.iter().map(AsRef::as_ref) {
            let mut found: Vec<_> = catalog.published().filter(|table| table.to_string() == name).collect();
            if found.is_empty() {
                found.extend(catalog.published().filter(|table| table.name == name));
            }
            let [table] = found.as_slice() else {
                let publication = &self.mirrored.publication.name;
                return Err(Cause::new(format!(
                    "publication {publication} has {} tables named {name:?}; give schema.name as in \
                     pg_publication_tables",
                    found.len()
                )));
            };
            reasons.insert(table.oid, format!("a copy of table {table} was requested"));
        }
        notes.request_copies(&reasons).await?;
        self.is_running().await
    }

    /// Whether a process runs this mirror.
    ///
    /// # Errors
    /// The source is unreachable.
    pub async fn is_running(&self) -> Result<bool, Cause> {
        self.inspect_source().await?.is_job_running().await
    }

    pub(super) async fn inspect_source(&self) -> Result<Inspection, Cause> {
        Inspection::open(&self.mirrored.publication, &self.mirrored.slot).await
    }
}

/// Takes both snapshots with the help of the job. Returns `None` if that is not running.
async fn begin_with_job(notes: &Notes, source: &Inspection, target: &Session) -> Result<Option<SourceTables>, Cause> {
    if !source.is_job_running().await? {
        return Ok(None);
    }
    let requests = notes.connect().await?;
    let request = Request::verification(source.pid().await?);
    notes.add(&requests, &request).await?;
    let begun = async {
        let Some(exported) = await_snapshot(notes, source, &requests, request.id).await? else { return Ok(None) };
        begin_target_snapshot(target).await?;
        let begun = source.begin(Some(&exported)).await;
        begun.map(Some).map_err(|error| Cause::temporary(format!("the job has moved on; verify again: {error}")))
    };
    let begun = begun.await;
    notes.remove(&requests, request.id).await.map_err(Cause::from).and(begun)
}

async fn await_snapshot(
    notes: &Notes,
    source: &Inspection,
    requests: &Session,
    id: Uuid,
) -> Result<Option<String>, Cause> {
    let mut seen_at = Instant::now();
    let mut logged_at = Instant::now();
    loop {
        if let Some(name) = notes.exported_snapshot(requests, id).await? {
            return Ok(Some(name));
        } else if source.is_job_running().await? {
            seen_at = Instant::now();
        } else if seen_at.elapsed() >= RESTART_TIME {
            return Ok(None);
        }
        if logged_at.elapsed() >= LOG_INTERVAL {
            tracing::info!("waiting for the mirror to catch up, and for open transactions in the source");
            logged_at = Instant::now();
        }
        sleep(POLL).await;
    }
}

async fn begin_target_snapshot(target: &Session) -> Result<(), Cause> {
    target.begin_repeatable_read("SET LOCAL idle_in_transaction_session_timeout = 0").await.map_err(Cause::from)
}

async fn compare(source: &Session, target: &Session, table: &Table, filter: &str) -> Result<Comparison, Cause> {
    let mut both = std::pin::pin!(join(checksum(source, table, filter), checksum(target, table, "true")));
    let (expected, found) = loop {
        match timeout(LOG_INTERVAL, &mut both).await {
            Ok(both) => break both,
            Err(_) => tracing::info!(table = ?table.to_string(), "still comparing"),
        }
    };
    let skipped = Comparison { table: table.to_string(), rows: 0, is_compared: false, difference: None };
    let is_gone = |failure: &Failure| failure.is(&SqlState::UNDEFINED_TABLE) || failure.is(&SqlState::UNDEFINED_COLUMN);
    let (rows, sum) = match expected {
        Ok(Some(expected)) => expected,
        Err(failure) if !is_gone(&failure) => return Err(failure.into()),
        _ => return Ok(skipped),
    };
    let difference = match found {
        Ok(None) => return Ok(skipped),
        Ok(Some((count, _))) if count != rows => Some(format!("the source has {rows} rows, and the target {count}")),
        Ok(Some((_, other))) if other != sum => {
            Some(format!("both have {rows} rows, but some values are not the same"))
        }
        Ok(Some(_)) => None,
        Err(failure) if failure.certainty().is_some() => return Err(failure.into()), // It is temporary.
        Err(failure) => Some(failure.to_string()), // A permanent failure, such as a missing table, is a difference.
    };
    Ok(Comparison { rows, is_compared: true, difference, ..skipped })
}

/// The number of rows and their checksum, or `None` if the table no longer is what the snapshot describes.
async fn checksum(session: &Session, table: &Table, filter: &str) -> Result<Option<(u64, String)>, Failure> {
    let doing = format!("read table {table}");
    let columns = list(table.published_columns().map(|column| identifier(&column.name)));
    let only =
        "SELECT CASE (SELECT relkind FROM pg_class WHERE oid = to_regclass($1)) WHEN 'p' THEN '' ELSE 'ONLY' END";
    // Unlike a query of pg_class, these functions see the present. After a rewrite, the snapshot would see no rows.
    let find_altered = "SELECT FROM pg_partition_tree(to_regclass($1)) AS tree RIGHT JOIN (SELECT to_regclass($1)) AS \
        own (id) ON true LEFT JOIN pg_class ON oid = coalesce(relid, id) WHERE oid IS NULL OR relfilenode <> \
        coalesce(pg_relation_filenode(oid), 0) OR (oid = id AND relname <> $2) LIMIT 1";
    // Rolling back releases the table's lock.
    session.run(&doing, "SAVEPOINT compared").await?;
    let read = async {
        let only: String = session.query_value(&doing, only, &[&table.quoted()]).await?;
        let sql = format!(
            "SELECT count(*), coalesce(sum(('x' || left(md5(convert_to(ROW({columns})::text, 'UTF8')), \
             16))::bit(64)::int8), 0)::text FROM {only} {} WHERE {filter}",
            table.quoted()
        );
        let row = session.query_one(&doing, &sql, &[]).await?;
        let is_altered = session.query_opt(&doing, find_altered, &[&table.quoted(), &table.name]).await?.is_some();
        let count: i64 = value_at(&row, 0, &doing)?;
        let sum: String = value_at(&row, 1, &doing)?;
        Ok(if is_altered { None } else { Some((count.unsigned_abs(), sum)) })
    };
    let read = read.await;
    session.run(&doing, "ROLLBACK TO compared; RELEASE compared").await.and(read)
}

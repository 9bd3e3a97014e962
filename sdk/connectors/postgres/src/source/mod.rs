//! A PostgreSQL query as a job source. A *key* is a position's values in binary, and a *scope* is one transaction.

mod checks;
mod error;
mod key;
mod lag;
mod origin;
mod poll;
mod position;
mod query;
mod relocate;
mod text;
mod watermark;

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_runtime::{
    Cause,
    author::escaped,
    job::{DeadLetter, JobInput, JobSource, Read, Relocate, Relocation, Source, SourceCapabilities},
    spi::{LagProbe, SourceHooks},
};
use tokio_postgres::Row;

pub use self::position::PostgresPosition;
use self::{
    error::ReadError,
    lag::RowLag,
    poll::{Connection, Polled},
    query::Query,
    watermark::Options,
};
use crate::database::{Database, PostgresError, checked_name};

type Decode<R> = Arc<dyn Fn(&Row) -> Result<R, Cause> + Send + Sync>;

/// Reads a query's rows in the order of its position columns: `WHERE position > $1 ORDER BY position LIMIT n`.
///
/// Needs the feature `postgres`.
///
/// Positions must be unique, not NULL, and assigned in ascending order. Index them. Any ordered type whose text form
/// round-trips works, including enums, domains, arrays, ranges, named composites and extension types.
///
/// Each read is one read-only transaction with the role's usual settings, such as its time zone. It leaves no session
/// state, so transaction poolers work. Updates and deletes of rows that were already read are not captured.
///
/// A repeated or NULL position, a [late row](Self::wait_for_writers), a changed query or a replaced table is an error.
///
/// ```no_run
/// # use ratified::Cause;
/// # use ratified_postgres::{Database, PostgresError, PostgresSource};
/// # fn main() -> Result<(), PostgresError> {
/// let database = Database::new("postgresql://reader@db.example/shop")?;
/// let source = PostgresSource::new(database, "SELECT id, sum_cents FROM orders", "id", |row| {
///     row.try_get::<_, i64>("sum_cents").map_err(Cause::new)
/// })?;
/// # let _ = source; Ok(()) }
/// ```
///
/// The query sees the same settings as in psql, including `PGTZ` and `PGDATESTYLE`. Under `Job::named`, the source
/// reconnects after an outage. A dead letter holds the decoded record in `Debug` format, which `redrive` cannot read
/// back. An error of the decoding closure stops the job.
///
/// # Checks
/// A query may change its layout and comments. VACUUM FULL, CLUSTER, and adding or dropping partitions need no action.
/// Neither does a restore or rewrite that preserves the last row read.
///
/// The source finds late rows by recounting at least the last 1,000 rows that it read. It does not detect:
///
/// * a late row older than those;
/// * a late row whose count is offset by a deleted row;
/// * a table refilled after DELETE;
/// * a table replaced behind a function.
///
/// # Commands
/// | Command | The job continues |
/// |---|---|
/// | `seek --to start`, `seek --to end` | At the first row, or after the last |
/// | `seek --to 1200` | After this position. Separate the values of several columns with commas |
/// | `seek --to 2026-03-01T00:00:00Z` | At the first row at or after this time |
/// | `accept` | After the stored position, despite a changed query, a replaced table or late rows |
///
/// To seek to a time, the first position column must be a timestamp or a date. The preview counts the rows that are
/// skipped or repeated.
///
/// # Lag
/// A separate connection counts the rows after the last commit, for `ratified_sdk_source_lag_records`. If the first
/// position column is a timestamp or a date, `ratified_sdk_source_lag_seconds` is the age of the first such row. Counts
/// stop at 1,000,000. A count is reused for 50 times its own duration, so a slow query updates the gauges less often.
///
/// # Changing the query
///
/// You can add or remove selected columns, except with `DISTINCT` or a set operation.
///
/// A filter such as `created_at < now() - interval '5 minutes'` does not prevent late ids. Keep
/// [`wait_for_writers`](Self::wait_for_writers) on, which needs no extra permissions.
pub struct PostgresSource<R> {
    database: Database,
    query: Query,
    decode: Decode<R>,
    options: Options,
    position: PostgresPosition,
    connection: Option<Connection>,
}

impl<R> fmt::Debug for PostgresSource<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresSource")
            .field("database", &self.database)
            .field("column", &self.query.names())
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}

impl<R> PostgresSource<R> {
    /// Reads one `SELECT` without ORDER BY or LIMIT. It may end in a semicolon or a comment. Rows passed to `decode`
    /// have internal columns after the query's own.
    ///
    /// # Errors
    /// [`PostgresError::Identifier`] if the column name is invalid.
    pub fn new(
        database: Database,
        query: impl Into<String>,
        position_column: &str,
        decode: impl Fn(&Row) -> Result<R, Cause> + Send + Sync + 'static,
    ) -> Result<Self, PostgresError> {
        let source = Self {
            database,
            query: Query::new(query.into()),
            decode: Arc::new(decode),
            options: Options::default(),
            position: PostgresPosition::default(),
            connection: None,
        };
        source.then_by(position_column)
    }

    /// Adds a position column that breaks ties, such as `id` after `created_at`. A stored position stays valid.
    ///
    /// # Errors
    /// [`PostgresError::Identifier`] if the column name is invalid.
    pub fn then_by(mut self, column: &str) -> Result<Self, PostgresError> {
        self.query.columns.push(checked_name("position column", column)?);
        Ok(self)
    }

    /// Keeps polling for new rows. By default the source ends after the last row.
    #[must_use]
    pub fn follow(mut self, follows: bool) -> Self {
        self.options.follows = follows;
        self
    }

    /// Holds rows back until no open transaction can still commit a smaller position. Default: `true`.
    ///
    /// Concurrent writers commit sequence values out of order. The source notes the greatest visible position, waits
    /// for the transactions then writing to the query's tables or their sequences, and reads up to that position.
    /// Meanwhile it returns [`Read::Idle`]. A standby cannot see writers: use
    /// [`allowed_lateness`](Self::allowed_lateness) there.
    ///
    /// `now()` is the start of its transaction. With a timestamp position, the source therefore waits for all open
    /// transactions of the database, including readers, unless you set `allowed_lateness`.
    ///
    /// While a long or prepared transaction delays the source, it logs the blockers every 30 seconds.
    #[must_use]
    pub fn wait_for_writers(mut self, waits: bool) -> Self {
        self.options.waits_for_writers = Some(waits);
        self
    }

    /// Holds each row back this long before waiting for writers. Use it when a position is assigned before its INSERT
    /// starts, as with an application's clock. Rows arrive up to twice this duration after their commit.
    ///
    /// Also use it if the source cannot see the writers, as with standbys, foreign tables and tables behind functions.
    ///
    /// The default is zero. A source that waits for writers uses one second if it has a timestamp position, filters on
    /// the current time, or reads from a standby.
    #[must_use]
    pub fn allowed_lateness(mut self, lateness: Duration) -> Self {
        self.options.lateness = Some(lateness);
        self
    }

    /// Skips rows that appear before the current position instead of stopping. Suits a one-off export by a random key.
    #[must_use]
    pub fn ignore_late_rows(mut self, ignores: bool) -> Self {
        self.options.ignores_late_rows = ignores;
        self
    }

    /// Reads up to `limit` rows; zero only validates the position. A failure on a reused connection is retried once.
    async fn poll(&mut self, limit: usize) -> Result<Polled, ReadError> {
        let was_open = self.connection.is_some();
        match self.poll_once(limit).await {
            Err(ReadError::Database(failure)) if was_open => {
                tracing::warn!(failure = %escaped(&failure), "PostgreSQL source is reconnecting");
                self.poll_once(limit).await
            }
            polled => polled,
        }
    }

    /// For `PastLoss` (`accept`), this keeps the stored values, and binds them to the present query and tables.
    async fn plan_move(
        &self,
        request: &Relocate,
        committed: &PostgresPosition,
    ) -> Result<Option<Relocation<PostgresPosition>>, ReadError> {
        let mut connection = Connection::open(&self.database).await?;
        let mut loss = None;
        if *request == Relocate::PastLoss {
            let polled = connection.poll(&self.query, self.options, committed.clone(), 0).await;
            let Err(ReadError::Lost { fact, .. }) = polled else { return polled.map(|_| None) };
            loss = Some(fact);
            // The failed poll has left its transaction open.
            connection = Connection::open(&self.database).await?;
        }
        let scope = connection.inspect(&self.query, self.options).await?;
        let moved = match loss {
            Some(fact) => {
                let effect = format!("reads no row at or before the stored position, although {fact}");
                Some(Relocation::forward(scope.rebind_to_query(committed).await?, effect))
            }
            None => scope.relocate(request, committed).await?,
        };
        scope.end().await?;
        Ok(moved)
    }

    async fn poll_once(&mut self, limit: usize) -> Result<Polled, ReadError> {
        // An error or a cancellation drops the connection, and the open transaction with it.
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(&self.database).await?,
        };
        let polled = connection.poll(&self.query, self.options, self.position.clone(), limit).await?;
        self.connection = Some(connection);
        Ok(polled)
    }
}

#[async_trait]
impl<R: Send + 'static> Source for PostgresSource<R> {
    type Record = R;
    type Position = PostgresPosition;

    async fn seek(&mut self, position: Option<&PostgresPosition>) -> Result<(), Cause> {
        self.position = position.cloned().unwrap_or_default();
        self.position = self.poll(0).await.map_err(ReadError::into_cause)?.position;
        Ok(())
    }

    async fn check_position(&mut self, position: Option<&PostgresPosition>) -> Result<(), Cause> {
        let sought = self.seek(position).await;
        self.connection = None;
        sought
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<R>, Cause> {
        let polled = self.poll(max_records.max(1)).await.map_err(ReadError::into_cause)?;
        let records: Result<Vec<R>, Cause> = polled.rows.iter().map(|row| (self.decode)(row)).collect();
        // The connection's watermark has already passed these rows.
        let records = records.inspect_err(|_| self.connection = None)?;
        self.position = polled.position;
        if records.is_empty() {
            return Ok(if self.options.follows || polled.may_have_more_rows { Read::Idle } else { Read::End });
        }
        Ok(Read::Records(records))
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(!self.options.follows)
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&PostgresPosition>,
    ) -> Result<Option<Relocation<PostgresPosition>>, Cause> {
        if *request == Relocate::PastFailure {
            return Ok(None); // That request skips an unreadable file or message, and a query has neither.
        }
        self.plan_move(request, &committed.cloned().unwrap_or_default()).await.map_err(ReadError::into_cause)
    }

    async fn parse_letter(&mut self, _: &DeadLetter) -> Result<R, Cause> {
        Err(Cause::new(
            "a dead letter of a PostgreSQL query holds the record's Debug text, which cannot be read back; correct the \
             row in the source and give it a new position, so that the job reads it again",
        ))
    }

    fn position(&self) -> PostgresPosition {
        self.position.clone()
    }

    fn describe(&self, position: &PostgresPosition) -> String {
        match position.values().as_slice() {
            [] => "before the first row".to_owned(),
            values => format!("{} = {}", self.query.columns.join(", "), values.join(", ")),
        }
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

impl<R: Send + 'static> SourceHooks<PostgresPosition> for PostgresSource<R> {
    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<PostgresPosition>>> {
        Some(Arc::new(RowLag::new(self.database.clone(), self.query.clone())))
    }
}

impl<R: fmt::Debug + Send + 'static> JobSource for PostgresSource<R> {
    type Source = Self;
    type Value = R;

    fn value(record: R) -> Result<R, DeadLetter> {
        Ok(record)
    }

    fn value_ref(record: &R) -> Option<&R> {
        Some(record)
    }

    fn dead_letter(record: &R, reason: String) -> DeadLetter {
        DeadLetter::new("", format!("{record:?}"), reason)
    }

    fn into_input(self) -> JobInput<Self::Source> {
        JobInput::new(self)
    }
}

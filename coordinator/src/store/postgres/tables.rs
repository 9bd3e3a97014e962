//! The operations on the two tables of the PostgreSQL store.
//!
//! `ratifyd_owner` has one row, which names the only coordinator that may write. Each start of a coordinator stores a
//! fencing token there: the next *load number* (`loads`), which is like a Raft term, and a random *nonce*.
//! `ratifyd_log` has one row per batch of changes, with the nonce of its writer and with `needs_from`, the oldest batch
//! that compaction has not made obsolete.
//!
//! This process remembers its owner row and its last committed batch as an `Ownership`. To detect a takeover or lost
//! writes, it reads both from the database as an `Observation`, and compares the two.
//!
//! An operation that returns [`AttemptError`] makes one attempt. The caller wraps it in [`Tables::with_retries`].

use std::{ops::RangeInclusive, sync::Arc, thread, time::Instant};

use ratified_postgres_connect::identifier;
use ratified_protocol::LoadNonce;
use tokio_postgres::{Row, types::Type};
use uuid::Uuid;

use super::{
    attempt_error::AttemptError,
    connection::Connection,
    encoding::{ChangeRef, decode},
    options::PostgresOptions,
    owner::{LogEnd, Observation, Owner, Ownership, StoreState},
    retry::RetryPolicy,
    statements::{FORMAT, HAS_SCHEMA, IS_STANDBY, Statements},
};
use crate::store::{StoreError, StoreStatus};

#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    OldestFirst,
    NewestFirst,
}

/// A callback that receives a batch's number, its encoded size and its changes.
pub(super) type VisitBatch<'a> = dyn FnMut(u64, usize, Vec<ChangeRef<'_>>) -> Result<(), StoreError> + 'a;

#[derive(Debug)]
pub(super) struct Tables {
    pub(super) options: Arc<PostgresOptions>,
    pub(super) status: Arc<StoreStatus>,
    connection: Connection,
    sql: Statements,
}

impl Tables {
    pub(super) fn new(options: Arc<PostgresOptions>) -> Result<Self, StoreError> {
        let connection = Connection::new(options.clone())?;
        let sql = Statements::new(&options.schema);
        Ok(Self { options, status: Arc::default(), connection, sql })
    }

    /// Runs an operation, and retries it on a new connection as `retry` allows. Reports an outage in `status` and as a
    /// warning. `action` names the operation in errors.
    pub(super) fn with_retries<T>(
        &mut self,
        action: &'static str,
        retry: &RetryPolicy,
        mut operation: impl FnMut(&mut Self) -> Result<T, AttemptError>,
    ) -> Result<T, StoreError> {
        let mut attempts = retry.begin(Instant::now());
        loop {
            let problem = match operation(self) {
                Ok(value) => {
                    self.end_outage();
                    return Ok(value);
                }
                Err(AttemptError::Final(error)) => return Err(error),
                Err(AttemptError::Setup(problem)) if !retry.retries_setup_errors() => {
                    return Err(StoreError::rejected(action, format!("{}: {problem}", self.options)));
                }
                Err(AttemptError::Setup(problem) | AttemptError::Temporary(problem)) => problem,
                Err(AttemptError::NoTables) => {
                    "the tables do not exist; check postgres_url and postgres_schema".to_owned()
                }
            };
            self.connection.disconnect();
            let problem = format!("{} is unavailable: {problem}", self.options);
            let pause = attempts.record_failure(Instant::now());
            // A single failure is not an outage: usually an idle connection was closed.
            if !attempts.is_first_failure() {
                let previous_problem = self.status.set_outage(Some(problem.clone()));
                if previous_problem.as_ref() != Some(&problem) {
                    tracing::warn!(action, "{problem}");
                }
            }
            let Some(pause) = pause else { return Err(StoreError::indeterminate(action, problem)) };
            thread::sleep(pause);
        }
    }

    fn end_outage(&self) {
        if self.status.set_outage(None).is_some() {
            tracing::info!("{} is available again", self.options);
        }
    }

    /// Reads the owner row, the end of the log, and the nonce of `batch`, for which 0 means no batch. Returns `None` if
    /// the tables do not exist.
    pub(super) fn observe(&mut self, batch: u64) -> Result<Option<Observation>, AttemptError> {
        let rows = match self.connection.query(&self.sql.observe, &[(&batch.cast_signed(), Type::INT8)]) {
            Err(AttemptError::NoTables) => {
                // A lagging standby may lack tables that the primary has.
                let is_standby = !self.connection.query(IS_STANDBY, &[])?.is_empty();
                return if is_standby { Err(AttemptError::standby()) } else { Ok(None) };
            }
            rows => rows?,
        };
        rows.first().map(|row| self.parse_observation(row)).transpose()
    }

    /// Parses the result of [`Statements::observe`], which lists the columns.
    fn parse_observation(&self, row: &Row) -> Result<Observation, AttemptError> {
        // A pooler can move a connection to a standby, whose stale rows prove nothing.
        let is_standby: bool = row.try_get(0)?;
        if is_standby {
            return Err(AttemptError::standby());
        }
        let number_at =
            |column| row.try_get::<_, Option<i64>>(column).map(|number| number.unwrap_or_default().cast_unsigned());
        let nonce_at = |column| row.try_get::<_, Option<Uuid>>(column).map(|nonce| nonce.map(LoadNonce::new));
        let mut observation = Observation { requested_nonce: nonce_at(9)?, ..Observation::default() };
        // A nonce is null only if its row is absent.
        if let Some(nonce) = nonce_at(5)? {
            let format: i32 = row.try_get(1)?;
            let state: &str = row.try_get(3)?;
            let Some(state) = StoreState::parse(state).filter(|_| format == FORMAT) else {
                let problem = format!("format {format} in state {state:?} is not supported; upgrade ratifyd");
                return Err(StoreError::damaged(self.options.to_string(), problem).into());
            };
            observation.owner = Some(Owner { store_id: row.try_get(2)?, state, load_count: number_at(4)?, nonce });
        }
        if let Some(nonce) = nonce_at(8)? {
            observation.end = Some(LogEnd { batch: number_at(6)?, needs_from: number_at(7)?, nonce });
        }
        Ok(observation)
    }

    /// Checks that this process still owns the store and that no write is lost. Returns the end of the log, if any.
    pub(super) fn check_ownership(&mut self, ownership: &Ownership) -> Result<Option<LogEnd>, AttemptError> {
        let observation = self.observe(ownership.last_batch())?.unwrap_or_default();
        ownership.check(&observation)?;
        Ok(observation.end)
    }

    pub(super) fn create(&mut self) -> Result<(), AttemptError> {
        // `CREATE SCHEMA IF NOT EXISTS` needs the privilege even if the schema exists.
        let has_schema = !self.connection.query(HAS_SCHEMA, &[(&self.options.schema, Type::TEXT)])?.is_empty();
        let schema = identifier(&self.options.schema);
        let role = self.options.user().map_or_else(|| "<role>".to_owned(), identifier);
        let Statements { create_schema, create_tables, .. } = &self.sql;
        let script = if has_schema { create_tables.clone() } else { format!("{create_schema}; {create_tables}") };
        let remedy = if has_schema {
            format!("GRANT USAGE, CREATE ON SCHEMA {schema} TO {role}")
        } else {
            format!("{create_schema} AUTHORIZATION {role}")
        };
        self.connection.run(&script).map_err(|error| match error {
            AttemptError::Setup(problem) => {
                // Replace the generic remedy, which follows the semicolon.
                let cause = problem.split(';').next().unwrap_or_default();
                AttemptError::Setup(format!("cannot create the tables: {cause}; have an administrator run: {remedy}"))
            }
            error => error,
        })
    }

    /// Sets the owner row to `new` if it equals `expected`, where `None` means no row. Returns whether that succeeded.
    ///
    /// A row that already equals `new` counts as success, so that a retry is safe.
    pub(super) fn swap_owner(&mut self, expected: Option<&Owner>, new: &Owner) -> Result<bool, AttemptError> {
        let new = OwnerColumns::of(new);
        let rows = match expected.map(OwnerColumns::of) {
            Some(expected) => {
                self.connection.query(&self.sql.replace_owner, &[new.parameters(), expected.parameters()].concat())?
            }
            None => self.connection.query(&self.sql.first_owner, &new.parameters())?,
        };
        Ok(!rows.is_empty())
    }

    /// Marks the store as halted, which stops every coordinator from serving it.
    pub(super) fn halt(&mut self, store_id: Uuid) -> Result<(), AttemptError> {
        match self.connection.query(&self.sql.halt, &[(&store_id, Type::UUID)]) {
            Ok(_) | Err(AttemptError::NoTables) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Durably appends the batch `end`, which must follow the last batch of `ownership`. A retry also succeeds.
    pub(super) fn append(&mut self, ownership: &Ownership, end: &LogEnd, changes: &[u8]) -> Result<(), AttemptError> {
        let owner = OwnerColumns::of(&ownership.owner);
        let batch = end.batch.cast_signed();
        let needs_from = end.needs_from.cast_signed();
        let mut parameters = owner.parameters().to_vec();
        parameters.push((&batch, Type::INT8));
        parameters.push((&needs_from, Type::INT8));
        parameters.push((&changes, Type::BYTEA));
        match self.connection.query(&self.sql.append, &parameters) {
            Ok(rows) if !rows.is_empty() => return Ok(()),
            Ok(_) | Err(AttemptError::NoTables) => {}
            Err(error) => return Err(error),
        }
        // The statement inserted nothing, so find out why. After a takeover or lost writes, `check_ownership` fails.
        // If it succeeds, either another program has inserted a later batch, or a pooler sent the append and the check
        // to different PostgreSQL servers.
        match self.check_ownership(ownership)? {
            Some(found) if found.batch > end.batch => Err(self.damaged(found.batch, "ratifyd did not write it").into()),
            _ => Err(AttemptError::Temporary("two statements reached servers with different data".to_owned())),
        }
    }

    /// Deletes the oldest few batches of a range. Returns the last one that it deleted, or `None` if there was none.
    pub(super) fn trim(&mut self, range: &RangeInclusive<u64>) -> Result<Option<u64>, AttemptError> {
        let rows = query_range(&mut self.connection, &self.sql.trim, range);
        let rows = rows.inspect_err(|_| self.connection.disconnect())?;
        let deleted: Result<Vec<i64>, _> = rows.iter().map(|row| row.try_get(0)).collect();
        Ok(deleted?.into_iter().max().map(i64::cast_unsigned))
    }

    /// Visits the batches from `needs_from` to the last batch of `ownership`. Each statement reads one page of them.
    ///
    /// The pages come from separate transactions, so a final ownership check proves that they belong to one log.
    pub(super) fn read_log(
        &mut self,
        action: &'static str,
        ownership: &Ownership,
        order: Order,
        visit: &mut VisitBatch<'_>,
    ) -> Result<(), StoreError> {
        let retry = RetryPolicy::For(self.options.retry_timeout);
        // An empty log gives the empty range `1..=0`.
        let mut unread = ownership.end.map_or(1, |end| end.needs_from)..=ownership.last_batch();
        let mut missing_batch = None;
        while !unread.is_empty() && missing_batch.is_none() {
            let page = self.with_retries(action, &retry, |tables| tables.read_page(order, &unread))?;
            let mut rows = page.iter().peekable();
            // Batch numbers have no gaps, so each row must have the next unread number.
            while let Some(expected) = order.take_next(&mut unread) {
                let Some((batch, encoded)) = rows.next_if(|(batch, _)| *batch == expected) else {
                    missing_batch = Some(expected);
                    break;
                };
                let changes = decode(encoded).ok_or_else(|| self.damaged(*batch, "the checksum does not match"))?;
                visit(*batch, encoded.len(), changes)?;
                // The page is used up, so the outer loop reads the next one.
                if rows.peek().is_none() {
                    break;
                }
            }
        }
        // Check ownership first: a successor's compaction or a failover would explain a missing batch.
        self.with_retries(action, &retry, |tables| tables.check_ownership(ownership))?;
        match missing_batch {
            Some(batch) => Err(self.damaged(batch, "the row is missing")),
            None => Ok(()),
        }
    }

    /// Returns the number and the encoded changes of the first batches of `range`, in the given order.
    fn read_page(&mut self, order: Order, range: &RangeInclusive<u64>) -> Result<Vec<(u64, Vec<u8>)>, AttemptError> {
        let sql = match order {
            Order::OldestFirst => &self.sql.oldest_page,
            Order::NewestFirst => &self.sql.newest_page,
        };
        let rows = query_range(&mut self.connection, sql, range)?;
        rows.iter().map(|row| Ok((row.try_get::<_, i64>(0)?.cast_unsigned(), row.try_get(1)?))).collect()
    }

    fn damaged(&self, batch: u64, problem: &str) -> StoreError {
        StoreError::damaged(format!("batch {batch} in {}", self.options), format!("{problem}; restore a backup"))
    }
}

impl Order {
    fn take_next(self, range: &mut RangeInclusive<u64>) -> Option<u64> {
        match self {
            Self::OldestFirst => range.next(),
            Self::NewestFirst => range.next_back(),
        }
    }
}

fn query_range(connection: &mut Connection, sql: &str, range: &RangeInclusive<u64>) -> Result<Vec<Row>, AttemptError> {
    connection.query(sql, &[(&range.start().cast_signed(), Type::INT8), (&range.end().cast_signed(), Type::INT8)])
}

struct OwnerColumns {
    store_id: Uuid,
    state: &'static str,
    load_count: i64,
    nonce: Uuid,
}

impl OwnerColumns {
    fn of(owner: &Owner) -> Self {
        let nonce = Uuid::from_bytes(*owner.nonce.as_bytes());
        Self {
            store_id: owner.store_id,
            state: owner.state.as_str(),
            load_count: owner.load_count.cast_signed(),
            nonce,
        }
    }

    fn parameters(&self) -> [(&(dyn tokio_postgres::types::ToSql + Sync), Type); 4] {
        [
            (&self.store_id, Type::UUID),
            (&self.state, Type::TEXT),
            (&self.load_count, Type::INT8),
            (&self.nonce, Type::UUID),
        ]
    }
}

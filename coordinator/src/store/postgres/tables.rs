//! The operations on the two tables. Each makes one attempt, and [`Tables::with_retries`] repeats it.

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

/// The order in which the log is read.
#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    OldestFirst,
    NewestFirst,
}

/// Takes a batch's number, its encoded size and its changes.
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

    /// Repeats an operation, each time on a new connection, and reports outages in the status and the log.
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
            if !attempts.is_first_failure() && self.status.set_outage(Some(problem.clone())).as_ref() != Some(&problem)
            {
                tracing::warn!(action, "{problem}");
            }
            thread::sleep(pause.ok_or_else(|| StoreError::indeterminate(action, problem))?);
        }
    }

    fn end_outage(&self) {
        if self.status.set_outage(None).is_some() {
            tracing::info!("{} is available again", self.options);
        }
    }

    /// Reads the owner row, the end of the log and the nonce of one batch. `None` if the tables do not exist.
    pub(super) fn observe(&mut self, batch: u64) -> Result<Option<Observation>, AttemptError> {
        let rows = match self.connection.query(&self.sql.observe, &[(&batch.cast_signed(), Type::INT8)]) {
            Err(AttemptError::NoTables) if self.connection.query(IS_STANDBY, &[])?.is_empty() => return Ok(None),
            Err(AttemptError::NoTables) => return Err(AttemptError::standby()),
            rows => rows?,
        };
        rows.first().map(|row| self.observation(row)).transpose()
    }

    fn observation(&self, row: &Row) -> Result<Observation, AttemptError> {
        // A pooler can move a connection to a standby, whose stale rows prove nothing.
        if row.try_get(0)? {
            return Err(AttemptError::standby());
        }
        let number = |column| row.try_get::<_, Option<i64>>(column).map(|n| n.unwrap_or_default().cast_unsigned());
        let nonce = |column| row.try_get::<_, Option<Uuid>>(column).map(|nonce| nonce.map(LoadNonce::new));
        let mut found = Observation { requested_nonce: nonce(9)?, ..Observation::default() };
        if let Some(nonce) = nonce(5)? {
            let format: i32 = row.try_get(1)?;
            let state: &str = row.try_get(3)?;
            let Some(state) = StoreState::parse(state).filter(|_| format == FORMAT) else {
                let problem = format!("format {format} in state {state:?} is not supported; upgrade ratifyd");
                return Err(StoreError::damaged(self.options.to_string(), problem).into());
            };
            found.owner = Some(Owner { store_id: row.try_get(2)?, state, loads: number(4)?, nonce });
        }
        if let Some(nonce) = nonce(8)? {
            found.end = Some(LogEnd { batch: number(6)?, needs_from: number(7)?, nonce });
        }
        Ok(found)
    }

    /// Proves that the store is still ours and has lost nothing, and returns the end of its log.
    pub(super) fn check_ownership(&mut self, hold: &Ownership) -> Result<Option<LogEnd>, AttemptError> {
        let found = self.observe(hold.last_batch())?.unwrap_or_default();
        hold.check(&found)?;
        Ok(found.end)
    }

    /// Creates the tables, and the schema if necessary.
    pub(super) fn create(&mut self) -> Result<(), AttemptError> {
        // `CREATE SCHEMA IF NOT EXISTS` needs the privilege even if the schema exists.
        let has_schema = !self.connection.query(HAS_SCHEMA, &[(&self.options.schema, Type::TEXT)])?.is_empty();
        let schema = identifier(&self.options.schema);
        let role = self.options.user().map_or_else(|| "<role>".to_owned(), identifier);
        let Statements { create_schema, create_tables, .. } = &self.sql;
        let (script, remedy) = match has_schema {
            true => (create_tables.clone(), format!("GRANT USAGE, CREATE ON SCHEMA {schema} TO {role}")),
            false => (format!("{create_schema}; {create_tables}"), format!("{create_schema} AUTHORIZATION {role}")),
        };
        self.connection.run(&script).map_err(|fault| match fault {
            AttemptError::Setup(problem) => {
                let cause = problem.split(';').next().unwrap_or_default();
                AttemptError::Setup(format!("cannot create the tables: {cause}; have an administrator run: {remedy}"))
            }
            fault => fault,
        })
    }

    /// Writes the owner row if it still is `expected`, or already is `new`. Returns whether it did.
    pub(super) fn swap_owner(&mut self, expected: Option<&Owner>, new: &Owner) -> Result<bool, AttemptError> {
        let new = Columns::of(new);
        let rows = match expected.map(Columns::of) {
            Some(expected) => {
                self.connection.query(&self.sql.replace_owner, &[new.parameters(), expected.parameters()].concat())?
            }
            None => self.connection.query(&self.sql.first_owner, &new.parameters())?,
        };
        Ok(!rows.is_empty())
    }

    /// Keeps every coordinator from serving this store.
    pub(super) fn halt(&mut self, store_id: Uuid) -> Result<(), AttemptError> {
        match self.connection.query(&self.sql.halt, &[(&store_id, Type::UUID)]) {
            Ok(_) | Err(AttemptError::NoTables) => Ok(()),
            Err(fault) => Err(fault),
        }
    }

    /// Durably appends the batch after the held one, unless an earlier attempt has.
    pub(super) fn append(&mut self, hold: &Ownership, end: &LogEnd, changes: &[u8]) -> Result<(), AttemptError> {
        let owner = Columns::of(&hold.owner);
        let batch = end.batch.cast_signed();
        let needs_from = end.needs_from.cast_signed();
        let mut parameters = owner.parameters().to_vec();
        parameters.push((&batch, Type::INT8));
        parameters.push((&needs_from, Type::INT8));
        parameters.push((&changes, Type::BYTEA));
        match self.connection.query(&self.sql.append, &parameters) {
            Ok(rows) if !rows.is_empty() => return Ok(()),
            Ok(_) | Err(AttemptError::NoTables) => {}
            Err(fault) => return Err(fault),
        }
        match self.check_ownership(hold)? {
            Some(found) if found.batch > end.batch => Err(self.damaged(found.batch, "ratifyd did not write it").into()),
            _ => Err(AttemptError::Temporary("two statements reached servers with different data".to_owned())),
        }
    }

    /// Deletes the oldest few batches of a range, and returns the last one that it deleted.
    pub(super) fn trim(&mut self, range: &RangeInclusive<u64>) -> Result<Option<u64>, AttemptError> {
        let rows = query_range(&mut self.connection, &self.sql.trim, range);
        let rows = rows.inspect_err(|_| self.connection.disconnect())?;
        let deleted: Result<Vec<i64>, _> = rows.iter().map(|row| row.try_get(0)).collect();
        Ok(deleted?.into_iter().max().map(i64::cast_unsigned))
    }

    /// Visits the batches that `hold` needs, one page per statement, and then proves that they were those of `hold`.
    pub(super) fn read_log(
        &mut self,
        action: &'static str,
        hold: &Ownership,
        order: Order,
        visit: &mut VisitBatch<'_>,
    ) -> Result<(), StoreError> {
        let retry = RetryPolicy::For(self.options.retry_timeout);
        let mut unread = hold.end.map_or(1, |end| end.needs_from)..=hold.last_batch();
        let mut missing = None;
        while !unread.is_empty() && missing.is_none() {
            let page = self.with_retries(action, &retry, |tables| tables.page(order, &unread))?;
            let mut page = page.iter().peekable();
            while let Some(expected) = order.next(&mut unread) {
                let Some((batch, encoded)) = page.next_if(|(batch, _)| *batch == expected) else {
                    missing = Some(expected);
                    break;
                };
                let changes = decode(encoded).ok_or_else(|| self.damaged(*batch, "the checksum does not match"))?;
                visit(*batch, encoded.len(), changes)?;
                if page.peek().is_none() {
                    break;
                }
            }
        }
        // A successor's compaction or a failover explains a missing batch.
        self.with_retries(action, &retry, |tables| tables.check_ownership(hold))?;
        missing.map_or(Ok(()), |batch| Err(self.damaged(batch, "the row is missing")))
    }

    fn page(&mut self, order: Order, range: &RangeInclusive<u64>) -> Result<Vec<(u64, Vec<u8>)>, AttemptError> {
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
    fn next(self, range: &mut RangeInclusive<u64>) -> Option<u64> {
        match self {
            Self::OldestFirst => range.next(),
            Self::NewestFirst => range.next_back(),
        }
    }
}

fn query_range(connection: &mut Connection, sql: &str, range: &RangeInclusive<u64>) -> Result<Vec<Row>, AttemptError> {
    connection.query(sql, &[(&range.start().cast_signed(), Type::INT8), (&range.end().cast_signed(), Type::INT8)])
}

/// An [`Owner`] in the types of its columns.
struct Columns {
    store_id: Uuid,
    state: &'static str,
    loads: i64,
    nonce: Uuid,
}

impl Columns {
    fn of(owner: &Owner) -> Self {
        let nonce = Uuid::from_bytes(*owner.nonce.as_bytes());
        Self { store_id: owner.store_id, state: owner.state.as_str(), loads: owner.loads.cast_signed(), nonce }
    }

    fn parameters(&self) -> [(&(dyn tokio_postgres::types::ToSql + Sync), Type); 4] {
        [(&self.store_id, Type::UUID), (&self.state, Type::TEXT), (&self.loads, Type::INT8), (&self.nonce, Type::UUID)]
    }
}

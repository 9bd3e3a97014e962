//! Counts the rows after the last commit, on a connection of its own.

use std::time::Duration;

use async_trait::async_trait;
use ratified_runtime::{Cause, job::SourceProgress, spi::LagProbe};
use tokio::{sync::Mutex, time::Instant};

use super::{
    PostgresPosition,
    error::ReadError,
    key::{self, Key},
    poll::Connection,
    query::Query,
    watermark::Options,
};
use crate::database::Database;

/// A result is reused for this multiple of the time that it took, so that a costly query rarely runs.
const REUSE_FACTOR: u32 = 50;

pub(super) struct RowLag {
    database: Database,
    query: Query,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    connection: Option<Connection>,
    /// The last result, and when it expires.
    last: Option<(SourceProgress, Instant)>,
}

impl RowLag {
    pub(super) fn new(database: Database, query: Query) -> Self {
        Self { database, query, state: Mutex::default() }
    }

    async fn measure(&self, state: &mut State, committed: &[String]) -> Result<SourceProgress, ReadError> {
        let mut connection = match state.connection.take() {
            Some(connection) => connection,
            None => Connection::open(&self.database).await?,
        };
        let started = Instant::now();
        let scope = connection.inspect(&self.query, Options::default()).await?;
        let after = key::parse(scope.session, &scope.columns, committed).await?;
        let mut lag = SourceProgress::default().lag_records(scope.count(&after, &Key::new()).await?);
        if scope.has_time_position() {
            let seconds = scope.row("find the oldest unread row", &self.query.age_after(&after)).await?.try_get(0)?;
            lag = lag.lag_time(Duration::try_from_secs_f64(seconds).ok());
        }
        scope.end().await?;
        let expiry = Instant::now() + started.elapsed() * REUSE_FACTOR;
        *state = State { connection: Some(connection), last: Some((lag, expiry)) };
        Ok(lag)
    }
}

#[async_trait]
impl LagProbe<PostgresPosition> for RowLag {
    async fn lag(&self, committed: Option<&PostgresPosition>) -> Result<SourceProgress, Cause> {
        let mut state = self.state.lock().await;
        if let Some((lag, _)) = state.last.filter(|(_, expiry)| Instant::now() < *expiry) {
            return Ok(lag);
        }
        let committed = committed.map(PostgresPosition::values).unwrap_or_default();
        self.measure(&mut state, &committed).await.map_err(ReadError::into_cause)
    }
}

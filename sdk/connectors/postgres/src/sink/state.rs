//! A job's large state, as [notes](super::notes) in the control table `staged`.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use ratified_runtime::{Cause, SinkError, job::StateStore};
use tokio::sync::{OnceCell, Semaphore};
use tokio_postgres::{Row, types::Type};
use uuid::Uuid;

use super::{
    config::Settings,
    connect::COMMITTER,
    control::{self, or_empty},
    notes::NOT_STAGED,
    pool::Pool,
};
use crate::database::{Database, PostgresError, TypedValues, checked_name};

/// The value of `sink`. An object's name is in `client`, and the number of each part in `txn_id`.
const KIND: &str = "'state:'";
/// Keeps each statement short, and its memory at the server small.
const PART_BYTES: usize = 4 << 20;
const MAX_CONNECTIONS: usize = 2;

/// Keeps a job's large state in a database. A job that keeps its state in a PostgreSQL destination needs no such store
/// of its own.
pub struct PostgresStateStore {
    settings: Arc<Settings>,
    pool: Arc<Pool>,
    connections: Semaphore,
    has_tables: OnceCell<()>,
}

impl PostgresStateStore {
    /// Uses the [control tables](super::control_tables) in the schema `ratified`, and creates them if they are missing.
    pub fn new(database: &Database) -> Self {
        Self::beside(Arc::new(Settings::new(database.clone(), Vec::new())))
    }

    /// Uses the control tables in another schema.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn schema(self, schema: &str) -> Result<Self, PostgresError> {
        let mut settings = (*self.settings).clone();
        settings.schema = checked_name("schema", schema)?;
        Ok(Self::beside(Arc::new(settings)))
    }

    pub(super) fn beside(settings: Arc<Settings>) -> Self {
        let pool = Pool::of(&settings.database);
        Self { settings, pool, connections: Semaphore::new(MAX_CONNECTIONS), has_tables: OnceCell::new() }
    }

    async fn query(&self, doing: &str, sql: &str, values: TypedValues<'_>) -> Result<Vec<Row>, SinkError> {
        let _permit = self.connections.acquire().await;
        let connected = self.pool.take(&self.settings, COMMITTER).await?;
        // A control table that does not exist yet counts as empty.
        let rows = or_empty(connected.session.query_typed(doing, sql, values).await)?;
        self.pool.put(connected);
        Ok(rows)
    }

    async fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), SinkError> {
        let _permit = self.connections.acquire().await;
        let connected = self.pool.take(&self.settings, COMMITTER).await?;
        let session = &connected.session;
        self.has_tables.get_or_try_init(|| control::ensure(session, &self.settings)).await?;
        let doing = "store the job's state";
        // Two writers of one name have the same content.
        let insert = format!(
            "INSERT INTO {} (sink, client, txn_id, parts, id, staged_at) \
             VALUES ({KIND}, $1, $2, encode($3, 'base64'), {NOT_STAGED}) ON CONFLICT DO NOTHING",
            self.settings.own("staged")
        );
        session.begin("SET LOCAL application_name = 'ratified-state'").await?;
        session.query_typed(doing, &self.removal(), &[(&name, Type::TEXT)]).await?;
        // An empty object needs a row too.
        let parts = if bytes.is_empty() { vec![bytes] } else { bytes.chunks(PART_BYTES).collect() };
        for (number, part) in (0..).zip(parts) {
            let values: TypedValues<'_> =
                &[(&name, Type::TEXT), (&Uuid::from_u128(number), Type::UUID), (&part, Type::BYTEA)];
            session.query_typed(doing, &insert, values).await?;
        }
        session.end(doing, "COMMIT").await?;
        self.pool.put(connected);
        Ok(())
    }

    fn removal(&self) -> String {
        format!("DELETE FROM {} WHERE sink = {KIND} AND client = $1", self.settings.own("staged"))
    }
}

#[async_trait]
impl StateStore for PostgresStateStore {
    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
        self.replace(name, &bytes).await.map_err(Cause::new)
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause> {
        let sql = format!(
            "SELECT decode(parts, 'base64') FROM {} WHERE sink = {KIND} AND client = $1 ORDER BY txn_id",
            self.settings.own("staged")
        );
        let rows = self.query("read the job's state", &sql, &[(&name, Type::TEXT)]).await.map_err(Cause::new)?;
        let parts: Vec<&[u8]> = rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>().map_err(Cause::new)?;
        Ok((!parts.is_empty()).then(|| parts.concat()))
    }

    async fn list(&self) -> Result<Vec<String>, Cause> {
        let sql = format!("SELECT DISTINCT client FROM {} WHERE sink = {KIND}", self.settings.own("staged"));
        let rows = self.query("list the job's state", &sql, &[]).await.map_err(Cause::new)?;
        rows.iter().map(|row| row.try_get(0).map_err(Cause::new)).collect()
    }

    async fn delete(&self, name: &str) -> Result<(), Cause> {
        self.query("remove old state", &self.removal(), &[(&name, Type::TEXT)]).await.map(drop).map_err(Cause::new)
    }
}

impl fmt::Debug for PostgresStateStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresStateStore").field("database", &self.settings.database).finish_non_exhaustive()
    }
}

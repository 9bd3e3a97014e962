//! Records the outcome of a half message's local transaction in the database that the transaction changes.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ratified_protocol::{Check, Code, Verdict};
use ratified_runtime::{
    SinkError, TwoPhaseSink, TxnId,
    half::{HalfError, HalfId, HalfMessages, HalfState},
};
use tokio_postgres::{GenericClient, error::SqlState, types::Type};
use uuid::Uuid;

use crate::database::{
    Database, Failure, PostgresError, Session, TypedValues, checked_name, identifier, literal, value_at,
};

/// How long [`DecisionRow::answer`] waits for a local transaction that is running, unless set otherwise.
pub const DEFAULT_LOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// The most rows that one [`DecisionRow::tend`] checks, and the most that it removes.
const PAGE: i64 = 1000;
const MAX_CONCURRENT_REQUESTS: usize = 64;
/// A release that changes the table incompatibly puts this and a number above 1 in the table's comment. Added columns
/// need no new version.
const FORMAT_TAG: &str = "ratified-format=";

/// Resolves [half message](ratified_runtime::half) checks from one row per message in the application's database.
///
/// The local transaction inserts a COMMIT row with [`commit_in`](Self::commit_in). A check inserts ABORT unless a row
/// exists, and returns the stored outcome. If the local transaction is still running, either the check waits for it, or
/// the transaction fails on the primary key and rolls back.
///
/// ```no_run
/// # use ratified::{CoordinatorApi, half::HalfMessages, sinks::file::FileSink};
/// # use ratified_postgres::{Database, DecisionRow, tokio_postgres::{Client, Error}};
/// # async fn pay(mut client: Client, coordinator: CoordinatorApi) -> Result<(), Box<dyn std::error::Error>> {
/// # let sink = FileSink::json_lines("out", "payments".parse()?).build()?;
/// let decisions = DecisionRow::new(Database::new("postgresql://me@db/shop")?, "payments")?;
/// decisions.make().await?;
/// let checker = decisions.clone();
/// let messages = HalfMessages::builder("payments".parse()?, "host-7", sink, coordinator)
///     .serve_checks(move |check| {
///         let checker = checker.clone();
///         async move { checker.answer(&check).await }
///     })
///     .open()
///     .await?;
///
/// let message = messages.send(vec!["charged 17.50".to_owned()]).await?;
/// let local = client.transaction().await?;
/// local.execute("UPDATE account SET cents = cents - 1750 WHERE id = 7", &[]).await?;
/// decisions.commit_in(&local, message.id()).await?;
/// // After an error here the outcome is unknown; a later check resolves it from the row.
/// local.commit().await?;
/// message.commit().await?;
/// # Ok(()) }
/// ```
///
/// The local transaction must not set `synchronous_commit` to `off`, and all instances must use the same primary.
#[derive(Clone)]
pub struct DecisionRow {
    database: Database,
    schema: String,
    table: String,
    lock_timeout: Duration,
    idle: Arc<Mutex<Vec<Session>>>,
}

/// The result of [`DecisionRow::tend`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tended {
    /// Rows whose message has the same outcome.
    pub settled: u64,
    /// Settled rows that were deleted after a week.
    pub removed: u64,
    /// Messages whose outcome differs from their local transaction, or that committed locally but are unknown to the
    /// coordinator. Reconcile them manually. Their rows are kept.
    pub differing: Vec<HalfId>,
}

impl fmt::Debug for DecisionRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DecisionRow")
            .field("database", &self.database)
            .field("table", &self.table)
            .finish_non_exhaustive()
    }
}

impl DecisionRow {
    /// The rows of the table `half_decision` in this schema.
    ///
    /// # Errors
    /// [`PostgresError::Identifier`].
    pub fn new(database: Database, schema: &str) -> Result<Self, PostgresError> {
        let schema = checked_name("schema", schema)?;
        let table = format!("{}.half_decision", identifier(&schema));
        Ok(Self { database, schema, table, lock_timeout: DEFAULT_LOCK_TIMEOUT, idle: Arc::default() })
    }

    /// How long a check waits for a running local transaction before it returns UNKNOWN and is retried. Use at least 1
    /// ms, and less than the database timeout.
    #[must_use]
    pub fn lock_timeout(mut self, timeout: Duration) -> Self {
        self.lock_timeout = timeout;
        self
    }

    /// The SQL that creates the schema and the table if they are missing.
    pub fn statements(&self) -> String {
        let schema = identifier(&self.schema);
        let table = &self.table;
        format!(
            "CREATE SCHEMA IF NOT EXISTS {schema};
CREATE TABLE IF NOT EXISTS {table} (txn_id uuid PRIMARY KEY, client text COLLATE \"C\" NOT NULL,
    outcome text NOT NULL CHECK (outcome IN ('COMMIT', 'ABORT')), written_at timestamptz NOT NULL DEFAULT now(),
    message text CHECK (message IN ('SETTLED', 'DIFFERS')));
CREATE INDEX IF NOT EXISTS half_decision_unsettled ON {table} (written_at) WHERE message IS NULL;
"
        )
    }

    /// Creates the schema and the table if they are missing.
    ///
    /// # Errors
    /// The database's error.
    pub async fn make(&self) -> Result<(), SinkError> {
        let session = self.begin().await?;
        let lock = format!("SELECT pg_advisory_xact_lock({}); ", crate::sink::DDL_LOCK);
        session.run("create the decision table", &(lock + &self.statements() + "COMMIT")).await?;
        Ok(())
    }

    /// The SQL of [`commit_in`](Self::commit_in), for other drivers. `$1` is the message's transaction id (uuid), `$2`
    /// its client (text).
    pub fn commit_statement(&self) -> String {
        format!("INSERT INTO {} (txn_id, client, outcome) VALUES ($1, $2, 'COMMIT')", self.table)
    }

    /// Inserts the COMMIT row in the local transaction.
    ///
    /// # Errors
    /// The database's error. A unique violation means that a check has aborted the message: roll the local transaction
    /// back.
    pub async fn commit_in(
        &self,
        local: &(impl GenericClient + Sync),
        message: &HalfId,
    ) -> Result<(), tokio_postgres::Error> {
        let id = message.txn_id.as_uuid();
        let client = message.client.as_str();
        local.query_typed(&self.commit_statement(), &[(&id, Type::UUID), (&client, Type::TEXT)]).await.map(drop)
    }

    /// Returns the outcome of a message's local transaction. COMMIT and ABORT are final.
    ///
    /// # Errors
    /// The database's error, which implies no outcome.
    pub async fn answer(&self, check: &Check) -> Result<Verdict, SinkError> {
        let session = self.begin().await?;
        let id = check.txn_id.as_uuid();
        let client = check.client_name.as_str();
        let abort = format!(
            "INSERT INTO {} (txn_id, client, outcome) VALUES ($1, $2, 'ABORT') ON CONFLICT DO NOTHING",
            self.table
        );
        let written =
            session.query_typed("write the decision ABORT", &abort, &[(&id, Type::UUID), (&client, Type::TEXT)]).await;
        // The local transaction is still running and holds the key. The session stays usable.
        if written.as_ref().is_err_and(|failure| failure.is(&SqlState::LOCK_NOT_AVAILABLE)) {
            self.end(session, "ROLLBACK").await?;
            return Ok(Verdict::Unknown);
        }
        written?;
        // Read in a separate statement. The insert's snapshot lacks a row that was committed while the insert waited.
        let doing = "read the decision";
        let read = format!("SELECT outcome FROM {} WHERE txn_id = $1", self.table);
        let row = session.query_typed(doing, &read, &[(&id, Type::UUID)]).await?.pop();
        let outcome: Option<String> = row.map(|row| value_at(&row, 0, doing)).transpose()?;
        self.end(session, "COMMIT").await?;
        Ok(match outcome.as_deref() {
            Some("COMMIT") => Verdict::Commit,
            Some("ABORT") => Verdict::Abort,
            _ => Verdict::Unknown,
        })
    }

    /// Compares rows with their messages, oldest first, and deletes settled rows after a week. Call it from any
    /// instance more often than the coordinator expires outcomes (`gc_retention_seconds`, by default 15 minutes).
    ///
    /// # Errors
    /// An error of the database or the coordinator. The call is safe to retry.
    pub async fn tend<S: TwoPhaseSink>(&self, messages: &HalfMessages<S>) -> Result<Tended, HalfError> {
        let failed = |failure: Failure| HalfError::Sink { call: "DecisionRow::tend", error: failure.into() };
        let rows = self.unsettled().await.map_err(failed)?;
        let comparisons = stream::iter(rows).map(|(id, is_commit)| async move {
            let agrees = agrees(messages.state_of(&id).await, is_commit)?;
            Ok::<_, HalfError>((id, agrees))
        });
        let mut agreeing = Vec::new();
        let mut differing = Vec::new();
        for (id, agrees) in comparisons.buffer_unordered(MAX_CONCURRENT_REQUESTS).try_collect::<Vec<_>>().await? {
            match agrees {
                Some(true) => agreeing.push(id),
                Some(false) => differing.push(id),
                None => {}
            }
        }
        self.settle(&agreeing, differing).await.map_err(failed)
    }

    async fn settle(&self, agreeing: &[HalfId], differing: Vec<HalfId>) -> Result<Tended, Failure> {
        let session = self.begin().await?;
        let settled = self.note(&session, "SETTLED", agreeing).await?;
        self.note(&session, "DIFFERS", &differing).await?;
        for id in &differing {
            tracing::error!(%id, "half message outcome differs from its local transaction; reconcile it manually");
        }
        let remove = format!(
            "DELETE FROM {0} WHERE txn_id IN (SELECT txn_id FROM {0} WHERE message = 'SETTLED' \
             AND written_at < now() - interval '7 days' LIMIT $1 FOR UPDATE SKIP LOCKED) RETURNING true",
            self.table
        );
        let removed = session.query_typed("remove old decisions", &remove, &[(&PAGE, Type::INT8)]).await?.len() as u64;
        self.end(session, "COMMIT").await?;
        Ok(Tended { settled, removed, differing })
    }

    /// The oldest rows that have not been compared yet, and whether each says COMMIT.
    async fn unsettled(&self) -> Result<Vec<(HalfId, bool)>, Failure> {
        let session = self.begin().await?;
        let doing = "read the decisions";
        let query = format!(
            "SELECT client, outcome, txn_id FROM {} WHERE message IS NULL ORDER BY written_at LIMIT $1",
            self.table
        );
        let rows = session.query_typed(doing, &query, &[(&PAGE, Type::INT8)]).await?;
        let mut found = Vec::with_capacity(rows.len());
        for row in &rows {
            let txn_id: Uuid = value_at(row, 2, doing)?;
            // A row that another program wrote may not name a message.
            if let (Ok(client), Ok(txn_id)) = (value_at::<&str>(row, 0, doing)?.parse(), TxnId::try_from(txn_id)) {
                found.push((HalfId::new(client, txn_id), value_at::<&str>(row, 1, doing)? == "COMMIT"));
            }
        }
        self.end(session, "COMMIT").await?;
        Ok(found)
    }

    async fn note(&self, session: &Session, message: &str, ids: &[HalfId]) -> Result<u64, Failure> {
        let ids: Vec<Uuid> = ids.iter().map(|id| id.txn_id.as_uuid()).collect();
        if ids.is_empty() {
            return Ok(0);
        }
        let update = format!("UPDATE {} SET message = $1 WHERE txn_id = ANY($2) RETURNING true", self.table);
        let values: TypedValues<'_> = &[(&message, Type::TEXT), (&ids, Type::UUID_ARRAY)];
        Ok(session.query_typed("record message outcomes", &update, values).await?.len() as u64)
    }

    /// Starts a transaction. Its settings are local, so a pooler's other clients never see them.
    async fn begin(&self) -> Result<Session, Failure> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let session = match idle.filter(Session::is_open) {
            Some(session) => session,
            None => Session::connect(&self.database, "ratified-half").await?,
        };
        // A reported ABORT must survive a crash of the server.
        let begin = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {}; SET LOCAL synchronous_commit = on; {}; \
             SELECT substring(obj_description(to_regclass({}), 'pg_class') FROM '{FORMAT_TAG}([0-9]+)')",
            self.lock_timeout.as_millis().max(1),
            crate::database::detect_dead_client("SET LOCAL"),
            literal(&self.table)
        );
        let doing = "open the decision table";
        if let Some(version) = session.first_value(doing, &begin).await?.filter(|version| version != "1") {
            let why =
                format!("{} has format version {version}, but this release reads 1; upgrade Ratified", self.table);
            return Err(Failure::permanent(doing, why));
        }
        Ok(session)
    }

    /// Ends the transaction and keeps the session. A session on which something failed is dropped instead.
    async fn end(&self, session: Session, statement: &str) -> Result<(), Failure> {
        session.run("end the transaction on the decision table", statement).await?;
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(session);
        Ok(())
    }
}

/// Returns whether the row and the message have the same outcome, or `None` while the message is undecided.
fn agrees(state: Result<HalfState, HalfError>, is_commit: bool) -> Result<Option<bool>, HalfError> {
    match state {
        Ok(HalfState::Unknown) => Ok(None),
        Ok(HalfState::Committed) => Ok(Some(is_commit)),
        Ok(HalfState::Rollback(_)) => Ok(Some(!is_commit)),
        // A message that the coordinator does not know counts as rolled back.
        Err(HalfError::NotKnown { code: Code::OutcomeExpired | Code::TxnNotFound | Code::ClientNotFound, .. }) => {
            Ok(Some(!is_commit))
        }
        Err(error) => Err(error),
    }
}

//! The sink's connections. Their settings last for one transaction, so that transaction poolers work.

use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use ratified_runtime::SinkError;
use tokio::sync::OnceCell;
use tokio_postgres::types::Oid;

use super::{config::Settings, handle::Staging};
use crate::database::{Database, Failure, Session, detect_dead_client, value_at};

/// The name in `pg_stat_activity` of a connection that a committer has opened. In a transaction that writes rows, every
/// connection has its owner's name instead.
pub(super) const COMMITTER: &str = "ratified-committer";
/// The same for a writer.
pub(super) const WRITER: &str = "ratified-writer";

const DOING: &str = "set up the session";
const DIRECT_COMMIT: &str = "commit directly: leave the staging unset, and use Job::named or direct_commit(true). \
     PostgresSink::routed writes several tables in one such commit";
/// A commit that the server has acknowledged must survive its crash.
const DURABLE: &str = "coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on')";
const STARTED: &str = "(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8";
const STATE: &str = "(SELECT oid FROM pg_database WHERE datname = current_database()), pg_is_in_recovery(), \
     current_setting('max_prepared_transactions')::int > 0, has_function_privilege('pg_control_system()', 'EXECUTE'), \
     current_setting('transaction_timeout', true) IS NOT NULL";
const SYSTEM: &str = "SELECT system_identifier FROM pg_control_system()";

pub(super) struct Connected {
    pub(super) session: Session,
    /// Unique in this process.
    pub(super) id: u64,
    pub(super) database: Oid,
    /// The cluster's system identifier; zero if the role may not read it.
    pub(super) system: i64,
    /// When the server started, in microseconds since 1970.
    pub(super) started_us: i64,
    can_prepare: bool,
    /// The statements that begin each transaction, as far as they depend on the server.
    server_prelude: String,
    dedicated: OnceCell<()>,
}

/// Connects to the primary among the URL's hosts, and checks that it supports the program's choice of staging.
pub(super) fn connect<'a>(settings: &'a Settings, application: &'a str) -> BoxFuture<'a, Result<Connected, SinkError>> {
    Box::pin(async move {
        let mut connected =
            reach(&settings.database, settings, application).await.map_err(Failure::into_determinate)?;
        // The first host was a standby. If the URL has several, connect again and skip the read-only ones.
        if connected.is_none()
            && let Some(database) = settings.database.without_standbys()
        {
            connected = reach(&database, settings, application).await.map_err(Failure::into_determinate)?;
        }
        let connected =
            connected.ok_or_else(|| SinkError::determinate("the server is a standby: connect to the primary"))?;
        connected.configure(settings, application).await
    })
}

/// The start of the prelude: the statements that begin each transaction.
fn begin(session: &Session, settings: &Settings, application: &str) -> String {
    let timeout = session.timeout_ms();
    // A writer's COPY lasts from one checkpoint to the next, so it has no statement timeout. Lock waits still have one.
    let statement = if application == WRITER { 0 } else { timeout };
    // The server must time out before the client does, for the error to name the blocking transaction.
    let lock = if settings.is_keyed() { timeout.div_ceil(2) } else { timeout };
    // JIT would take far longer to compile the catalog queries than they take to run.
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = {statement}; \
         SET LOCAL lock_timeout = {lock}; SET LOCAL idle_in_transaction_session_timeout = {timeout}; \
         SET LOCAL client_min_messages = warning; SET LOCAL jit = off; SET LOCAL quote_all_identifiers = off; {}",
        detect_dead_client("SET LOCAL")
    )
}

/// Returns `None` for a standby.
async fn reach(database: &Database, settings: &Settings, application: &str) -> Result<Option<Connected>, Failure> {
    static CONNECTIONS: AtomicU64 = AtomicU64::new(0);

    let mut session = Session::connect(database, application).await?;
    session.extend_prelude(&begin(&session, settings, application));
    let row = session.query_one(DOING, &format!("SELECT {STATE}, {STARTED}"), &[]).await?;
    let database: Oid = value_at(&row, 0, DOING)?;
    let is_standby: bool = value_at(&row, 1, DOING)?;
    let can_prepare: bool = value_at(&row, 2, DOING)?;
    let may_read_system: bool = value_at(&row, 3, DOING)?;
    // PostgreSQL 17 and later.
    let has_transaction_timeout: bool = value_at(&row, 4, DOING)?;
    let started_us: i64 = value_at(&row, 5, DOING)?;
    if is_standby {
        return Ok(None);
    }
    // A pooler can hide a failover. The division then fails, and the new connection repeats its checks.
    let server_prelude = format!(
        "{}SELECT set_config('synchronous_commit', {DURABLE}, true), 1 / ({STARTED} = {started_us})::int",
        if has_transaction_timeout { "SET LOCAL transaction_timeout = 0; " } else { "" }
    );
    session.extend_prelude(&server_prelude);
    let system = if may_read_system { session.query_value(DOING, SYSTEM, &[]).await? } else { 0 };
    let id = CONNECTIONS.fetch_add(1, Ordering::Relaxed);
    let dedicated = OnceCell::new();
    Ok(Some(Connected { session, id, database, system, started_us, can_prepare, server_prelude, dedicated }))
}

impl Connected {
    /// Sets the connection up for a sink's [`WRITER`] or [`COMMITTER`].
    pub(super) async fn configure(mut self, settings: &Settings, application: &str) -> Result<Self, SinkError> {
        let begin = begin(&self.session, settings, application);
        self.session.clear_prelude();
        self.session.extend_prelude(&begin);
        self.session.extend_prelude(&self.server_prelude);
        if settings.has_chosen_staging && settings.staging == Staging::Prepared {
            self.require_prepared(settings).await?;
        }
        Ok(self)
    }

    pub(super) async fn require_prepared(&self, settings: &Settings) -> Result<(), SinkError> {
        if self.can_prepare {
            return self.dedicate(settings).await;
        }
        let ledger = if settings.is_keyed() { "" } else { ", or use Staging::Ledger, which does not need it" };
        Err(SinkError::rejected(format!(
            "the server has max_prepared_transactions = 0 and cannot prepare transactions; raise it (ALTER SYSTEM \
             SET max_prepared_transactions = 64), and restart the server{ledger}. A job's first sink can also \
             {DIRECT_COMMIT}"
        )))
    }

    /// `COMMIT PREPARED` cannot run in a transaction, so it needs session settings, and a session that is not shared.
    pub(super) async fn dedicate(&self, settings: &Settings) -> Result<(), SinkError> {
        let set = || async {
            self.session.require_dedicated(&settings.database).await?;
            let statements = format!(
                "SET statement_timeout = {}; SELECT set_config('synchronous_commit', {DURABLE}, false)",
                self.session.timeout_ms()
            );
            self.session.end(DOING, &statements).await
        };
        self.dedicated.get_or_try_init(set).await.map(drop).map_err(|failure: Failure| match failure.certainty() {
            Some(_) => failure.into_determinate(), // Only a temporary failure has a certainty.
            None => SinkError::rejected(format!(
                "cannot use prepared transactions: {failure}. Once none is pending, a job's first sink can also \
                 {DIRECT_COMMIT}"
            )),
        })
    }
}

//! Connections as the sink needs them: with the server's settings that it relies on.

use tokio_postgres::types::Oid;

use super::{config::Settings, handle::Staging};
use crate::database::{Failure, Session};
use ratified_runtime::SinkError;

/// What committers are called in `pg_stat_activity`, except while they move rows; no newer owner ends them.
pub(super) const COMMITTER: &str = "ratified-committer";
/// What a writer is called before its first transaction.
pub(super) const WRITER: &str = "ratified-writer";

/// Settings of a role or a database that would end a session while a transaction waits for its next records, or would
/// lose what was told to be committed. Some are unknown to older servers.
const SAFE: &str = "SELECT set_config(name, '0', false) FROM pg_settings \
     WHERE name IN ('idle_in_transaction_session_timeout', 'idle_session_timeout', 'transaction_timeout'); \
     SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

const STATE: &str = "SELECT (SELECT oid FROM pg_database WHERE datname = current_database()), pg_is_in_recovery(), \
     current_setting('max_prepared_transactions')::int > 0, has_function_privilege('pg_control_system()', 'EXECUTE')";
const SYSTEM: &str = "SELECT system_identifier FROM pg_control_system()";

/// A session and the database it has reached.
pub(super) struct Connected {
    pub(super) session: Session,
    /// The oid of the database.
    pub(super) database: Oid,
    /// The cluster's system identifier; zero if the role may not read it.
    pub(super) system: i64,
    pub(super) can_prepare: bool,
}

/// Connects, and checks that the server can do what is asked of it.
pub(super) async fn connect(settings: &Settings, application: &str) -> Result<Connected, SinkError> {
    let (connected, is_standby) = reach(settings, application).await.map_err(Failure::into_determinate)?;
    if is_standby {
        return Err(SinkError::determinate("the server is a standby: connect to the primary"));
    }
    if !connected.can_prepare && settings.staging == Staging::Prepared && !settings.may_fall_back {
        let alternative = if settings.is_keyed() { "" } else { ", or use Staging::Ledger, which does not need it" };
        return Err(SinkError::rejected(format!(
            "the server has max_prepared_transactions = 0 and cannot prepare transactions; raise it (ALTER SYSTEM \
             SET max_prepared_transactions = 64), and restart the server{alternative}"
        )));
    }
    Ok(connected)
}

async fn reach(settings: &Settings, application: &str) -> Result<(Connected, bool), Failure> {
    let session = Session::connect(&settings.database, application).await?;
    session.require_dedicated(&settings.database).await?;
    let doing = "set up the session";
    // A writer's COPY lasts from one checkpoint to the next and has no limit; waiting for a lock has.
    let statement = if application == WRITER { 0 } else { session.timeout_ms() };
    // The server must time out before the client does, for the error to name the blocking transaction.
    let lock = if settings.is_keyed() { session.timeout_ms().div_ceil(2) } else { session.timeout_ms() };
    // JIT would take far longer to compile the catalog queries than they take to run.
    let limits = format!(
        "SET lock_timeout = {lock}; SET statement_timeout = {statement}; SET client_min_messages = warning; \
         SET default_transaction_read_only = off; SET jit = off; SET quote_all_identifiers = off; \
         SET default_transaction_isolation = 'read committed'"
    );
    session.run(doing, &limits).await?;
    session.run(doing, SAFE).await?;
    let row = session.query_one(doing, STATE, &[]).await?;
    let read = |error| Failure::new(doing, error);
    let database = row.try_get::<_, Oid>(0).map_err(read)?;
    let (is_standby, can_prepare) = (row.try_get(1).map_err(read)?, row.try_get(2).map_err(read)?);
    let mut system = 0;
    if row.try_get(3).map_err(read)? {
        system = session.query_typed_one(doing, SYSTEM, &[]).await?.try_get(0).map_err(read)?;
    }
    Ok((Connected { session, database, system, can_prepare }, is_standby))
}

//! Prepares, commits, aborts and lists PostgreSQL prepared transactions, for `Staging::Prepared`. `session.end` runs
//! statements after which no transaction is open. `settings.step` calls a test's hook.

use futures_util::future::join;
use ratified_runtime::{ClientName, Committed, SinkError, TxnContext, TxnId};
use tokio_postgres::error::SqlState;

use super::{
    config::{PostgresStep, Settings},
    connect::Connected,
    identity::FilledTables,
    markers,
    names::Gid,
};
use crate::database::{Failure, literal, value_at};

/// PostgreSQL allows `COMMIT PREPARED` while transactions are read-only. This check then divides by zero and leaves a
/// failed transaction open, so that a commit in the same round trip fails too.
const REQUIRE_WRITES: &str = "BEGIN; SELECT 1 / (current_setting('transaction_read_only') = 'off')::int; COMMIT";

/// Adds the marker to the open transaction and prepares it, which also checks deferred constraints.
pub(super) async fn prepare<E: From<Failure>>(
    connected: &Connected,
    settings: &Settings,
    txn: &TxnContext,
    filled: &FilledTables,
    classify: impl FnOnce(Failure) -> E,
) -> Result<(), E> {
    let session = &connected.session;
    let (marked, recorded) =
        join(markers::write(session, settings, txn), filled.record(connected, settings, txn)).await;
    marked.and(recorded)?; // The record has the OIDs of the filled tables, by which a replaced one is noticed.
    let gid = Gid::new(&settings.sink, connected.database, &txn.client, txn.txn_id);
    settings.step(PostgresStep::Prepare);
    session.end("prepare", &format!("PREPARE TRANSACTION {}", literal(gid.as_str()))).await.map_err(classify)?;
    // If the transaction had failed, the server rolls it back without an error.
    if is_prepared(connected, settings, txn).await? {
        return Ok(());
    }
    let why = format!("{gid} was rolled back instead of prepared; check the server log");
    Err(Failure::permanent("prepare", why).into())
}

/// Commits a prepared transaction, or verifies by its commit marker that it is already committed.
pub(super) async fn commit(
    connected: &Connected,
    settings: &Settings,
    txn: &TxnContext,
) -> Result<Committed, SinkError> {
    let session = &connected.session;
    let gid = Gid::new(&settings.sink, connected.database, &txn.client, txn.txn_id);
    connected.dedicate(settings).await?; // This rejects a shared session, and sets the timeout and durability.
    settings.step(PostgresStep::Commit);
    let doing = "commit the prepared transaction";
    let statement = format!("COMMIT PREPARED {}", literal(gid.as_str()));
    let (checked, committed) = join(session.end(doing, REQUIRE_WRITES), session.end(doing, &statement)).await;
    match committed {
        Ok(()) => {
            settings.step(PostgresStep::Committed);
            Ok(Committed::Now)
        }
        // The server returns this error whether the transaction was committed, rolled back, lost or never prepared.
        // Only the commit marker distinguishes them.
        Err(failure) if failure.is(&SqlState::UNDEFINED_OBJECT) => {
            if markers::exists(session, settings, txn).await? {
                return Ok(Committed::Already);
            }
            let marker = settings.own("marker");
            Err(SinkError::lost(format!(
                "{gid} is lost: it is not prepared, and has no commit marker in {marker}. A manual rollback, a \
                 failover or a restore removed it after the commit decision"
            )))
        }
        Err(failure) => match checked {
            Ok(()) => Err(failure.into()),
            Err(check) if check.is(&SqlState::DIVISION_BY_ZERO) => Err(Failure::read_only(doing).into()),
            Err(check) => Err(check.into()),
        },
    }
}

pub(super) async fn is_prepared(connected: &Connected, settings: &Settings, txn: &TxnContext) -> Result<bool, Failure> {
    let gid = Gid::new(&settings.sink, connected.database, &txn.client, txn.txn_id);
    let query = "SELECT 1 FROM pg_prepared_xacts WHERE gid = $1 AND database = current_database()";
    Ok(connected.session.query_opt("find the prepared transaction", query, &[&gid.as_str()]).await?.is_some())
}

pub(super) async fn abort(connected: &Connected, settings: &Settings, txn: &TxnContext) -> Result<(), SinkError> {
    if !is_prepared(connected, settings, txn).await? {
        return Ok(());
    }
    let gid = Gid::new(&settings.sink, connected.database, &txn.client, txn.txn_id);
    connected.dedicate(settings).await?;
    let statement = format!("ROLLBACK PREPARED {}", literal(gid.as_str()));
    match connected.session.end("roll back the prepared transaction", &statement).await {
        // Another committer was faster.
        Err(failure) if failure.is(&SqlState::UNDEFINED_OBJECT) => Ok(()),
        ended => Ok(ended?),
    }
}

/// Lists the prepared transactions of this sink and client. Fails if another role has prepared one, because only that
/// role or a superuser may end it.
pub(super) async fn list(
    connected: &Connected,
    settings: &Settings,
    client: &ClientName,
) -> Result<Vec<TxnId>, SinkError> {
    let Connected { session, database, .. } = connected;
    let doing = "list prepared transactions";
    let query = "SELECT gid, owner::text, current_user::text, \
         owner = current_user OR (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) \
         FROM pg_prepared_xacts WHERE database = current_database()";
    let mut ids = Vec::new();
    for row in session.query(doing, query, &[]).await? {
        let gid: String = value_at(&row, 0, doing)?;
        let Some(id) = Gid::parse(&gid, &settings.sink, *database, client) else { continue };
        let may_end: bool = value_at(&row, 3, doing)?;
        if !may_end {
            let owner: &str = value_at(&row, 1, doing)?;
            let this: &str = value_at(&row, 2, doing)?;
            return Err(SinkError::rejected(format!(
                "{gid} was prepared by the role {owner:?}, and only that role may end it: connect as {owner:?}, not \
                 as {this:?}"
            )));
        }
        ids.push(id);
    }
    Ok(ids)
}

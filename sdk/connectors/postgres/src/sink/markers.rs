//! Reads and writes markers: the rows of the control table `marker`, keyed by sink, client and transaction id.
//!
//! A marker is inserted in the same database transaction as a commit's rows, so it exists only if they do. Recovery
//! looks for it to learn a commit's outcome. Transaction ids sort by time. `pruning` removes old markers.
//!
//! The last direct commit may have only a [commit row](super::commit_row). `find_proof` and `list` read that too. The
//! other functions follow a fence, which has given it a marker.

use ratified_runtime::{ClientName, SinkError, TxnContext, TxnId, author::MAX_VISIBLE};
use tokio_postgres::Row;
use uuid::Uuid;

use super::{commit_row, config::Settings, control::or_empty, names::IN_OWNERS_TRANSACTION, notes::Kind};
use crate::database::{Failure, Session, Values, value_at};

const FIND_COMMIT: &str = "find the last commit marker";

pub(super) async fn write(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), Failure> {
    insert(session, settings, txn, "").await.map(drop)
}

/// Like [`write`], but returns false if the marker exists. Waits for another transaction that writes the same one.
pub(super) async fn write_if_absent(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<bool, Failure> {
    insert(session, settings, txn, " ON CONFLICT DO NOTHING").await
}

/// Returns whether it has inserted a row.
async fn insert(session: &Session, settings: &Settings, txn: &TxnContext, on_conflict: &str) -> Result<bool, Failure> {
    let table = settings.own("marker");
    // The insert may be pipelined behind a `BEGIN` that is cancelled, and would then commit a marker without its rows.
    // `IN_OWNERS_TRANSACTION` holds only after that `BEGIN`, so the insert then writes nothing.
    let insert = format!(
        "INSERT INTO {table} (sink, client, txn_id, checkpoint) SELECT $1, $2, $3, $4::text::numeric \
         WHERE {IN_OWNERS_TRANSACTION}{on_conflict} RETURNING 1"
    );
    let checkpoint = txn.checkpoint.map(|checkpoint| checkpoint.to_string());
    let values: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid(), &checkpoint];
    Ok(session.query_opt("write the marker", &insert, values).await?.is_some())
}

/// Whether the transaction is committed, as far as this database knows. `or_empty` treats a missing table as empty.
pub(super) async fn exists(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<bool, Failure> {
    let query = format!("SELECT 1 FROM {} WHERE sink = $1 AND client = $2 AND txn_id = $3", settings.own("marker"));
    let key: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid()];
    Ok(or_empty(session.query_opt("look for the marker", &query, key).await)?.is_some())
}

/// Rewrites a marker unchanged, so that the commit of the open transaction flushes and replicates all earlier WAL.
pub(super) async fn rewrite(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), Failure> {
    let table = settings.own("marker");
    let update = format!("UPDATE {table} SET seen_at = seen_at WHERE sink = $1 AND client = $2 AND txn_id = $3");
    let key: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid()];
    session.execute("confirm the marker", &update, key).await.map(drop)
}

/// Returns the marker that proves this commit, for a client that commits in the order of ids. Its own marker may have
/// been pruned, but a newer one was committed later, and so proves it too. `None` if the proof is the commit row.
pub(super) async fn find_proof(
    session: &Session,
    settings: &Settings,
    txn: &TxnContext,
) -> Result<Option<TxnId>, SinkError> {
    let table = settings.own("marker");
    let query = format!(
        "SELECT (SELECT txn_id FROM {table} WHERE sink = $1 AND client = $2 AND txn_id >= $3 ORDER BY txn_id LIMIT 1), \
         coalesce({} >= $3, false)",
        commit_row::txn_sql(settings, "$4")
    );
    let claims = Kind::Claims.of(settings, &txn.client);
    let values: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid(), &claims];
    match or_empty(session.query_opt(FIND_COMMIT, &query, values).await)? {
        Some(row) if value_at::<Option<Uuid>>(&row, 0, FIND_COMMIT)?.is_some() => {
            id_of(&row, FIND_COMMIT, &table).map(Some)
        }
        Some(row) if value_at(&row, 1, FIND_COMMIT)? => Ok(None),
        _ => Err(missing_commit(settings, txn)),
    }
}

/// Checks that a marker which this process has seen has survived a failover. Half messages commit in any order, so a
/// newer marker proves nothing here. The marker must exist, or be older than all that pruning has left.
pub(super) async fn require_seen(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), SinkError> {
    let markers = format!("FROM {} WHERE sink = $1 AND client = $2", settings.own("marker"));
    let query = format!(
        "SELECT WHERE EXISTS (SELECT {markers} AND txn_id = $3) OR (SELECT txn_id {markers} ORDER BY txn_id LIMIT 1) > \
         $3"
    );
    let key: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid()];
    or_empty(session.query_opt(FIND_COMMIT, &query, key).await)?.map(drop).ok_or_else(|| missing_commit(settings, txn))
}

pub(super) fn missing_commit(settings: &Settings, TxnContext { txn_id, client, .. }: &TxnContext) -> SinkError {
    SinkError::lost(format!(
        "commit {txn_id} of {client} is missing from {} in {}: the database was restored, has failed over to a standby \
         that lagged, or is another one",
        settings.own("marker"),
        settings.database.address()
    ))
}

pub(super) async fn forget(session: &Session, settings: &Settings, client: &ClientName) -> Result<(), Failure> {
    let markers = settings.own("marker");
    let notes = settings.own("staged");
    let note = Kind::Pruned.of(settings, client); // It names the newest marker that was pruned.
    let delete = format!(
        "WITH note AS (DELETE FROM {notes} WHERE sink = $3) DELETE FROM {markers} WHERE sink = $1 AND client = $2"
    );
    or_empty(session.execute("remove the markers", &delete, &[&settings.sink.as_str(), &client.as_str(), &note]).await)
        .map(drop)
}

/// The newest transactions of a client that are committed, in ascending order.
pub(super) async fn list(session: &Session, settings: &Settings, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
    let table = settings.own("marker");
    let query = format!(
        "(SELECT txn_id FROM {table} WHERE sink = $1 AND client = $2 ORDER BY txn_id DESC LIMIT $3) \
         UNION ALL SELECT * FROM {} AS last (id) WHERE id IS NOT NULL ORDER BY 1 DESC LIMIT $3",
        commit_row::txn_sql(settings, "$4")
    );
    let claims = Kind::Claims.of(settings, client);
    let doing = "list the markers";
    let limit = i64::try_from(MAX_VISIBLE).unwrap_or(i64::MAX);
    let rows = session.query(doing, &query, &[&settings.sink.as_str(), &client.as_str(), &limit, &claims]).await;
    let rows = or_empty(rows).map_err(Failure::into_determinate)?;
    rows.iter().rev().map(|row| id_of(row, doing, &table)).collect()
}

/// The id in the first column of a row of one of the sink's own tables.
pub(super) fn id_of(row: &Row, doing: &str, table: &str) -> Result<TxnId, SinkError> {
    let uuid: Uuid = value_at(row, 0, doing)?;
    TxnId::try_from(uuid).map_err(|error| SinkError::rejected(format!("{table} has {uuid}: {error}")))
}

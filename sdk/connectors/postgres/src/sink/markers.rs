//! Markers: the rows that prove a commit. Each is written in the same database transaction as the commit's rows.
//!
//! Transaction ids sort by time. Pruning records the newest id that it has removed in a note: a row of the table
//! `staged` whose `sink` column holds `pruned:<sink>:<client>`, and whose `client` column is empty.

use std::time::Duration;

use ratified_runtime::{
    ClientName, CommitOrder, SinkError, TxnContext, TxnId,
    author::{MAX_VISIBLE, escaped},
};
use tokio_postgres::Row;
use uuid::Uuid;

use super::{
    config::{DEFAULT_KEEP_MARKERS_FOR, Settings},
    control::or_empty,
    identity,
    names::IN_OWNERS_TRANSACTION,
    notes::{Kind, NOT_STAGED},
};
use crate::database::{Failure, Session, Values, value_at};

const FIND_COMMIT: &str = "find the last commit marker";

const PRUNE_EVERY: u32 = 256;

/// The most markers that are removed at once, which bounds the time of a pruning.
const MAX_REMOVED: i64 = 10_000;

/// The fewest markers kept of a client whose commits are concurrent: twice the half messages that can be in flight.
const MIN_KEPT_CONCURRENT: u32 = 2000;

pub(super) async fn write(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), Failure> {
    insert(session, settings, txn, "").await.map(drop)
}

/// Like [`write`], but returns false if the marker exists. Waits for another transaction that writes the same one.
pub(super) async fn try_write(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<bool, Failure> {
    insert(session, settings, txn, " ON CONFLICT DO NOTHING").await
}

async fn insert(session: &Session, settings: &Settings, txn: &TxnContext, conflict: &str) -> Result<bool, Failure> {
    let table = settings.own("marker");
    // The insert may be pipelined behind a `BEGIN` that is cancelled, and would then commit a marker without its rows.
    // `IN_OWNERS_TRANSACTION` holds only after that `BEGIN`, so the insert then writes nothing.
    let insert = format!(
        "INSERT INTO {table} (sink, client, txn_id, checkpoint) SELECT $1, $2, $3, $4::text::numeric \
         WHERE {IN_OWNERS_TRANSACTION}{conflict} RETURNING 1"
    );
    let checkpoint = txn.checkpoint.map(|checkpoint| checkpoint.to_string());
    let values: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid(), &checkpoint];
    Ok(session.query_opt("write the marker", &insert, values).await?.is_some())
}

/// Whether the transaction is committed, as far as this database knows.
pub(super) async fn is_there(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<bool, Failure> {
    let query = format!("SELECT 1 FROM {} WHERE sink = $1 AND client = $2 AND txn_id = $3", settings.own("marker"));
    let key: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid()];
    Ok(or_empty(session.query_opt("look for the marker", &query, key).await)?.is_some())
}

/// Rewrites a marker unchanged, so that the commit of the open transaction flushes and replicates all earlier WAL.
pub(super) async fn touch(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), Failure> {
    let table = settings.own("marker");
    let update = format!("UPDATE {table} SET seen_at = seen_at WHERE sink = $1 AND client = $2 AND txn_id = $3");
    let key: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid()];
    session.execute("confirm the marker", &update, key).await.map(drop)
}

/// Whether pruning has reached this transaction, so that a missing marker does not prove an abort.
pub(super) async fn may_be_pruned(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<bool, Failure> {
    let query = format!("SELECT FROM {} WHERE sink = $1 AND txn_id >= $2 LIMIT 1", settings.own("staged"));
    let note = Kind::Pruned.of(settings, &txn.client);
    Ok(session.query_opt("find the pruned markers", &query, &[&note, &txn.txn_id.as_uuid()]).await?.is_some())
}

/// Returns the marker that proves a commit of a client that commits in the order of ids. Any newer marker is proof too,
/// because it was committed later. This one may have been pruned since.
pub(super) async fn verify(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<TxnId, SinkError> {
    let table = settings.own("marker");
    let query =
        format!("SELECT txn_id FROM {table} WHERE sink = $1 AND client = $2 AND txn_id >= $3 ORDER BY txn_id LIMIT 1");
    id_of(&proof(session, settings, txn, &query).await?, FIND_COMMIT, &table)
}

/// Checks that a marker which this process has seen is not lost. It also serves half messages, which commit in any
/// order, so a newer marker alone proves nothing. The marker must exist, or be older than all that pruning has left.
pub(super) async fn verify_seen(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), SinkError> {
    let markers = format!("FROM {} WHERE sink = $1 AND client = $2", settings.own("marker"));
    let query = format!(
        "SELECT WHERE EXISTS (SELECT {markers} AND txn_id = $3) OR (SELECT txn_id {markers} ORDER BY txn_id LIMIT 1) > \
         $3"
    );
    proof(session, settings, txn, &query).await.map(drop)
}

async fn proof(session: &Session, settings: &Settings, txn: &TxnContext, query: &str) -> Result<Row, SinkError> {
    let key: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid()];
    or_empty(session.query_opt(FIND_COMMIT, query, key).await)?.ok_or_else(|| missing_commit(settings, txn))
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
    let note = Kind::Pruned.of(settings, client);
    let delete = format!(
        "WITH note AS (DELETE FROM {notes} WHERE sink = $3) DELETE FROM {markers} WHERE sink = $1 AND client = $2"
    );
    or_empty(session.execute("remove the markers", &delete, &[&settings.sink.as_str(), &client.as_str(), &note]).await)
        .map(drop)
}

/// The newest transactions of a client that are committed, in ascending order.
pub(super) async fn list(session: &Session, settings: &Settings, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
    let table = settings.own("marker");
    let query = format!("SELECT txn_id FROM {table} WHERE sink = $1 AND client = $2 ORDER BY txn_id DESC LIMIT $3");
    let doing = "list the markers";
    let most = i64::try_from(MAX_VISIBLE).unwrap_or(i64::MAX);
    let rows = session.query(doing, &query, &[&settings.sink.as_str(), &client.as_str(), &most]).await;
    let rows = or_empty(rows).map_err(Failure::into_determinate)?;
    rows.iter().rev().map(|row| id_of(row, doing, &table)).collect()
}

/// The id in the first column of a row of one of the sink's own tables.
pub(super) fn id_of(row: &Row, doing: &str, table: &str) -> Result<TxnId, SinkError> {
    let uuid: Uuid = value_at(row, 0, doing)?;
    TxnId::try_from(uuid).map_err(|error| SinkError::rejected(format!("{table} has {uuid}: {error}")))
}

/// Removes old markers and table records, at the first commit and then at intervals.
#[derive(Debug, Default)]
pub(super) struct Pruner {
    commits: u32,
    /// The newest marker that it has removed. The next pruning starts there, to skip dead rows that a snapshot retains.
    removed: Option<(ClientName, Uuid)>,
}

impl Pruner {
    pub(super) async fn committed(&mut self, session: &Session, settings: &Settings, txn: &TxnContext) {
        let is_due = self.commits.is_multiple_of(PRUNE_EVERY);
        self.commits = self.commits.wrapping_add(1);
        if !is_due {
            return;
        }
        // A concurrent commit can add a marker below the last removed one, so its client is searched from the start.
        let after = match self.removed.take() {
            Some((client, newest)) if client == txn.client && txn.commit_order != CommitOrder::Concurrent => newest,
            _ => Uuid::nil(),
        };
        let markers = prune(session, settings, txn, after).await;
        self.removed = markers.as_ref().ok().map(|newest| (txn.client.clone(), *newest));
        if let Err(error) = markers.and(identity::prune(session, settings, txn).await) {
            // A commit has succeeded, and a later one tries again.
            tracing::warn!(client = %txn.client, error = %escaped(&error), "old markers could not be removed");
        }
    }
}

/// Removes the markers of commits that can no longer be retried. A marker's age counts from when pruning first sees it,
/// because it may have been written long before it was committed. Records and returns the newest marker that it
/// removes, or else `after`.
async fn prune(session: &Session, settings: &Settings, txn: &TxnContext, after: Uuid) -> Result<Uuid, Failure> {
    let client = txn.client.as_str();
    let table = settings.own("marker");
    let doing = "remove old markers";
    let sink = settings.sink.as_str();
    // With a commit record, a job commits often and repeats only its last commit. A week would be millions of rows.
    let default_age = if txn.record.is_some() { Duration::ZERO } else { DEFAULT_KEEP_MARKERS_FOR };
    let seconds = settings.keep_markers_for.unwrap_or(default_age).as_secs_f64();
    let needs_stamps = seconds > 0.0 || txn.commit_order == CommitOrder::Concurrent;
    if needs_stamps {
        let stamp = format!("UPDATE {table} SET seen_at = now() WHERE sink = $1 AND client = $2 AND seen_at IS NULL");
        session.execute(doing, &stamp, &[&sink, &client]).await?;
    }
    // Without stamps, any age will do. `$3` is then 0, and `$3 = 0` is a true condition that still uses the parameter.
    let is_old = if needs_stamps { "seen_at <= now() - $3 * interval '1 second'" } else { "$3 = 0" };
    // Concurrent commits land in any order of id, so a marker with an old id may be among the most recent.
    let (age, kept) = match txn.commit_order {
        CommitOrder::Concurrent => ("seen_at", settings.keep_markers.max(MIN_KEPT_CONCURRENT)),
        _ => ("txn_id", settings.keep_markers),
    };
    let notes = settings.own("staged");
    let note = Kind::Pruned.of(settings, &txn.client);
    // 1. `removed` deletes up to $5 markers of sink $1 and client $2, with ids above $7, that are $3 seconds old. It
    //    spares the `kept` newest by `age`: the one at offset $4, and all that are not older than it.
    // 2. `newest` is the highest id that was removed, and the statement's result. It has no row if none was.
    // 3. `outdated` and `noted` replace the client's note, whose `sink` is $6, with one for that id.
    let remove = format!(
        "WITH removed AS (DELETE FROM {table} WHERE sink = $1 AND client = $2 AND txn_id IN (SELECT txn_id FROM \
         {table} WHERE sink = $1 AND client = $2 AND txn_id > $7 AND {is_old} AND {age} < (SELECT {age} FROM {table} \
         WHERE sink = $1 AND client = $2 ORDER BY {age} DESC OFFSET $4 LIMIT 1) ORDER BY txn_id LIMIT $5) RETURNING \
         txn_id), newest AS (SELECT txn_id FROM removed ORDER BY txn_id DESC LIMIT 1), outdated AS (DELETE FROM \
         {notes} WHERE sink = $6 AND txn_id < (TABLE newest)), noted AS (INSERT INTO {notes} (sink, client, txn_id, \
         parts, id, staged_at) SELECT $6, '', txn_id, '', {NOT_STAGED} FROM newest ON CONFLICT DO NOTHING) TABLE newest"
    );
    let behind = i64::from(kept) - 1;
    let newest =
        session.query_opt(doing, &remove, &[&sink, &client, &seconds, &behind, &MAX_REMOVED, &note, &after]).await?;
    newest.map_or(Ok(after), |row| value_at(&row, 0, doing))
}

//! Removes old markers and table records, at the first commit and then at intervals.
//!
//! A missing marker would otherwise prove an abort, so a note records the newest id that was removed.

use std::time::Duration;

use ratified_runtime::{ClientName, CommitOrder, TxnContext, author::escaped};
use uuid::Uuid;

use super::{
    config::{DEFAULT_KEEP_MARKERS_FOR, Settings},
    identity,
    notes::{Kind, NOT_STAGED},
};
use crate::database::{Failure, Session, value_at};

const PRUNE_EVERY: u32 = 256;
/// The most markers that are removed at once, which bounds the time of a pruning.
const MAX_REMOVED: i64 = 10_000;
/// The fewest markers kept of a client whose commits are concurrent: twice the half messages that can be in flight.
const MIN_KEPT_CONCURRENT: u32 = 2000;

/// Whether pruning has reached this transaction, so that a missing marker does not prove an abort.
pub(super) async fn may_be_pruned(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<bool, Failure> {
    let query = format!("SELECT FROM {} WHERE sink = $1 AND txn_id >= $2 LIMIT 1", settings.own("staged"));
    let note = Kind::Pruned.of(settings, &txn.client);
    Ok(session.query_opt("find the pruned markers", &query, &[&note, &txn.txn_id.as_uuid()]).await?.is_some())
}

#[derive(Debug, Default)]
pub(super) struct Pruner {
    commits: u32,
    /// The newest marker that it has removed. The next pruning starts there, to skip dead rows that a snapshot retains.
    removed: Option<(ClientName, Uuid)>,
}

impl Pruner {
    pub(super) async fn after_commit(&mut self, session: &Session, settings: &Settings, txn: &TxnContext) {
        let is_due = self.commits.is_multiple_of(PRUNE_EVERY);
        self.commits = self.commits.wrapping_add(1);
        if !is_due {
            return;
        }
        // A concurrent commit can add a marker below the last removed one, so its client is searched from the start.
        let start = match self.removed.take() {
            Some((client, newest)) if client == txn.client && txn.commit_order != CommitOrder::Concurrent => newest,
            _ => Uuid::nil(),
        };
        let markers = prune(session, settings, txn, start).await;
        self.removed = markers.as_ref().ok().map(|newest| (txn.client.clone(), *newest));
        if let Err(error) = markers.and(identity::prune(session, settings, txn).await) {
            // A commit has succeeded, and a later one tries again.
            tracing::warn!(client = %txn.client, error = %escaped(&error), "old markers could not be removed");
        }
    }
}

/// Removes the markers of commits that can no longer be retried. A marker's age counts from when pruning first sees it,
/// because it may have been written long before it was committed. Records and returns the newest marker that it
/// removes, or else `start`.
async fn prune(session: &Session, settings: &Settings, txn: &TxnContext, start: Uuid) -> Result<Uuid, Failure> {
    let client = txn.client.as_str();
    let table = settings.own("marker");
    let doing = "remove old markers";
    let sink = settings.sink.as_str();
    // With a commit record, a job commits often and repeats only its last commit. A week would be millions of rows.
    let default_age = if txn.record.is_some() { Duration::ZERO } else { DEFAULT_KEEP_MARKERS_FOR };
    let seconds = settings.keep_markers_for.unwrap_or(default_age).as_secs_f64();
    let uses_seen_at = seconds > 0.0 || txn.commit_order == CommitOrder::Concurrent;
    if uses_seen_at {
        let stamp = format!("UPDATE {table} SET seen_at = now() WHERE sink = $1 AND client = $2 AND seen_at IS NULL");
        session.execute(doing, &stamp, &[&sink, &client]).await?;
    }
    // Without `seen_at`, any age will do. `$3` is then 0, so `$3 = 0` is true and still uses the parameter.
    let is_old = if uses_seen_at { "seen_at <= now() - $3 * interval '1 second'" } else { "$3 = 0" };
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
    let offset = i64::from(kept) - 1;
    let newest =
        session.query_opt(doing, &remove, &[&sink, &client, &seconds, &offset, &MAX_REMOVED, &note, &start]).await?;
    newest.map_or(Ok(start), |row| value_at(&row, 0, doing))
}

//! Staging without prepared transactions. Rows wait in staging tables, and one database transaction moves them to their
//! targets and writes the commit marker. A row of the control table `staged`, the note, lists them.

use std::{collections::BTreeSet, ops::Range};

use ratified_runtime::{Cause, ClientName, Committed, SinkError, TxnContext, TxnId, author::Version};
use serde::{Deserialize, Serialize};

use super::{
    config::{PostgresStep, Settings},
    control::{self, or_empty},
    fence, markers,
    targets::Target,
};
use crate::database::{Failure, Session, Values, value_at};

/// Rows of one table, within a range of row numbers that may also hold rows of other tables.
#[derive(Debug, Default)]
pub(super) struct Span {
    seq: Option<Range<u64>>,
    rows: u64,
}

impl Span {
    pub(super) fn extend(&mut self, seq: Range<u64>) {
        self.rows += seq.end - seq.start;
        self.seq.get_or_insert(seq.clone()).end = seq.end;
    }
}

/// Staged rows that one statement moves. Unknown fields are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    /// The table they are in, its bare name.
    stage: String,
    /// The table they are for, quoted.
    target: String,
    /// The columns they fill, quoted.
    columns: String,
    rows: u64,
    /// Their `ratified_seq`; absent in older releases, which stage one part per table.
    #[serde(default)]
    seq: Option<Range<u64>>,
    /// Absent until an incompatible change needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<Version<1>>,
}

impl Part {
    pub(super) fn new(target: &Target, Span { seq, rows }: Span) -> Self {
        let Target { stage, table, columns, .. } = target;
        Self { stage: stage.clone(), target: table.clone(), columns: columns.clone(), rows, seq, version: None }
    }

    /// The FROM and WHERE clauses that select its rows, given their `ratified_id` as `$1`.
    fn selection(&self, settings: &Settings) -> String {
        let range =
            self.seq.as_ref().map(|seq| format!(" AND ratified_seq >= {} AND ratified_seq < {}", seq.start, seq.end));
        format!("FROM {} WHERE ratified_id = $1{}", settings.own(&self.stage), range.unwrap_or_default())
    }

    fn insert(&self, from: &str) -> String {
        let Self { target, columns, .. } = self;
        // Like COPY, fill an identity column with the given value.
        format!(
            "INSERT INTO {target} ({columns}) OVERRIDING SYSTEM VALUE SELECT {columns} {from} ORDER BY ratified_seq"
        )
    }
}

pub(super) async fn draw_id(session: &Session, settings: &Settings) -> Result<i64, Failure> {
    session
        .query_value("allocate a staging id", "SELECT nextval($1::text::regclass)", &[&settings.own("staged_id")])
        .await
}

/// Writes the note, in the same database transaction that stages the rows.
pub(super) async fn note_staged(
    session: &Session,
    settings: &Settings,
    txn: &TxnContext,
    id: i64,
    parts: &[Part],
) -> Result<(), SinkError> {
    let insert =
        format!("INSERT INTO {} (sink, client, txn_id, id, parts) VALUES ($1, $2, $3, $4, $5)", settings.own("staged"));
    let parts = serde_json::to_string(parts).map_err(|error| SinkError::Rejected(Cause::new(error)))?;
    let values: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid(), &id, &parts];
    session.execute("record the staged transaction", &insert, values).await?;
    Ok(())
}

pub(super) async fn is_staged(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<bool, Failure> {
    let query = format!("SELECT 1 FROM {} WHERE sink = $1 AND client = $2 AND txn_id = $3", settings.own("staged"));
    let key: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid()];
    Ok(or_empty(session.query_opt("find the staged transaction", &query, key).await)?.is_some())
}

/// Atomically moves the staged rows to their targets and writes the commit marker, or finds that the marker exists.
pub(super) async fn commit(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<Committed, SinkError> {
    settings.step(PostgresStep::Commit);
    fence::begin_as_owner(session, settings, txn, session.timeout_ms()).await?;
    // The marker's unique key waits for a concurrent committer, so only one of them moves the rows.
    let is_new = match markers::write_if_absent(session, settings, txn).await {
        Err(failure) if control::is_missing(&failure) => return Err(lost(settings, txn)),
        written => written?,
    };
    if !is_new {
        session.end("end", "ROLLBACK").await?;
        return Ok(Committed::Already);
    }
    let Some((id, parts)) = take_note(session, settings, txn).await? else {
        session.end("end", "ROLLBACK").await?;
        return Err(lost(settings, txn));
    };
    for part in &parts {
        let moved = move_rows(session, settings, id, part).await;
        let moved = moved.map_err(|failure| with_remedy(failure, settings, id, std::slice::from_ref(part)))?;
        check_complete(session, settings, id, part, moved).await?;
    }
    settings.step(PostgresStep::Moved);
    session.end("commit", "COMMIT").await.map_err(|failure| with_remedy(failure, settings, id, &parts))?;
    settings.step(PostgresStep::Committed);
    Ok(Committed::Now)
}

fn lost(settings: &Settings, txn: &TxnContext) -> SinkError {
    let staged = settings.own("staged");
    let marker = settings.own("marker");
    SinkError::lost(format!(
        "{} of {} is lost: it is not staged in {staged}, and has no commit marker in {marker}. A manual deletion, a \
         failover or a restore removed it after the commit decision",
        txn.txn_id, txn.client
    ))
}

pub(super) async fn abort(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), SinkError> {
    if !is_staged(session, settings, txn).await? {
        return Ok(());
    }
    fence::begin_as_owner(session, settings, txn, session.timeout_ms()).await?;
    if let Some((id, parts)) = take_note(session, settings, txn).await? {
        for part in &parts {
            let delete = format!("DELETE FROM {} WHERE ratified_id = $1", settings.own(&part.stage));
            session.execute("remove staged rows", &delete, &[&id]).await?;
        }
    }
    Ok(session.end("commit", "COMMIT").await?)
}

pub(super) async fn list(session: &Session, settings: &Settings, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
    let query = format!("SELECT txn_id FROM {} WHERE sink = $1 AND client = $2", settings.own("staged"));
    let doing = "list staged transactions";
    let rows = or_empty(session.query(doing, &query, &[&settings.sink.as_str(), &client.as_str()]).await)?;
    rows.iter().map(|row| markers::id_of(row, doing, &settings.own("staged"))).collect()
}

/// Deletes the note and returns its id and parts, so that no other committer can move the same rows.
async fn take_note(
    session: &Session,
    settings: &Settings,
    txn: &TxnContext,
) -> Result<Option<(i64, Vec<Part>)>, SinkError> {
    let table = settings.own("staged");
    let doing = "claim the staged transaction";
    let delete = format!("DELETE FROM {table} WHERE sink = $1 AND client = $2 AND txn_id = $3 RETURNING id, parts");
    let key: Values<'_> = &[&settings.sink.as_str(), &txn.client.as_str(), &txn.txn_id.as_uuid()];
    let Some(row) = session.query_opt(doing, &delete, key).await? else { return Ok(None) };
    let parts: &str = value_at(&row, 1, doing)?;
    let unreadable = |error| SinkError::rejected(format!("{table} cannot be read by this version: {error}"));
    Ok(Some((value_at(&row, 0, doing)?, serde_json::from_str(parts).map_err(unreadable)?)))
}

/// Inserts staged rows into their target, and leaves them staged. Returns how many a trigger skipped.
pub(super) async fn insert_rows(session: &Session, settings: &Settings, id: i64, part: &Part) -> Result<u64, Failure> {
    let doing = format!("check staged rows against {}", part.target);
    let inserted = session.execute(&doing, &part.insert(&part.selection(settings)), &[&id]).await?;
    Ok(part.rows.saturating_sub(inserted))
}

pub(super) async fn remove_rows(session: &Session, settings: &Settings, id: i64, part: &Part) -> Result<(), Failure> {
    session.execute("remove staged rows", &format!("DELETE {}", part.selection(settings)), &[&id]).await.map(drop)
}

async fn move_rows(session: &Session, settings: &Settings, id: i64, part: &Part) -> Result<i64, Failure> {
    let staged = part.selection(settings);
    let insert = part.insert("FROM moved");
    let statement =
        format!("WITH moved AS (DELETE {staged} RETURNING *), put AS ({insert}) SELECT count(*) FROM moved");
    session.query_value(&format!("move staged rows to {}", part.target), &statement, &[&id]).await
}

/// Every staged row must have been moved, or set aside by an operator, who negates its `ratified_id`.
async fn check_complete(
    session: &Session,
    settings: &Settings,
    id: i64,
    part: &Part,
    moved: i64,
) -> Result<(), SinkError> {
    let stage = settings.own(&part.stage);
    let rows = part.rows;
    if u64::try_from(moved) == Ok(rows) {
        return Ok(());
    }
    let query = format!("SELECT count(*) {}", part.selection(settings));
    let set_aside: i64 = session.query_value("count the rows that were set aside", &query, &[&-id]).await?;
    if u64::try_from(moved + set_aside) == Ok(rows) {
        tracing::warn!(set_aside, %stage, "committing without the staged rows that were set aside");
        return Ok(());
    }
    Err(SinkError::lost(format!("{stage} holds {moved} rows of a transaction that staged {rows}: some were removed")))
}

fn with_remedy(failure: Failure, settings: &Settings, id: i64, parts: &[Part]) -> SinkError {
    if failure.certainty().is_some() {
        return failure.into(); // The failure is temporary, so the commit is retried.
    }
    let stages: BTreeSet<_> = parts.iter().map(|part| settings.own(&part.stage)).collect();
    let update = |stage| format!("UPDATE {stage} SET ratified_id = -{id} WHERE ratified_id = {id} AND <condition>");
    SinkError::unusable(format!(
        "{failure}. The commit is decided and its rows stay staged. Fix the target table and restart the job, or first \
         set the offending rows aside: {}",
        stages.into_iter().map(update).collect::<Vec<_>>().join("; ")
    ))
}

//! The [commit row](ratified_runtime::spi::commit_row) of a client, which is a note beside its [claims](super::claims).
//!
//! A *full* commit writes a marker and its [records](super::record), and a row that names them as its base. The same
//! writer's later commits only update that row, which then stands in for their markers and records.
//!
//! Readers resolve the row. Whatever else changes the client's commits first *folds* it: one statement replaces the row
//! with the marker and the records of its commit. That changes nothing for a reader, and fails the owner's open
//! transaction, so it also fences an earlier owner and settles a lost response.

use std::collections::BTreeMap;

use ratified_runtime::{
    ClientName, SinkError, TxnContext, TxnId,
    spi::{
        CommitRecord,
        commit_row::{self, Base, CommitRow, ROW_KEY},
        records_of_commit,
    },
};
use tokio_postgres::{error::SqlState, types::Type};

use super::{
    config::Settings,
    connect::Connected,
    control::{self, or_empty},
    direct,
    notes::{Kind, NOT_STAGED},
};
use crate::database::{Failure, Session, TypedValues, value_at};

/// Each attempt fails only if the owner has committed meanwhile, which it cannot do once it has lost its claim.
const MAX_FOLDS: usize = 8;
const CHANGED: &str = "the commit row has changed, or this process has lost its claim";

/// The row that a writer's last commit has left.
#[derive(Debug, Clone)]
pub(super) struct OwnRow {
    base_txn: TxnId,
    base: Base,
    row: CommitRow,
    /// Its `ctid`, once it is stored. While a session holds a snapshot, a search by key visits all earlier versions.
    address: String,
}

impl OwnRow {
    /// The row that a full commit adds. `None` if other sinks have yet to publish their parts.
    pub(super) fn of_full_commit(txn: TxnId, record: &CommitRecord) -> Option<Self> {
        let base = Base::new(txn.as_uuid(), record.complete_value()?)?;
        Some(Self { base_txn: txn, base, row: CommitRow::of_base(txn.as_uuid()), address: String::new() })
    }

    pub(super) fn last_commit(&self) -> TxnId {
        self.row.txn().unwrap_or(self.base_txn)
    }

    /// Whether the last commit was a full one.
    pub(super) fn is_base(&self) -> bool {
        self.row.txn().is_none()
    }

    pub(super) fn text(&self) -> String {
        self.row.to_text()
    }

    /// The row of the next commit. `None` if that must be a full one.
    pub(super) fn next(&self, txn: TxnId, record: &CommitRecord) -> Option<Self> {
        let mut base = self.base.clone();
        let row = base.row(txn, record.complete_value()?)?;
        Some(Self { base_txn: self.base_txn, base, row, address: String::new() })
    }

    pub(super) fn stored_at(self, address: String) -> Self {
        Self { address, ..self }
    }
}

/// An expression for the id in the row, or NULL. `claims` is an expression for the `sink` of the client's claims.
pub(super) fn txn_sql(settings: &Settings, claims: &str) -> String {
    let table = settings.own("staged");
    format!(
        "(SELECT nullif(substr(parts, 17, 32), '')::uuid FROM {table} WHERE sink = {claims} AND client = '{ROW_KEY}')"
    )
}

/// Selects the row among the claims `$1` if its text is `$2`, and the claim `$3` exists or is NULL.
fn unchanged(table: &str) -> String {
    format!(
        "sink = $1 AND client = '{ROW_KEY}' AND parts = $2 \
         AND ($3 IS NULL OR EXISTS (SELECT FROM {table} WHERE sink = $1 AND client = $3))"
    )
}

/// Checks the row and the claim in the open transaction, and returns the [origin](direct::origin). A failure aborts the
/// transaction, which stops the statements that are pipelined after this one. Sends its request when first polled.
pub(super) async fn check(
    connected: &Connected,
    settings: &Settings,
    txn: &TxnContext,
    record: &CommitRecord,
    own: &OwnRow,
) -> Result<String, SinkError> {
    let doing = "check the commit row";
    let table = settings.own("staged");
    let origin = direct::origin_sql(connected, settings);
    let sql = format!("SELECT {origin}, 1 / count(*) FROM {table} WHERE {} AND ctid = $4::tid", unchanged(&table));
    let claims = Kind::Claims.of(settings, &txn.client);
    let values: TypedValues<'_> =
        &[(&claims, Type::TEXT), (&own.text(), Type::TEXT), (&record.claim(), Type::TEXT), (&own.address, Type::TEXT)];
    match connected.session.query_typed_one(doing, &sql, values).await {
        Ok(row) => Ok(value_at(&row, 0, doing)?),
        Err(failure) if control::is_missing(&failure) => Err(CommitRecord::conflict(failure.to_string())),
        Err(failure) if failure.is(&SqlState::DIVISION_BY_ZERO) => Err(CommitRecord::conflict(CHANGED)),
        Err(failure) => Err(failure.into()),
    }
}

/// The compare-and-set, which fails the open transaction unless the row is `own`. Returns the stored row. Sends its
/// request when first polled.
pub(super) async fn replace(
    session: &Session,
    settings: &Settings,
    txn: &TxnContext,
    record: &CommitRecord,
    own: &OwnRow,
    next: OwnRow,
) -> Result<OwnRow, SinkError> {
    let doing = "replace the commit row";
    let table = settings.own("staged");
    let sql = format!(
        "WITH moved AS (UPDATE {table} SET parts = $5 WHERE {} AND ctid = $4::tid RETURNING ctid::text AS address) \
         SELECT max(address), 1 / count(*) FROM moved",
        unchanged(&table)
    );
    let claims = Kind::Claims.of(settings, &txn.client);
    let values: TypedValues<'_> = &[
        (&claims, Type::TEXT),
        (&own.text(), Type::TEXT),
        (&record.claim(), Type::TEXT),
        (&own.address, Type::TEXT),
        (&next.text(), Type::TEXT),
    ];
    let row = session.query_typed_one(doing, &sql, values).await.map_err(not_committed)?;
    Ok(next.stored_at(value_at(&row, 0, doing)?))
}

fn not_committed(failure: Failure) -> SinkError {
    if failure.is(&SqlState::DIVISION_BY_ZERO) { SinkError::determinate(CHANGED) } else { failure.into() }
}

/// Folds the writer's own row ahead of a full commit, and fails the open transaction if the row has changed. Sends its
/// request when first polled.
pub(super) async fn fold_own(
    session: &Session,
    settings: &Settings,
    txn: &TxnContext,
    record: &CommitRecord,
    own: &OwnRow,
) -> Result<(), SinkError> {
    let replaced = own.base.value(&own.row).map(|value| (own.base_txn, value));
    let fold = Fold { client: &txn.client, claim: Some(record.claim()), row: &own.row, replaced };
    fold.run(session, settings, "1 / count(*)").await.map(drop).map_err(not_committed)
}

/// Folds the client's row, if it has one. With a `claim`, it leaves the row of another owner alone.
pub(super) async fn fold(
    session: &Session,
    settings: &Settings,
    client: &ClientName,
    claim: Option<&str>,
) -> Result<(), SinkError> {
    let has_row = format!("EXISTS (SELECT FROM {} WHERE sink = $1 AND client = '{ROW_KEY}')", settings.own("staged"));
    for _ in 0..MAX_FOLDS {
        let mut records = read_claims(session, settings, client, &has_row).await?;
        let keys: Vec<_> = records.keys().cloned().collect();
        let Some(row) = commit_row::resolve(&mut records)? else { return Ok(()) };
        if claim.is_some_and(|claim| !records.contains_key(claim)) {
            return Ok(());
        }
        let value = row.txn().and_then(|txn| records.remove(records_of_commit(txn).first()?));
        let replaced = commit_row::base_among(&row, &keys).zip(value);
        if (Fold { client, claim, row: &row, replaced }).run(session, settings, "count(*)").await? {
            return Ok(());
        }
    }
    Err(SinkError::determinate(format!("another process keeps committing as {client}")))
}

/// The stored claims of a client that fulfil a condition, all as of one moment.
pub(super) async fn read_claims(
    session: &Session,
    settings: &Settings,
    client: &ClientName,
    condition: &str,
) -> Result<BTreeMap<String, Vec<u8>>, Failure> {
    let doing = "read the claims";
    let table = settings.own("staged");
    let sql = format!("SELECT client, decode(parts, 'escape') FROM {table} WHERE sink = $1 AND ({condition})");
    let rows = session.query_typed(doing, &sql, &[(&Kind::Claims.of(settings, client), Type::TEXT)]).await;
    or_empty(rows)?.iter().map(|row| Ok((value_at(row, 0, doing)?, value_at(row, 1, doing)?))).collect()
}

struct Fold<'a> {
    client: &'a ClientName,
    claim: Option<&'a str>,
    row: &'a CommitRow,
    /// The base's transaction, and the value of the record that replaces its own.
    replaced: Option<(TxnId, Vec<u8>)>,
}

impl Fold<'_> {
    /// Returns whether the row was unchanged. `result` is an expression over the deleted rows.
    async fn run(self, session: &Session, settings: &Settings, result: &str) -> Result<bool, Failure> {
        let doing = "fold the commit row";
        let notes = settings.own("staged");
        let markers = settings.own("marker");
        let columns = "(sink, client, txn_id, parts, id, staged_at)";
        // Nothing happens unless `gone` deletes the row. The base's keys $4 give way to the keys $5 with the values $6.
        // The row's commit $7 gets a marker of sink $8 and client $9. The commits between it and the base have none, so
        // the note $10 marks them as pruned.
        let sql = format!(
            "WITH gone AS (DELETE FROM {notes} WHERE {} RETURNING $7 AS txn), \
             base AS (DELETE FROM {notes} USING gone WHERE sink = $1 AND client = ANY ($4)), \
             records AS (INSERT INTO {notes} {columns} SELECT $1, key, '{}', encode(value, 'escape'), {NOT_STAGED} \
                 FROM gone, unnest($5, $6) AS added (key, value)), \
             marked AS (INSERT INTO {markers} (sink, client, txn_id) SELECT $8, $9, txn FROM gone WHERE txn IS NOT NULL \
                 ON CONFLICT DO NOTHING), \
             outdated AS (DELETE FROM {notes} USING gone WHERE sink = $10 AND txn_id < txn), \
             pruned AS (INSERT INTO {notes} {columns} SELECT $10, '', txn, '', {NOT_STAGED} FROM gone \
                 WHERE txn IS NOT NULL ON CONFLICT DO NOTHING) \
             SELECT {result} FROM gone",
            unchanged(&notes),
            uuid::Uuid::nil()
        );
        let (old_keys, new_keys, new_values) = match self.replaced.zip(self.row.txn()) {
            Some(((base, value), txn)) => {
                (records_of_commit(base).to_vec(), records_of_commit(txn).to_vec(), vec![value, Vec::new()])
            }
            None => Default::default(),
        };
        let values: TypedValues<'_> = &[
            (&Kind::Claims.of(settings, self.client), Type::TEXT),
            (&self.row.to_text(), Type::TEXT),
            (&self.claim, Type::TEXT),
            (&old_keys, Type::TEXT_ARRAY),
            (&new_keys, Type::TEXT_ARRAY),
            (&new_values, Type::BYTEA_ARRAY),
            (&self.row.txn().map(|txn| txn.as_uuid()), Type::UUID),
            (&settings.sink.as_str(), Type::TEXT),
            (&self.client.as_str(), Type::TEXT),
            (&Kind::Pruned.of(settings, self.client), Type::TEXT),
        ];
        Ok(value_at::<i64>(&session.query_typed_one(doing, &sql, values).await?, 0, doing)? == 1)
    }
}

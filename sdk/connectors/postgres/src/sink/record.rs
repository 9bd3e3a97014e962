//! Checks and replaces a client's [`CommitRecord`] inside the transaction that carries its rows. The record consists of
//! the [claims](super::claims) that name the client's owner and its last commit. This is a *full* commit, as a writer's
//! first one is. Later ones use the [commit row](super::commit_row) that it adds.

use futures_util::future::join;
use ratified_runtime::{
    SinkError, TxnContext,
    spi::{CommitRecord, commit_row::ROW_KEY},
};
use tokio_postgres::{error::SqlState, types::Type};

use super::{
    commit_row::OwnRow,
    config::Settings,
    connect::Connected,
    control, direct, fence, identity,
    notes::{Kind, NOT_STAGED},
};
use crate::database::{Failure, Session, TypedValues, literal, value_at};

const DOING: &str = "check the commit record";

/// Locks and checks the record in the open transaction. Returns the [origin](direct::origin), which identifies the
/// marker table. Sends its requests when it is first polled.
pub(super) async fn hold(
    connected: &Connected,
    settings: &Settings,
    txn: &TxnContext,
    record: &CommitRecord,
) -> Result<String, SinkError> {
    // Selects the record's keys, whether the previous commit has its marker, and the origin.
    // The ranges skip the dead rows of earlier commits. If this process has lost its claim, the division aborts the
    // transaction. That releases the lock even if the process freezes, and stops the statements pipelined after it.
    let keys = format!("FROM {} WHERE sink = $1 AND client", settings.own("staged"));
    let sql = format!(
        "SELECT ARRAY(SELECT $2 UNION ALL SELECT client {keys} BETWEEN $3 AND $4 \
                      UNION ALL SELECT client {keys} BETWEEN $5 AND $6), \
             $9 IS NULL OR EXISTS (SELECT FROM {} WHERE sink = $7 AND client = $8 AND txn_id = $9), \
             {}, 1 / (SELECT count(*) {keys} = $2)",
        settings.own("marker"),
        direct::origin_sql(connected, settings)
    );
    // $1 selects the client's claims, whose keys are in the column `client`. $2 is this owner's key, $3 to $6 are the
    // ranges of the `commit_` and `done_` keys, and $7 to $9 identify the previous commit's marker.
    let claims = Kind::Claims.of(settings, &txn.client);
    let [commits, dones] = record.key_ranges();
    let values: TypedValues<'_> = &[
        (&claims, Type::TEXT),
        (&record.claim(), Type::TEXT),
        (commits.start(), Type::TEXT),
        (commits.end(), Type::TEXT),
        (dones.start(), Type::TEXT),
        (dones.end(), Type::TEXT),
        (&settings.sink.as_str(), Type::TEXT),
        (&txn.client.as_str(), Type::TEXT),
        (&record.predecessor().map(|txn_id| txn_id.as_uuid()), Type::UUID),
    ];
    // The read is a statement of its own, so that its snapshot is taken after the lock.
    let locking = fence::lock_owner(&connected.session, settings, txn);
    let (locked, row) = join(locking, connected.session.query_typed_one(DOING, &sql, values)).await;
    let row = locked.and(row).map_err(|failure| match failure {
        _ if failure.is(&SqlState::DIVISION_BY_ZERO) => CommitRecord::conflict("this process has lost its claim"),
        _ if control::is_missing(&failure) => CommitRecord::conflict(failure.to_string()),
        _ => failure.into(),
    })?;
    let keys: Vec<String> = value_at(&row, 0, DOING)?;
    let has_predecessor: bool = value_at(&row, 1, DOING)?;
    record.check(&keys)?;
    if !has_predecessor {
        return Err(CommitRecord::conflict("the marker of the previous commit is missing"));
    }
    Ok(value_at(&row, 2, DOING)?)
}

/// Fails if a table with rows was recreated since the previous commit. Sends its request when it is first polled.
pub(super) async fn check_tables(
    connected: &Connected,
    settings: &Settings,
    txn: &TxnContext,
) -> Result<(), SinkError> {
    let Some(previous) = txn.record.as_ref().and_then(|record| record.predecessor()) else { return Ok(()) };
    let previous = TxnContext::new(txn.client.clone(), previous, txn.epoch);
    identity::check(identity::replaced_since(connected, settings, &previous).await?, settings, &previous).await
}

/// Applies the record's changes, if the transaction has one. Returns the commit row that it has added.
pub(super) async fn replace(
    session: &Session,
    settings: &Settings,
    txn: &TxnContext,
) -> Result<Option<OwnRow>, Failure> {
    let Some(record) = &txn.record else { return Ok(None) };
    let own_row = OwnRow::of_full_commit(txn.txn_id, record);
    let mut changes = record.changes();
    changes.extend(own_row.as_ref().map(|own| (ROW_KEY.to_owned(), Some(own.text().into_bytes()))));
    let table = settings.own("staged");
    let mut keys = Vec::new();
    let mut values = Vec::new();
    let mut removals = Vec::new();
    for (key, value) in changes {
        match value {
            Some(value) => {
                keys.push(key);
                values.push(value);
            }
            // Only an equality makes every plan skip the dead rows of earlier commits.
            None => removals.push(format!(
                "removed_{} AS (DELETE FROM {table} WHERE sink = $1 AND client = {}), ",
                removals.len(),
                literal(&key)
            )),
        }
    }
    // A role that may not update the row gets none, and all its commits are full ones.
    let sql = format!(
        "WITH {}added (key, value) AS (SELECT * FROM unnest($2, $3)) \
         INSERT INTO {table} (sink, client, txn_id, parts, id, staged_at) \
         SELECT $1, key, '{}', encode(value, 'escape'), {NOT_STAGED} FROM added \
         WHERE key <> '{ROW_KEY}' OR has_table_privilege({}, 'UPDATE') RETURNING client, ctid::text",
        removals.concat(),
        uuid::Uuid::nil(),
        literal(&table)
    );
    let claims = Kind::Claims.of(settings, &txn.client);
    let values: TypedValues<'_> = &[(&claims, Type::TEXT), (&keys, Type::TEXT_ARRAY), (&values, Type::BYTEA_ARRAY)];
    let doing = "replace the commit record";
    for row in session.query_typed(doing, &sql, values).await? {
        if value_at::<&str>(&row, 0, doing)? == ROW_KEY {
            let address = value_at(&row, 1, doing)?;
            return Ok(own_row.map(|own| own.stored_at(address)));
        }
    }
    Ok(None)
}

//! Compares the head, the table property with a client's latest transaction id, with the snapshots.

use ratified_runtime::{SinkError, TxnId};

use crate::metadata::{Metadata, Snapshot};

/// The members of a snapshot's summary that name its transaction, and the head that it set.
pub(crate) const TXN_ID: &str = "ratified.txn-id";
pub(crate) const HEAD_KEY: &str = "ratified.head-key";

/// Fails if a snapshot shows that `txn` was appended under `key`. The metadata must have all snapshots.
pub(crate) fn check_not_appended(table: &Metadata, key: &str, txn: TxnId) -> Result<(), SinkError> {
    let txn = txn.to_string();
    // The sinks of one job share their transaction ids, and earlier releases did not record the key. A snapshot without
    // a key counts as ours, unless another sink's head has this id.
    let is_another_sinks = table.properties.iter().any(|(other, value)| other != key && *value == txn);
    let is_ours = |snapshot: &&Snapshot| {
        snapshot.summary.get(TXN_ID) == Some(&txn)
            && snapshot.summary.get(HEAD_KEY).map_or(!is_another_sinks, |recorded| recorded == key)
    };
    let Some(snapshot) = table.snapshots.iter().find(is_ours) else { return Ok(()) };
    let found = table.properties.get(key).map_or_else(|| "missing".to_owned(), |value| format!("{value:?}"));
    Err(SinkError::unusable(format!(
        "snapshot {} of the Iceberg table has transaction {txn}, but the table property {key} is {found}. The catalog \
         or a tool drops properties, and continuing would duplicate rows. Make it keep all ratified.* properties, then \
         set '{key}' = '{txn}' and restart the job",
        snapshot.snapshot_id
    )))
}

//! Finds a commit that another writer has overwritten after a later one became the head.
//!
//! A Delta writer without conditional writes checks that a version is free, and then writes it, whatever has happened
//! in between. If it replaces the head, the receipts [contradict](crate::view) the table. If it replaces an earlier
//! commit, the head is intact, and only that commit's receipt shows the loss.

use ratified_runtime::{SinkError, TxnId};

use crate::{staging::Proof, view::View};

/// Empty transactions have receipts but no versions, so their number has no bound.
const MAX_RECEIPTS_READ: usize = 32;

/// The newest commit that has a receipt, but is missing from the table's recent versions.
pub(crate) async fn find(view: &View) -> Result<Option<TxnId>, SinkError> {
    let View { table, staging, state } = view;
    if state.head.is_none() {
        return Ok(None);
    }
    let Some(recent) = table.recent_appends(&staging.key).await? else { return Ok(None) };
    let with_receipts = staging.receipts().await?.into_iter().map(|(txn, _)| txn);
    for txn in with_receipts.filter(|txn| !recent.txns.contains(txn)).take(MAX_RECEIPTS_READ) {
        let Some(receipt) = staging.proof(txn).await?.and_then(Proof::into_receipt) else { continue };
        if receipt.table != state.table || receipt.table_version <= recent.after_version {
            break;
        }
        // Another committer may have added a receipt since this state was loaded.
        let was_appended = receipt.head == Some(txn) && receipt.table_version <= state.table_version;
        // A receipt has the version at which its commit was last seen as the head, which may be long after the append.
        // A commit that was already the head before the recent versions is therefore not missing from them.
        if was_appended && table.head_at(&staging.key, recent.after_version).await? != Some(txn) {
            return Ok(Some(txn));
        }
    }
    Ok(None)
}

//! Checks, when a [`Client`](super::Client) opens, whether the coordinator has lost any of its commits.
//!
//! The client's local [`PendingFile`] remembers two facts for this:
//!
//! * The identity of the coordinator's *store*, its database: a UUID (`cluster_id`) and a count of the coordinator's
//!   starts. It reveals a store that was replaced, or rolled back to before one of those starts.
//! * The id of the client's last commit. It reveals the remaining case: a rollback to a disk snapshot that was taken
//!   since the coordinator's latest start, and so has the same identity.

use ratified_protocol::{OpenResponse, TxnId};

use super::{LastCommit, TxnError, fatal_errors::store_lost, pending_file::PendingFile, release::ReleaseReason};
use crate::{error::Cause, store_identity::StoreIdentity};

/// Compares the coordinator's state (`opened` and `store`) with the file, and then updates the file. Runs once, after
/// the coordinator has opened the client.
///
/// Fails if the coordinator lacks the file's last commit, unless the user has listed that commit in `accepted_losses`.
/// Even then, the file keeps the lost commit until a newer one replaces it. If the program crashes before its next
/// commit, the loss is therefore detected again, and the program does not silently repeat work.
pub(super) async fn check_and_update(
    file: &mut PendingFile,
    opened: &OpenResponse,
    store: Option<StoreIdentity>,
    accepted_losses: &[TxnId],
) -> Result<(), TxnError> {
    // 1. Another process of this client, with its own file, may have detected a lost commit. It has then left that
    //    commit's id in the coordinator's `owner` field (`release.rs`). Record the id, so that step 2 sees it too.
    if let Some(ReleaseReason::CommitsLost(id)) = ReleaseReason::from_owner(opened.previous_owner.as_deref()) {
        file.advance_last_commit(Some(id)).await?;
    }

    // 2. Fail if the coordinator has lost a commit that the user has not given up.
    let coordinator_commit = opened.last_committed.as_ref().map(|last| last.txn_id);
    let lost_commit = newest_lost_commit(file, coordinator_commit);
    if let Some(lost_commit) = lost_commit
        && !accepted_losses.contains(&lost_commit)
    {
        return Err(lost_commit_error(file, lost_commit, opened));
    }

    // 3. After a restore, mark the unfinished ids: any of them may have been committed after the backup was taken.
    if lost_commit.is_some() || is_restored_store(file, store.as_ref()) {
        file.mark_pending_ids_as_restored().await?;
    } else if file.recorded_store().is_none() && has_confirmed_restore(opened) {
        tracing::warn!(
            client = %file.client,
            "the coordinator was once restored from a backup, and this new pending directory cannot show whether it \
             lacks commits"
        );
    }
    file.load_ids_before_restore();

    // 4. Record the coordinator's state, for the next process to compare with.
    file.record_store(store).await?;
    file.advance_last_commit(coordinator_commit).await
}

/// Records the store and the last commit that a standby (a process that waits to take the client over) has read from
/// the coordinator. [`check_and_update`] then has something to compare with when the standby takes over.
pub(super) async fn record_standby_poll(
    file: &PendingFile,
    store: Option<StoreIdentity>,
    commit: Option<TxnId>,
) -> Result<(), TxnError> {
    // Keep the first store. Overwriting it would hide that the store has been replaced since.
    if file.recorded_store().is_none() {
        file.record_store(store).await?;
    }
    file.advance_last_commit(commit).await
}

/// Returns the file's last commit if the coordinator has none, or only an older one. Ids increase over time.
fn newest_lost_commit(file: &PendingFile, coordinator_commit: Option<TxnId>) -> Option<TxnId> {
    let recorded_commit = file.recorded_commit()?;
    let is_lost = coordinator_commit.is_none_or(|commit| commit < recorded_commit);
    is_lost.then_some(recorded_commit)
}

/// Returns whether `store` is a restored copy of the recorded store, or `false` if either is unknown.
///
/// A different UUID proves this. Opening the client would have failed on a different store, unless an operator had
/// confirmed that it was restored from the recorded one.
fn is_restored_store(file: &PendingFile, store: Option<&StoreIdentity>) -> bool {
    let (Some(recorded), Some(current)) = (file.recorded_store(), store) else { return false };
    recorded.cluster_id() != current.cluster_id()
}

/// Returns whether an operator has ever confirmed a restore. `accepted_from` lists the stores that were its sources.
const fn has_confirmed_restore(opened: &OpenResponse) -> bool {
    !opened.accepted_from.is_empty()
}

fn lost_commit_error(file: &PendingFile, newest: TxnId, opened: &OpenResponse) -> TxnError {
    if !has_confirmed_restore(opened) {
        // The store was rolled back without `ratifyd restore`, for example to a snapshot of its disk.
        return store_lost(file, Cause::new(format!("it lacks the commit {newest}")));
    }
    let restored = opened.last_committed.clone().map(|last| Box::new(LastCommit::new(last.txn_id, last.payload)));
    TxnError::CommitsLost { client: file.client.clone(), newest, restored, pending: file.pending_ids() }
}

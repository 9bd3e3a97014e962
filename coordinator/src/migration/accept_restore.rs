//! Resumes a cluster whose etcd was restored from an older snapshot. This implements `ratifyd accept-restore`.
//!
//! The lost writes may have issued epochs and decided transactions, and running jobs may remember them. This command
//! therefore changes the records of each *client* (a named producer, like a Kafka transactional id). The code calls
//! this *restoring* the records:
//!
//! - The client's epoch jumps ahead, which fences all its earlier owners.
//! - Its *watermark* rises. A transaction id up to the watermark that has no record is reported as expired, so the id
//!   of a lost transaction cannot be taken for a new one.
//! - Its OPEN transactions are dropped, because the lost writes may have committed them.
//! - It is *blocked* (read-only) until an operator accepts that client. That is a separate, later action: this command
//!   accepts only the loss of data.
//!
//! The steps are:
//!
//! 1. Wait until no coordinator is running. Give the store a new UUID (`cluster_id`), and the state `Accepting`, which
//!    blocks serving.
//! 2. Claim every partition of the store. A *claim* is the etcd value that names a partition's owner. It has an owner
//!    epoch (`load_count`, the *load number*) and the owner's random `nonce`. Every write is conditional on the claim,
//!    so a new claim fences other writers.
//! 3. Restore each partition's records.
//! 4. Mark the cluster as ready.
//!
//! After an interruption, the next attempt keeps the new UUID and skips the partitions that already carry it.

use ratified_cluster::{
    log::Loaded,
    ownership::FencingToken,
    schema::{Batch, Change, ClusterState, Meta},
};
use ratified_core::{Lineage, Restoration, StorePart};
use ratified_protocol::StoreId;
use uuid::Uuid;

use super::{
    MoveError, Progress, ProgressCallback, Step,
    etcd_session::{EtcdSession, Records},
};
use crate::{backup::new_restoration, config::Config, error::check_cluster_state, store::StoreContents};

/// The result of [`accept_restore`], which has accepted the loss of data but none of the clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Accepted {
    /// The store's new UUID, which is called `cluster_id` elsewhere.
    pub store: Uuid,
    /// The number of clients that are still blocked. An operator must accept each of them separately.
    pub clients: u64,
    /// The number of OPEN transactions that this attempt dropped.
    pub dropped: u64,
}

/// Accepts the loss of everything after the restored etcd snapshot. Raises epochs and watermarks, and blocks each
/// client until an operator accepts it. Stop all coordinators first.
///
/// # Errors
/// See [`MoveError`]. Once started, it must be repeated until it succeeds before the store can be served.
pub async fn accept_restore(config: &Config, on_progress: &mut ProgressCallback<'_>) -> Result<Accepted, MoveError> {
    let etcd = EtcdSession::connect(config, on_progress).await?;
    let mut view = etcd.wait_until_no_members(on_progress).await?;
    let state = view.meta.record.state;
    // In the state `Accepting`, an earlier attempt has already assigned the new id.
    if state != ClusterState::Accepting {
        // A cluster is halted if a coordinator has noticed the lost writes, and still ready if none has.
        if state != ClusterState::Halted {
            check_cluster_state(state)?;
        }
        let cluster_id = Uuid::new_v4();
        let accepting = Meta { cluster_id, state: ClusterState::Accepting, ..view.meta.record };
        // No partition is claimed yet, so the list of fencing tokens to compare is empty.
        etcd.set_meta(&view.meta, accepting, Vec::new()).await?;
        view = etcd.read_view().await?;
    }
    let meta = view.meta.record;
    // The lost writes may have contained claims with higher load numbers, which clients have seen. `next_load_count`
    // therefore jumps far beyond the highest number in the snapshot.
    let highest_load_number = view.claims.values().map(|claim| claim.record.load_count).max().unwrap_or_default();
    let new_load_number = Restoration::next_load_count(highest_load_number);
    let tokens = etcd.claim_all(&view, new_load_number, "ratifyd accept-restore").await?;
    let mut restorer = PartitionRestorer {
        etcd: &etcd,
        max_entry_bytes: config.etcd.max_entry_bytes,
        lineage: None,
        result: Accepted { store: meta.cluster_id, clients: 0, dropped: 0 },
    };
    let total = tokens.len() as u64;
    let mut empty_partitions = Vec::new();
    for (done, token) in (0..).zip(&tokens) {
        on_progress(Progress { step: Step::Accept, done, total });
        let partition = etcd.load(token, &meta).await?;
        if partition.records.is_empty() {
            empty_partitions.push((token, partition));
        } else {
            restorer.restore(token, partition).await?;
        }
    }
    // Empty partitions come last, because they copy the lineage of a restored one.
    for (token, partition) in empty_partitions {
        restorer.initialize_empty(token, partition).await?;
    }
    let result = restorer.result;
    on_progress(Step::Enable.started(total));
    etcd.set_meta(&view.meta, Meta { state: ClusterState::Ready, ..meta }, tokens).await?;
    Ok(result)
}

/// Restores the partitions one at a time, and adds up the result.
struct PartitionRestorer<'a> {
    etcd: &'a EtcdSession,
    max_entry_bytes: usize,
    /// The *lineage* of the partition that was restored last; `None` before the first one. A lineage lists the stores
    /// that this one was restored from, and bounds the epochs and transaction ids that they may have used.
    lineage: Option<Lineage>,
    /// The store's new UUID, and the totals so far.
    result: Accepted,
}

impl PartitionRestorer<'_> {
    /// Restores a partition, unless an earlier attempt did. All changes form one batch, so they apply exactly once.
    async fn restore(&mut self, token: &FencingToken, partition: Loaded) -> Result<(), MoveError> {
        let contents = StoreContents::decode(&partition.records)?;
        let is_already_restored = contents.store.cluster_id() == self.result.store;
        if is_already_restored {
            self.result.clients += contents.blocked_clients();
            self.lineage = Some(contents.lineage);
            return Ok(());
        }
        // `restoration` holds the rules for changing the records, and `into_restored` applies them.
        let restoration = new_restoration(&contents)?;
        let new_id = StoreId::new(self.result.store, token.claim().load_count);
        let (mut restored, counts) = contents.into_restored(&restoration, new_id, self.etcd.nonce);
        // `batch` is the number of the partition's last write. The restore is the next one.
        restored.batch += 1;
        self.result.clients += counts.clients;
        self.result.dropped += counts.dropped;
        self.lineage = Some(restored.lineage.clone());
        self.replace_contents(token, partition, restored).await
    }

    /// Records the restore in a partition that is empty in the snapshot. It may have served clients since then, so it
    /// needs the lineage to avoid reusing their epochs and transaction ids.
    ///
    /// Does nothing if all partitions are empty.
    async fn initialize_empty(&mut self, token: &FencingToken, partition: Loaded) -> Result<(), MoveError> {
        let Some(lineage) = self.lineage.clone() else { return Ok(()) };
        let new_id = StoreId::new(self.result.store, token.claim().load_count);
        // The partition's history of loads starts with this command's claim, and `part` holds no records.
        let history = vec![(token.claim().load_count, self.etcd.nonce)];
        let contents = StoreContents { store: new_id, batch: 1, history, lineage, part: StorePart::default() };
        self.replace_contents(token, partition, contents).await
    }

    /// Checks that a coordinator could start on `contents`, then appends the batch that makes the partition hold them.
    async fn replace_contents(
        &self,
        token: &FencingToken,
        partition: Loaded,
        contents: StoreContents,
    ) -> Result<(), MoveError> {
        let number = contents.batch;
        let records = contents.into_records()?;
        MoveError::check_loadable(records.iter().map(|(key, value)| (key.to_vec(), value.to_vec())))?;
        let batch = Batch { number, changes: diff_records(&partition.records, records) };
        self.etcd.drive(partition.log.append(token.clone(), batch, self.max_entry_bytes)?).await?;
        Ok(())
    }
}

/// Returns the changes that turn `before` into `after`: first the deletions, then the new and changed records.
pub(super) fn diff_records(before: &Records, after: Records) -> Vec<Change> {
    let deleted_keys = before.keys().filter(|key| !after.contains_key(*key));
    let mut changes: Vec<_> = deleted_keys.map(|key| Change { key: key.clone(), value: None }).collect();
    for (key, value) in after {
        if before.get(&key) != Some(&value) {
            changes.push(Change { key, value: Some(value) });
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_contains_only_deleted_changed_and_new_records() {
        let records = |pairs: &[(&'static str, &'static str)]| {
            pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
        };
        let changes = diff_records(
            &records(&[("a", "1"), ("b", "1"), ("c", "1")]),
            records(&[("b", "2"), ("c", "1"), ("d", "1")]),
        );
        let change =
            |key: &'static str, value: Option<&'static str>| Change { key: key.into(), value: value.map(Into::into) };
        assert_eq!(changes, [change("a", None), change("b", Some("2")), change("d", Some("1"))]);
    }
}

//! Resumes a cluster whose etcd was restored from an older snapshot. This implements `ratifyd accept-restore`.
//!
//! 1. Wait until no coordinator is running. Give the cluster a new id, and the state `Accepting`, which blocks serving.
//! 2. Claim every partition, to fence other writers.
//! 3. Change each partition's records as [restoring a backup](crate::backup) does.
//! 4. Mark the cluster as ready.
//!
//! After an interruption, the next attempt keeps the new id and skips the partitions that already carry it.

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

/// The result of [`accept_restore`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Accepted {
    /// The store's new cluster id.
    pub store: Uuid,
    /// The number of clients that are blocked until an operator accepts them.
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
        etcd.set_meta(&view.meta, accepting, Vec::new()).await?;
        view = etcd.read_view().await?;
    }
    let meta = view.meta.record;
    // A load number grows with each takeover. Skip every number that the lost writes can have used.
    let max_loads = view.claims.values().map(|claim| claim.record.loads).max().unwrap_or_default();
    let tokens = etcd.claim_all(&view, Restoration::loads(max_loads), "ratifyd accept-restore").await?;
    let mut restorer = PartitionRestorer {
        etcd: &etcd,
        max_entry_bytes: config.etcd.max_entry_bytes,
        lineage: None,
        accepted: Accepted { store: meta.cluster_id, clients: 0, dropped: 0 },
    };
    let total = tokens.len() as u64;
    let mut empty_partitions = Vec::new();
    for (done, token) in (0..).zip(&tokens) {
        on_progress(Progress { step: Step::Accept, done, all: total });
        let loaded = etcd.load(token, &meta).await?;
        if loaded.records.is_empty() {
            empty_partitions.push((token, loaded));
        } else {
            restorer.restore(token, loaded).await?;
        }
    }
    // Empty partitions come last, because they copy the lineage of a restored one.
    for (token, loaded) in empty_partitions {
        restorer.initialize_empty(token, loaded).await?;
    }
    let accepted = restorer.accepted;
    on_progress(Step::Enable.started(total));
    etcd.set_meta(&view.meta, Meta { state: ClusterState::Ready, ..meta }, tokens).await?;
    Ok(accepted)
}

/// Restores the partitions one at a time, and adds up the result.
struct PartitionRestorer<'a> {
    etcd: &'a EtcdSession,
    max_entry_bytes: usize,
    /// The lineage (the list of earlier stores) of the partition that was restored last; `None` before the first one.
    lineage: Option<Lineage>,
    accepted: Accepted,
}

impl PartitionRestorer<'_> {
    /// Restores a partition, unless an earlier attempt did. All changes form one batch, so they apply exactly once.
    async fn restore(&mut self, token: &FencingToken, loaded: Loaded) -> Result<(), MoveError> {
        let contents = StoreContents::decode(&loaded.records)?;
        let is_already_restored = contents.store.cluster_id() == self.accepted.store;
        if is_already_restored {
            self.accepted.clients += contents.blocked_clients();
            self.lineage = Some(contents.lineage);
            return Ok(());
        }
        let restoration = new_restoration(&contents)?;
        let new_id = StoreId::new(self.accepted.store, token.claim().loads);
        let (mut restored, counts) = contents.into_restored(&restoration, new_id, self.etcd.nonce);
        restored.batch += 1;
        self.accepted.clients += counts.clients;
        self.accepted.dropped += counts.dropped;
        self.lineage = Some(restored.lineage.clone());
        self.replace_contents(token, loaded, restored).await
    }

    /// Records the restore in a partition that is empty in the snapshot, because it may have served clients since then.
    ///
    /// Does nothing if all partitions are empty.
    async fn initialize_empty(&mut self, token: &FencingToken, loaded: Loaded) -> Result<(), MoveError> {
        let Some(lineage) = self.lineage.clone() else { return Ok(()) };
        let store = StoreId::new(self.accepted.store, token.claim().loads);
        let history = vec![(store.max_load_count(), self.etcd.nonce)];
        let contents = StoreContents { store, batch: 1, history, lineage, part: StorePart::default() };
        self.replace_contents(token, loaded, contents).await
    }

    /// Checks that a coordinator could load `contents`, then appends the batch that makes the partition hold them.
    async fn replace_contents(
        &self,
        token: &FencingToken,
        loaded: Loaded,
        contents: StoreContents,
    ) -> Result<(), MoveError> {
        let number = contents.batch;
        let records = contents.into_records()?;
        MoveError::check_loadable(records.iter().map(|(key, value)| (key.to_vec(), value.to_vec())))?;
        let batch = Batch { number, changes: diff_records(&loaded.records, records) };
        self.etcd.drive(loaded.log.append(token.clone(), batch, self.max_entry_bytes)?).await?;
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

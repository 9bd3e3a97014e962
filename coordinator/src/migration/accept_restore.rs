//! A cluster whose etcd was restored from an older snapshot goes on, as a store that was restored from a backup does.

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
    /// The store's new ID.
    pub store: Uuid,
    /// Clients that wait for an operator to accept them.
    pub clients: u64,
    /// Transactions that were OPEN, and are no longer known.
    pub dropped: u64,
}

/// Accepts the loss of everything after the restored etcd snapshot. Raises epochs and watermarks, and blocks each
/// client until an operator accepts it. Stop all coordinators first.
///
/// # Errors
/// See [`MoveError`]. Once started, it must be repeated until it succeeds before the store can be served.
pub async fn accept_restore(config: &Config, tell: &mut ProgressCallback<'_>) -> Result<Accepted, MoveError> {
    let remote = EtcdSession::connect(config, tell).await?;
    let mut view = remote.wait_until_no_members(tell).await?;
    if view.meta.record.state != ClusterState::Accepting {
        if view.meta.record.state != ClusterState::Halted {
            check_cluster_state(view.meta.record.state)?;
        }
        let cluster_id = Uuid::new_v4();
        let accepting = Meta { cluster_id, state: ClusterState::Accepting, ..view.meta.record };
        remote.set_meta(&view.meta, accepting, Vec::new()).await?;
        view = remote.read_view().await?;
    }
    let meta = view.meta.record;
    let newest = view.claims.values().map(|claim| claim.record.loads).max().unwrap_or_default();
    let holds = remote.claim_all(&view, Restoration::loads(newest), "ratifyd accept-restore").await?;
    let mut accepting = Accepting {
        remote: &remote,
        max_entry_bytes: config.etcd.max_entry_bytes,
        lineage: None,
        accepted: Accepted { store: meta.cluster_id, clients: 0, dropped: 0 },
    };
    let (mut unserved, all) = (Vec::new(), holds.len() as u64);
    for (done, hold) in (0..).zip(&holds) {
        tell(Progress { step: Step::Accept, done, all });
        let loaded = remote.load(hold, &meta).await?;
        if loaded.records.is_empty() { unserved.push((hold, loaded)) } else { accepting.restore(hold, loaded).await? }
    }
    for (hold, loaded) in unserved {
        accepting.begin(hold, loaded).await?;
    }
    let accepted = accepting.accepted;
    tell(Step::Enable.started(all));
    remote.set_meta(&view.meta, Meta { state: ClusterState::Ready, ..meta }, holds).await?;
    Ok(accepted)
}

struct Accepting<'a> {
    remote: &'a EtcdSession,
    max_entry_bytes: usize,
    /// Of the partitions that were restored by now.
    lineage: Option<Lineage>,
    accepted: Accepted,
}

impl Accepting<'_> {
    /// Restores a partition, unless an earlier attempt did: by one batch, so that it is restored once.
    async fn restore(&mut self, hold: &FencingToken, loaded: Loaded) -> Result<(), MoveError> {
        let found = StoreContents::decode(&loaded.records)?;
        if found.store.cluster_id() == self.accepted.store {
            self.accepted.clients += found.blocked_clients();
            self.lineage = Some(found.lineage);
            return Ok(());
        }
        let (by, store) = (new_restoration(&found)?, StoreId::new(self.accepted.store, hold.claim().loads));
        let (mut restored, held) = found.into_restored(&by, store, self.remote.nonce);
        restored.batch += 1;
        self.accepted.clients += held.clients;
        self.accepted.dropped += held.dropped;
        self.lineage = Some(restored.lineage.clone());
        self.write(hold, loaded, restored).await
    }

    /// Lets a partition that was never served know of the restore, too: clients may have been told of it since.
    async fn begin(&mut self, hold: &FencingToken, loaded: Loaded) -> Result<(), MoveError> {
        let Some(lineage) = self.lineage.clone() else { return Ok(()) };
        let store = StoreId::new(self.accepted.store, hold.claim().loads);
        let history = vec![(store.max_load_count(), self.remote.nonce)];
        self.write(hold, loaded, StoreContents { store, batch: 1, history, lineage, part: StorePart::default() }).await
    }

    async fn write(&self, hold: &FencingToken, loaded: Loaded, wanted: StoreContents) -> Result<(), MoveError> {
        let number = wanted.batch;
        let wanted = wanted.into_records()?;
        MoveError::check_loadable(wanted.iter().map(|(key, value)| (key.to_vec(), value.to_vec())))?;
        let batch = Batch { number, changes: diff_records(&loaded.records, wanted) };
        self.remote.drive(loaded.log.append(hold.clone(), batch, self.max_entry_bytes)?).await?;
        Ok(())
    }
}

/// What has to be changed so that the one becomes the other.
pub(super) fn diff_records(before: &Records, after: Records) -> Vec<Change> {
    let gone = before.keys().filter(|key| !after.contains_key(*key));
    let mut changes: Vec<_> = gone.map(|key| Change { key: key.clone(), value: None }).collect();
    let is_new = |(key, value): &(_, _)| before.get(key) != Some(value);
    changes.extend(after.into_iter().filter(is_new).map(|(key, value)| Change { key, value: Some(value) }));
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_differs_is_written() {
        let records =
            |of: &[(&'static str, &'static str)]| of.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        let changes = diff_records(
            &records(&[("a", "1"), ("b", "1"), ("c", "1")]),
            records(&[("b", "2"), ("c", "1"), ("d", "1")]),
        );
        let change =
            |key: &'static str, value: Option<&'static str>| Change { key: key.into(), value: value.map(Into::into) };
        assert_eq!(changes, [change("a", None), change("b", Some("2")), change("d", Some("1"))]);
    }
}

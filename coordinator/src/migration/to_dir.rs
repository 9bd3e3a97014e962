//! From an etcd to a data directory.

use ratified_cluster::{
    View,
    migration::tokens_for_nonce,
    schema::{ClusterState, Meta},
};
use ratified_protocol::StoreId;

use super::{
    MoveError, Moved, ProgressCallback, Step,
    copy::{check_vacant, merge_partitions, open_target, write_and_verify},
    etcd_session::EtcdSession,
};
use crate::{
    config::Config,
    error::check_cluster_state,
    store::{EmbeddedStore, Store as _, StoreContents, TargetState},
};

/// Moves the store from etcd to `data_dir`, which must be empty or absent. Stop all coordinators first. Jobs need no
/// changes.
///
/// # Errors
/// See [`MoveError`]. The copy in etcd stays authoritative until [`Step::GiveUp`].
pub async fn to_dir(config: &Config, tell: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    let remote = EtcdSession::connect(config, tell).await?;
    let view = remote.read_view().await?;
    let Meta { cluster_id, state, .. } = view.meta.record;
    let (mut store, occupant) = open_target(config, cluster_id)?;
    if state == ClusterState::Moved {
        return go_on(&remote, &view, &store, &occupant, tell);
    }
    check_cluster_state(state)?;
    check_vacant(config, &occupant, cluster_id)?;
    let view = remote.wait_until_no_members(tell).await?;
    tell(Step::Read.started(0));
    let holds = remote.claim_all(&view, view.revision.0, &config.data_dir.display().to_string()).await?;
    let mut parts = Vec::new();
    for hold in &holds {
        let records = remote.load(hold, &view.meta.record).await?.records;
        // One that was never served has nothing, not even a clock.
        if !records.is_empty() {
            parts.push(StoreContents::decode(records)?);
        }
    }
    let loads = holds.iter().map(|hold| hold.claim().loads).max().unwrap_or(1);
    let contents = merge_partitions(parts, StoreId::new(cluster_id, loads), remote.nonce);
    let (moved, all) = (contents.store.clone(), contents.part.records.len() as u64);

    store.begin_import(remote.nonce)?;
    store.load(&mut |_, _| Ok(()))?;
    write_and_verify(&mut store, contents, all, tell)?;
    tell(Step::GiveUp.started(all));
    remote.set_meta(&view.meta, Meta { state: ClusterState::Moved, ..view.meta.record }, holds).await?;
    tell(Step::Enable.started(all));
    store.finish_import()?;
    Ok(Moved { store: moved, records: Some(all) })
}

/// Ends a move whose cluster was given up: what took its place is whole.
fn go_on(
    remote: &EtcdSession,
    view: &View,
    store: &EmbeddedStore,
    occupant: &TargetState,
    tell: &mut ProgressCallback<'_>,
) -> Result<Moved, MoveError> {
    let newest = view.claims.values().max_by_key(|claim| claim.record.loads);
    let (loads, place) = newest.map_or((0, "?"), |claim| (claim.record.loads, claim.record.url.as_str()));
    let cluster_id = view.meta.record.cluster_id;
    match occupant {
        TargetState::UnfinishedImport(nonce, _) if tokens_for_nonce(&remote.keys, view, *nonce).is_some() => {
            tell(Step::Enable.started(0));
            store.finish_import()?;
        }
        TargetState::Store(found) if *found == cluster_id => {}
        _ => return Err(MoveError::rejected(format!("the store was already moved to {place}"))),
    }
    Ok(Moved { store: StoreId::new(cluster_id, loads), records: None })
}

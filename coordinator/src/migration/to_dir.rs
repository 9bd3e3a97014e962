//! Migrates a store from etcd to a data directory. This implements `ratifyd move --to-dir`.
//!
//! In etcd, a store is divided into partitions. A *claim* is the etcd value that names a partition's owner, with an
//! owner epoch (`load_count`, the *load number*) and a random *nonce*. Every write is conditional on the claim.
//!
//! 1. Wait until no coordinator is running. Claim every partition to fence other writers, and read its records.
//! 2. Merge the partitions, mark the directory as importing, and write the records. The mark has the nonce of the
//!    claims, so a repeated command can recognize its own copy.
//! 3. Read the directory back and compare it.
//! 4. Retire the cluster by marking it as moved (`Step::Retire`).
//! 5. Remove the directory's importing mark (`Step::Enable`).

use ratified_cluster::{
    membership::View,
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

/// Migrates the store from etcd to `data_dir`, which must be empty or absent. Stop all coordinators first. Jobs need no
/// changes.
///
/// # Errors
/// See [`MoveError`]. The copy in etcd stays authoritative until [`Step::Retire`].
pub async fn to_dir(config: &Config, on_progress: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    let etcd = EtcdSession::connect(config, on_progress).await?;
    // A view is one read of the cluster's metadata, members and claims. `cluster_id` is the store's UUID.
    let view = etcd.read_view().await?;
    let Meta { cluster_id, state, .. } = view.meta.record;
    let (mut target, target_state) = open_target(config, cluster_id)?;
    if state == ClusterState::Moved {
        return resume(&etcd, &view, &target, &target_state, on_progress);
    }
    check_cluster_state(state)?;
    check_vacant(config, &target_state, cluster_id)?;
    let view = etcd.wait_until_no_members(on_progress).await?;
    // Another migration may have finished during the wait. A second copy would be servable too.
    check_cluster_state(view.meta.record.state)?;
    if view.meta.record.cluster_id != cluster_id {
        return Err(MoveError::rejected(
            "the store in etcd was replaced during the wait; run the command again".to_owned(),
        ));
    }
    on_progress(Step::Read.started(0));
    // A load number must grow with each takeover. etcd's revision always grows, so it is used as the number;
    // coordinators do the same. The directory's path labels the claims, in place of a coordinator's URL.
    let tokens = etcd.claim_all(&view, view.revision.0, &config.data_dir.display().to_string()).await?;
    let mut parts = Vec::new();
    for token in &tokens {
        let records = etcd.load(token, &view.meta.record).await?.records;
        // A partition that was never served has no records, not even the metadata that decoding requires.
        if !records.is_empty() {
            parts.push(StoreContents::decode(records)?);
        }
    }
    // The copy keeps the store's UUID and takes the highest load number, so that clients see no rollback.
    let max_loads = tokens.iter().map(|token| token.claim().load_count).max().unwrap_or(1);
    let contents = merge_partitions(parts, StoreId::new(cluster_id, max_loads), etcd.nonce);
    let new_id = contents.store.clone();
    let total = contents.part.records.len() as u64;

    target.begin_import(etcd.nonce)?;
    // `load` creates the empty store and opens it for writing. There are no records to visit.
    target.load(&mut |_, _| Ok(()))?;
    write_and_verify(&mut target, contents, total, on_progress)?;
    on_progress(Step::Retire.started(total));
    etcd.set_meta(&view.meta, Meta { state: ClusterState::Moved, ..view.meta.record }, tokens).await?;
    on_progress(Step::Enable.started(total));
    target.finish_import()?;
    Ok(Moved { store: new_id, records: Some(total) })
}

/// Finishes a migration that has already retired the cluster. Its copy in the directory was verified before that step.
fn resume(
    etcd: &EtcdSession,
    view: &View,
    target: &EmbeddedStore,
    target_state: &TargetState,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<Moved, MoveError> {
    // The migration stored the path of its destination as the URL of its claims.
    let newest_claim = view.claims.values().max_by_key(|claim| claim.record.load_count);
    let (load_count, destination) =
        newest_claim.map_or((0, "?"), |claim| (claim.record.load_count, claim.record.url.as_str()));
    let cluster_id = view.meta.record.cluster_id;
    match target_state {
        // The claims carry the nonce of this directory's import, so only the last step is missing.
        TargetState::UnfinishedImport(nonce, _) if tokens_for_nonce(&etcd.keys, view, *nonce).is_some() => {
            on_progress(Step::Enable.started(0));
            target.finish_import()?;
        }
        // The migration has finished.
        TargetState::Store(id) if *id == cluster_id => {}
        _ => return Err(MoveError::rejected(format!("the store was already moved to {destination}"))),
    }
    Ok(Moved { store: StoreId::new(cluster_id, load_count), records: None })
}

//! Migrates a store from a data directory to etcd. This implements `ratifyd move --to-etcd`.
//!
//! Each start of a coordinator on a store is a *load*, with a growing number (`load_count`, like a leader epoch) and a
//! random *nonce*. Clients use the store's history of loads to detect a rollback. The migration keeps that history, and
//! counts as one more load.
//!
//! 1. Lock the directory, read its records, and split them into partitions.
//! 2. Mark the etcd prefix as importing, claim every partition, and write the records. A *claim* is the etcd value that
//!    names a partition's owner, with its load number and nonce. It fences other writers.
//! 3. Read the partitions back and compare them (`Step::Compare`).
//! 4. Retire the directory with a `MOVED` file (`Step::Retire`). That file has the nonce too, so a repeated command can
//!    recognize its own copy.
//! 5. Mark the cluster as ready.

use ratified_cluster::{
    membership::BootstrapCluster,
    migration::{ResetCluster, check_vacant, tokens_for_nonce},
    ownership::FencingToken,
    partition::Partitions,
    schema::{ClusterState, Meta},
};
use ratified_core::LoadHistory;
use ratified_protocol::{LoadNonce, StoreId};

use super::{
    MoveError, Moved, Progress, ProgressCallback, Step,
    etcd_session::{EtcdSession, Records},
};
use crate::{
    config::Config,
    store::{EmbeddedStore, MigrationNotice, StoreContents, StoreError, TargetState},
};

/// Migrates the store in `data_dir` to etcd, divided into `partitions`. Stop the coordinator first. Jobs need no
/// changes.
///
/// # Errors
/// See [`MoveError`]. The directory stays authoritative until [`Step::Retire`].
pub async fn to_etcd(config: &Config, on_progress: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    let (source, moved_notice) = EmbeddedStore::open_for_export(&config.data_dir)?;
    let etcd = EtcdSession::connect(config, on_progress).await?;
    if let Some(notice) = moved_notice {
        return resume(&etcd, &source, &notice, on_progress).await;
    }
    on_progress(Step::Read.started(0));
    let mut records = Records::new();
    source.read(&mut |key, value| {
        records.insert(key.to_vec().into(), value.to_vec().into());
        Ok(())
    })?;
    let contents = StoreContents::decode(records)?;
    let source_id = contents.store.clone();
    let partitions = config.etcd.partitions;
    // The store keeps its UUID (`cluster_id`), and the migration takes the number after the latest load.
    let new_id = StoreId::new(source_id.cluster_id(), source_id.max_load_count().saturating_add(1));
    let parts = split_into_partitions(contents, &new_id, partitions, etcd.nonce)?;
    let total: u64 = parts.iter().map(|part| part.len() as u64).sum();

    // Prepare the prefix: create its metadata if it is new, check that it holds no store that is still needed, and
    // delete any data from an earlier migration of this store.
    let importing = Meta { cluster_id: source_id.cluster_id(), partitions, state: ClusterState::Importing };
    etcd.drive(BootstrapCluster::new(etcd.keys.clone(), importing)).await?;
    let view = etcd.read_view().await?;
    check_vacant(&view, source_id.cluster_id(), source_id.max_load_count())?;
    let is_reset = etcd.drive(ResetCluster::new(etcd.keys.clone(), &view, importing)).await?;
    if !is_reset {
        return Err(MoveError::rejected("another move to this etcd_prefix is running; the source is unchanged"));
    }
    let view = etcd.read_view().await?;
    // The directory's path labels the claims, in place of a coordinator's URL.
    let tokens = etcd.claim_all(&view, new_id.max_load_count(), &config.data_dir.display().to_string()).await?;
    write_partitions(&etcd, &tokens, &parts, total, on_progress).await?;
    verify_partitions(&etcd, &tokens, &parts, &importing, total, on_progress).await?;

    on_progress(Step::Retire.started(total));
    let endpoints: Vec<_> = config.etcd.endpoints.iter().map(ToString::to_string).collect();
    let text = format!(
        "its state was moved to the etcd at {}, etcd_prefix {}; serve it there, with store = \"etcd\"",
        endpoints.join(","),
        etcd.keys.prefix()
    );
    source.mark_moved(&MigrationNotice { text, nonce: etcd.nonce })?;
    on_progress(Step::Enable.started(total));
    let ready = Meta { state: ClusterState::Ready, ..importing };
    etcd.set_meta(&view.meta, ready, tokens).await?;
    Ok(Moved { store: new_id, records: Some(total) })
}

/// Finishes a migration that has already retired the directory. Its copy in etcd was verified before that step.
async fn resume(
    etcd: &EtcdSession,
    source: &EmbeddedStore,
    notice: &MigrationNotice,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<Moved, MoveError> {
    let moved_elsewhere = || MoveError::rejected(format!("the store was already moved: {}", notice.text));
    let view = etcd.read_view().await.map_err(|_| moved_elsewhere())?;
    let Meta { cluster_id, state, .. } = view.meta.record;
    match (state, tokens_for_nonce(&etcd.keys, &view, notice.nonce)) {
        // The migration that retired the directory still holds every claim, so only its last step is missing.
        (ClusterState::Importing, Some(tokens)) => {
            on_progress(Step::Enable.started(0));
            etcd.set_meta(&view.meta, Meta { state: ClusterState::Ready, ..view.meta.record }, tokens).await?;
        }
        // The migration has finished: the ready cluster is the store that the directory held.
        (ClusterState::Ready, _) if source.target_state()? == TargetState::Store(cluster_id) => {}
        _ => return Err(moved_elsewhere()),
    }
    let max_loads = view.claims.values().map(|claim| claim.record.load_count).max().unwrap_or_default();
    Ok(Moved { store: StoreId::new(cluster_id, max_loads), records: None })
}

/// Returns the encoded records of each partition, after checking that a coordinator could load them.
///
/// Every partition gets the store's load history and its lineage, which lists the stores that it was restored from.
fn split_into_partitions(
    contents: StoreContents,
    new_id: &StoreId,
    partitions: Partitions,
    nonce: LoadNonce,
) -> Result<Vec<Records>, MoveError> {
    let StoreContents { history, lineage, part: whole_store, .. } = contents;
    // Add the migration to the history of loads, which has a maximum length. `join` normally merges several histories.
    // With only one, it just drops the oldest loads if there is no space for another.
    let mut history = LoadHistory::join(&[history]);
    history.push((new_id.max_load_count(), nonce));
    // A `part` is the data of one partition: the records of the clients that hash to it.
    let parts = whole_store.split(partitions.count().into(), |client| partitions.of(client).number().into());
    let encode = |part| -> Result<Records, MoveError> {
        let contents =
            StoreContents { store: new_id.clone(), batch: 0, history: history.clone(), lineage: lineage.clone(), part };
        let records = contents.into_records()?;
        MoveError::check_loadable(records.iter().map(|(key, value)| (key.to_vec(), value.to_vec())))?;
        Ok(records)
    };
    parts.into_iter().map(encode).collect()
}

/// Writes each partition's records. `tokens` and `parts` are in partition order, and `total` counts all records.
async fn write_partitions(
    etcd: &EtcdSession,
    tokens: &[FencingToken],
    parts: &[Records],
    total: u64,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<(), MoveError> {
    on_progress(Step::Write.started(total));
    let mut done = 0;
    for (token, part) in tokens.iter().zip(parts) {
        etcd.write_partition(token, part, done, total, on_progress).await?;
        done += part.len() as u64;
    }
    Ok(())
}

/// Reads each partition back from etcd, and checks that it holds exactly the records in `parts`.
async fn verify_partitions(
    etcd: &EtcdSession,
    tokens: &[FencingToken],
    parts: &[Records],
    meta: &Meta,
    total: u64,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<(), MoveError> {
    let mut done = 0;
    for (token, part) in tokens.iter().zip(parts) {
        on_progress(Progress { step: Step::Compare, done, total });
        if etcd.load(token, meta).await?.records != *part {
            let problem = format!("verification failed: partition {} differs from the source", token.partition());
            return Err(StoreError::damaged("etcd", problem).into());
        }
        done += part.len() as u64;
    }
    Ok(())
}

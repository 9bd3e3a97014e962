//! From a data directory to an etcd.

use ratified_cluster::{
    Partitions,
    membership::BootstrapCluster,
    migration::{ResetCluster, check_vacant, tokens_for_nonce},
    ownership::FencingToken,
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

/// Moves the store in `data_dir` to etcd, divided into `partitions`. Stop the coordinator first. Jobs need no changes.
///
/// # Errors
/// See [`MoveError`]. The directory stays authoritative until [`Step::GiveUp`].
pub async fn to_etcd(config: &Config, tell: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    let (store, notice) = EmbeddedStore::open_for_export(&config.data_dir)?;
    let remote = EtcdSession::connect(config, tell).await?;
    if let Some(notice) = notice {
        return go_on(&remote, &store, &notice, tell).await;
    }
    tell(Step::Read.started(0));
    let mut map = Records::new();
    store.read(&mut |key, value| {
        map.insert(key.to_vec().into(), value.to_vec().into());
        Ok(())
    })?;
    let read = StoreContents::decode(map)?;
    let (from, partitions) = (read.store.clone(), config.etcd.partitions);
    let moved = StoreId::new(from.cluster_id(), from.max_load_count().saturating_add(1));
    let parts = cut(read, &moved, partitions, remote.nonce)?;
    let all: u64 = parts.iter().map(|part| part.len() as u64).sum();

    let importing = Meta { cluster_id: from.cluster_id(), partitions, state: ClusterState::Importing };
    remote.drive(BootstrapCluster::new(remote.keys.clone(), importing)).await?;
    let view = remote.read_view().await?;
    check_vacant(&view, from.cluster_id(), from.max_load_count())?;
    if !remote.drive(ResetCluster::new(remote.keys.clone(), &view, importing)).await? {
        return Err(MoveError::rejected("another move to this etcd_prefix is running; the source is unchanged"));
    }
    let view = remote.read_view().await?;
    let holds = remote.claim_all(&view, moved.max_load_count(), &config.data_dir.display().to_string()).await?;
    write(&remote, &holds, &parts, all, tell).await?;
    compare(&remote, &holds, &parts, &importing, all, tell).await?;

    tell(Step::GiveUp.started(all));
    let endpoints: Vec<_> = config.etcd.endpoints.iter().map(ToString::to_string).collect();
    let text = format!(
        "its state was moved to the etcd at {}, etcd_prefix {}; serve it there, with store = \"etcd\"",
        endpoints.join(","),
        remote.keys.prefix()
    );
    store.mark_moved(&MigrationNotice { text, nonce: remote.nonce })?;
    tell(Step::Enable.started(all));
    let ready = Meta { state: ClusterState::Ready, ..importing };
    remote.set_meta(&view.meta, ready, holds).await?;
    Ok(Moved { store: moved, records: Some(all) })
}

/// Ends a move whose store was given up: what took its place is whole.
async fn go_on(
    remote: &EtcdSession,
    store: &EmbeddedStore,
    notice: &MigrationNotice,
    tell: &mut ProgressCallback<'_>,
) -> Result<Moved, MoveError> {
    let elsewhere = || MoveError::rejected(format!("the store was already moved: {}", notice.text));
    let view = remote.read_view().await.map_err(|_| elsewhere())?;
    let Meta { cluster_id, state, .. } = view.meta.record;
    match (state, tokens_for_nonce(&remote.keys, &view, notice.nonce)) {
        (ClusterState::Importing, Some(holds)) => {
            tell(Step::Enable.started(0));
            remote.set_meta(&view.meta, Meta { state: ClusterState::Ready, ..view.meta.record }, holds).await?;
        }
        (ClusterState::Ready, _) if store.target_state()? == TargetState::Store(cluster_id) => {}
        _ => return Err(elsewhere()),
    }
    let newest = view.claims.values().map(|claim| claim.record.loads).max().unwrap_or_default();
    Ok(Moved { store: StoreId::new(cluster_id, newest), records: None })
}

/// What each partition will hold. Each is what a coordinator would start on.
fn cut(
    read: StoreContents,
    moved: &StoreId,
    partitions: Partitions,
    nonce: LoadNonce,
) -> Result<Vec<Records>, MoveError> {
    let StoreContents { history, lineage, part, .. } = read;
    let mut history = LoadHistory::join(&[history]);
    history.push((moved.max_load_count(), nonce));
    let parts = part.split(partitions.count().into(), |client| partitions.of(client).number().into());
    let encode = |part| -> Result<Records, MoveError> {
        let (store, history, lineage) = (moved.clone(), history.clone(), lineage.clone());
        let records = StoreContents { store, batch: 0, history, lineage, part }.into_records()?;
        MoveError::check_loadable(records.iter().map(|(key, value)| (key.to_vec(), value.to_vec())))?;
        Ok(records)
    };
    parts.into_iter().map(encode).collect()
}

async fn write(
    remote: &EtcdSession,
    holds: &[FencingToken],
    parts: &[Records],
    all: u64,
    tell: &mut ProgressCallback<'_>,
) -> Result<(), MoveError> {
    tell(Step::Write.started(all));
    let mut done = 0;
    for (hold, part) in holds.iter().zip(parts) {
        remote.write_partition(hold, part, (done, all), tell).await?;
        done += part.len() as u64;
    }
    Ok(())
}

async fn compare(
    remote: &EtcdSession,
    holds: &[FencingToken],
    parts: &[Records],
    of: &Meta,
    all: u64,
    tell: &mut ProgressCallback<'_>,
) -> Result<(), MoveError> {
    let mut done = 0;
    for (hold, part) in holds.iter().zip(parts) {
        tell(Progress { step: Step::Compare, done, all });
        if remote.load(hold, of).await?.records != *part {
            let problem = format!("verification failed: partition {} differs from the source", hold.partition());
            return Err(StoreError::damaged("etcd", problem).into());
        }
        done += part.len() as u64;
    }
    Ok(())
}

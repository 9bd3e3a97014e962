//! From an etcd to a data directory.

use ratified_cluster::{
    View,
    moving::claims_of,
    records::{ClusterState, Meta},
};
use ratified_protocol::StoreId;

use super::{
    MoveError, Moved, Step, Tell,
    copy::{check_vacant, join, open_target, write},
    etcd_session::Remote,
};
use crate::{
    config::Config,
    error::check_state,
    store::{Contents, EmbeddedStore, Occupant, Store as _},
};

/// Moves the store from etcd to `data_dir`, which must be empty or absent. Stop all coordinators first. Jobs need no
/// changes.
///
/// # Errors
/// See [`MoveError`]. The copy in etcd stays authoritative until [`Step::GiveUp`].
pub async fn to_dir(config: &Config, tell: &mut Tell<'_>) -> Result<Moved, MoveError> {
    let remote = Remote::reach(config, tell).await?;
    let view = remote.look().await?;
    let Meta { cluster_id, state, .. } = view.meta.record;
    let (mut store, occupant) = open_target(config, cluster_id)?;
    if state == ClusterState::Moved {
        return go_on(&remote, &view, &store, &occupant, tell);
    }
    check_state(state)?;
    check_vacant(config, &occupant, cluster_id)?;
    let view = remote.look_alone(tell).await?;
    tell(Step::Read.begins(0));
    let holds = remote.claim_all(&view, view.revision.0, &config.data_dir.display().to_string()).await?;
    let mut parts = Vec::new();
    for hold in &holds {
        let records = remote.load(hold, &view.meta.record).await?.records;
        // One that was never served has nothing, not even a clock.
        if !records.is_empty() {
            parts.push(Contents::read(records)?);
        }
    }
    let loads = holds.iter().map(|hold| hold.claim().loads).max().unwrap_or(1);
    let contents = join(parts, StoreId::new(cluster_id, loads), remote.nonce);
    let (moved, all) = (contents.store.clone(), contents.part.records.len() as u64);

    store.begin_to_fill(remote.nonce)?;
    store.load(&mut |_, _| Ok(()))?;
    write(&mut store, contents, all, tell)?;
    tell(Step::GiveUp.begins(all));
    remote.settle(&view.meta, Meta { state: ClusterState::Moved, ..view.meta.record }, holds).await?;
    tell(Step::Enable.begins(all));
    store.end_to_fill()?;
    Ok(Moved { store: moved, records: Some(all) })
}

/// Ends a move whose cluster was given up: what took its place is whole.
fn go_on(
    remote: &Remote,
    view: &View,
    store: &EmbeddedStore,
    occupant: &Occupant,
    tell: &mut Tell<'_>,
) -> Result<Moved, MoveError> {
    let newest = view.claims.values().max_by_key(|claim| claim.record.loads);
    let (loads, place) = newest.map_or((0, "?"), |claim| (claim.record.loads, claim.record.url.as_str()));
    let cluster_id = view.meta.record.cluster_id;
    match occupant {
        Occupant::Unfinished(nonce, _) if claims_of(&remote.keys, view, *nonce).is_some() => {
            tell(Step::Enable.begins(0));
            store.end_to_fill()?;
        }
        Occupant::Store(found) if *found == cluster_id => {}
        _ => return Err(MoveError::refused(format!("the store was already moved to {place}"))),
    }
    Ok(Moved { store: StoreId::new(cluster_id, loads), records: None })
}

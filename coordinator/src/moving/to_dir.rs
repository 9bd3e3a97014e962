//! From an etcd to a data directory.

use std::collections::BTreeMap;

use ratified_cluster::{
    View,
    moving::claims_of,
    records::{ClusterState, Meta},
};
use ratified_core::{Lineage, LoadHistory, StorePart};
use ratified_protocol::{LoadNonce, StoreId};
use uuid::Uuid;

use super::{MoveError, Moved, Progress, Step, Tell, remote::Remote};
use crate::{
    backup::fill,
    cluster::check_state,
    config::Config,
    store::{Contents, EmbeddedOptions, EmbeddedStore, Occupant, Store as _, StoreError, codec},
};

/// What every batch has, beside what is asked for: its number, and the clock.
const STAMPS: usize = 2;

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

/// Locks the directory that the store moves to.
pub(super) fn open_target(config: &Config, cluster_id: Uuid) -> Result<(EmbeddedStore, Occupant), StoreError> {
    let mut options = EmbeddedOptions::new(&config.data_dir);
    options.segment_bytes = config.log_segment_bytes;
    options.cluster_id = Some(cluster_id);
    EmbeddedStore::open_to_fill(options)
}

pub(super) fn check_vacant(config: &Config, occupant: &Occupant, cluster_id: Uuid) -> Result<(), MoveError> {
    match occupant {
        Occupant::Nobody => Ok(()),
        // It may be all that there is of another store.
        Occupant::Unfinished(_, of) if of.is_none_or(|of| of == cluster_id) => Ok(()),
        Occupant::Unfinished(..) | Occupant::Store(_) => {
            let dir = config.data_dir.display();
            Err(MoveError::Refused(format!("data_dir: {dir} already contains a store; choose an empty directory")))
        }
    }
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

/// What the store will hold.
pub(super) fn join(parts: Vec<Contents>, store: StoreId, nonce: LoadNonce) -> Contents {
    let histories: Vec<_> = parts.iter().map(|part| part.history.clone()).collect();
    let mut history = LoadHistory::join(&histories);
    history.push((store.newest_loads(), nonce));
    let lineage = parts.iter().map(|part| part.lineage.clone()).reduce(Lineage::join).unwrap_or_default();
    let part = StorePart::join(parts.into_iter().map(|part| part.part).collect());
    Contents { store, batch: 0, history, lineage, part }
}

/// Writes it, reads it back, and compares.
pub(super) fn write(
    store: &mut EmbeddedStore,
    contents: Contents,
    all: u64,
    tell: &mut Tell<'_>,
) -> Result<(), MoveError> {
    tell(Step::Write.begins(all));
    fill(store, contents.clone(), &mut |done| tell(Progress { step: Step::Write, done: done.min(all), all }))?;
    tell(Step::Compare.begins(all));
    let mut map = BTreeMap::new();
    store.read(&mut |key, value| {
        map.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    verify(contents, map)
}

/// Checks that a copy holds exactly these contents, and that a coordinator can load it.
pub(super) fn verify(expected: Contents, map: BTreeMap<Vec<u8>, Vec<u8>>) -> Result<(), MoveError> {
    let differs =
        |key: &[u8]| StoreError::damaged(codec::place(key), "verification failed: the copy differs from the source");
    let mut count = 0;
    for change in expected.into_changes() {
        let change = change?;
        if map.get(&change.key) != change.value.as_ref() {
            return Err(differs(&change.key).into());
        }
        count += 1;
    }
    if map.len() != count + STAMPS {
        return Err(StoreError::damaged("the new store", "it has records that were never written").into());
    }
    MoveError::if_unsound(map.into_iter())
}

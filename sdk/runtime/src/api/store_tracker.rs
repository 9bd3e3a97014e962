//! Detects that the coordinator's store has been replaced or rolled back, for example to a backup.
//!
//! The *store* is the coordinator's database. One that was replaced or rolled back may have lost commits, so acting on
//! its responses could duplicate or lose output. Each response identifies the store (see [`StoreIdentity`]) by:
//!
//! * its *cluster id*, a UUID that even a single node has. A store that is restored from a backup gets a new one.
//! * its current *load*, meaning one start of the store. Like a Raft term, the *load count* grows by one with each
//!   start. Each load also has a random *nonce*. In a cluster, each partition has its own loads.
//!
//! For example, after load 5, a response from load 4 reveals a rollback. So does load 5 with another nonce: the store
//! was rolled back and then started again. For each attempt:
//!
//! 1. `expectation_for` takes a snapshot of the known loads, and picks one for the request's `Ratified-Known` header.
//! 2. The coordinator returns `STORE_CHANGED` if its history lacks that load.
//! 3. `observe` checks the store in the response against the snapshot, and records it.
//!
//! After one mismatch, every later request fails. There is one exception, an *accepted restore*: the new store was
//! restored from a backup of the known one, and an operator has agreed to continue from it.
//!
//! A new process has seen no response yet, so it calls `expect_store` with the identities that earlier ones saved.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use ratified_protocol::{KnownStore, StoreId};
use uuid::Uuid;

use crate::{
    error::ApiError,
    store_identity::{PartitionKey, StoreIdentity},
};

/// The tracker's knowledge of the store at the time when a request was sent.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoreExpectation {
    known: Option<Arc<StoreIdentity>>,
    header: Option<Arc<KnownStoreHeader>>,
}

#[derive(Debug)]
struct KnownStoreHeader {
    /// The cluster id, and the count and nonce of one load.
    load: KnownStore,
    text: Arc<str>,
}

impl StoreExpectation {
    pub(crate) fn header(&self) -> Option<&Arc<str>> {
        self.header.as_ref().map(|header| &header.text)
    }

    fn has_header_for(&self, load: &KnownStore) -> bool {
        self.header.as_ref().is_some_and(|header| header.load == *load)
    }
}

/// Tracks the identity of one coordinator's store. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoreTracker {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The store, with the newest known load of each partition.
    known: Option<Arc<StoreIdentity>>,
    /// Saved identities from `expect_store` whose cluster id differs from that of `known`. The first response settles
    /// which one is current: its store must be each of them, or an accepted restore of it.
    other_expected: Vec<StoreIdentity>,
    has_observed_response: bool,
    /// Loads from `expect_store` that the coordinator has not yet checked against its history.
    unconfirmed_loads: Vec<KnownStore>,
    /// The last header for each partition, so that most requests need not format one.
    header_cache: BTreeMap<PartitionKey, Arc<KnownStoreHeader>>,
    /// The cluster ids of the stores that the current one was restored from, with an operator's acceptance.
    restored_from: BTreeSet<Uuid>,
    /// The first mismatch: the known store and the observed one. Once it is set, every request fails.
    mismatch: Option<Box<(StoreIdentity, StoreIdentity)>>,
}

impl State {
    /// An unconfirmed load takes precedence over the newest one, so that the coordinator checks it once.
    fn header(&mut self, partition: PartitionKey) -> Option<Arc<KnownStoreHeader>> {
        // A load applies if it is of this partition or of an unpartitioned store (`key` is `None`), or if the request's
        // partition is not known.
        let applies = |load: &&KnownStore| {
            partition.is_none() || load.store.parts().all(|(key, _)| key.is_none() || key == partition)
        };
        let load = match self.unconfirmed_loads.iter().find(applies) {
            Some(unconfirmed) => unconfirmed.clone(),
            None => self.known.as_ref()?.known_store_for(partition)?,
        };
        if let Some(cached) = self.header_cache.get(&partition)
            && cached.load == load
        {
            return Some(cached.clone());
        }
        let header = Arc::new(KnownStoreHeader { text: load.to_string().into(), load });
        self.header_cache.insert(partition, header.clone());
        Some(header)
    }

    /// Forgets the known store if `observed` is an accepted restore of it, so that `observed` can take its place.
    fn forget_if_restored(&mut self, observed: &StoreIdentity, accepted_from: &[StoreId]) {
        if let Some(source) = self.known.take_if(|known| is_restore_source(known, observed, accepted_from)) {
            self.restored_from.insert(source.cluster_id());
            self.unconfirmed_loads.clear();
        }
    }

    /// Empties `other_expected`. Each store in it must be the source of an accepted restore, or `observed` itself.
    fn check_other_expected(&mut self, observed: &StoreIdentity, accepted_from: &[StoreId]) -> Result<(), ApiError> {
        let other_expected = std::mem::take(&mut self.other_expected);
        let (sources, remaining): (Vec<_>, Vec<_>) =
            other_expected.into_iter().partition(|store| is_restore_source(store, observed, accepted_from));
        self.restored_from.extend(sources.iter().map(StoreIdentity::cluster_id));
        match remaining.into_iter().find(|expected| expected.is_invalid_successor(observed)) {
            Some(expected) => Err(self.record_mismatch(expected, observed.clone())),
            None => Ok(()),
        }
    }

    fn check_against_known(
        &mut self,
        expectation: &StoreExpectation,
        observed: &StoreIdentity,
    ) -> Result<(), ApiError> {
        // A lower load count is a rollback only if we knew the higher one when we sent the request. For example, a slow
        // response from load 5 may arrive after a response from load 6, and is still valid.
        if let Some(known_when_sent) = expectation.known.as_deref()
            && !self.restored_from.contains(&known_when_sent.cluster_id())
            && known_when_sent.is_invalid_successor(observed)
        {
            return Err(self.record_mismatch(known_when_sent.clone(), observed.clone()));
        }
        // No delay explains another cluster id, or another nonce for the same count. So these are also compared with
        // what is known by now.
        if let Some(known) = self.known.as_deref().filter(|known| known.conflicts_with(observed)).cloned() {
            return Err(self.record_mismatch(known, observed.clone()));
        }
        Ok(())
    }

    fn merge(&mut self, store: &StoreIdentity) {
        match &mut self.known {
            // The usual case. It avoids the copy that `make_mut` makes while requests in flight hold a snapshot.
            Some(known) if **known == *store => {}
            Some(known) => Arc::make_mut(known).merge(store),
            None => self.known = Some(Arc::new(store.clone())),
        }
    }

    fn record_mismatch(&mut self, known: StoreIdentity, observed: StoreIdentity) -> ApiError {
        if self.mismatch.is_none() {
            self.mismatch = Some(Box::new((known.clone(), observed.clone())));
        }
        ApiError::StoreChanged { known, met: observed }
    }
}

/// Returns whether `observed` was restored from `store`. `accepted_from` lists the sources of `observed`'s restores.
fn is_restore_source(store: &StoreIdentity, observed: &StoreIdentity, accepted_from: &[StoreId]) -> bool {
    let cluster_id = store.cluster_id();
    cluster_id != observed.cluster_id() && accepted_from.iter().any(|source| source.cluster_id() == cluster_id)
}

impl StoreTracker {
    pub(crate) fn known(&self) -> Option<StoreIdentity> {
        self.lock().known.as_deref().cloned()
    }

    /// Takes the snapshot for a request. `partition` is `None` if it is not known. Fails after any mismatch.
    pub(crate) fn expectation_for(&self, partition: PartitionKey) -> Result<StoreExpectation, ApiError> {
        let mut state = self.lock();
        if let Some(mismatch) = &state.mismatch {
            let (known, observed) = (**mismatch).clone();
            return Err(ApiError::StoreChanged { known, met: observed });
        }
        let header = state.header(partition);
        Ok(StoreExpectation { known: state.known.clone(), header })
    }

    /// Validates and records the store that has responded. `accepted_from` lists the sources of its accepted restores.
    pub(crate) fn observe(
        &self,
        expectation: &StoreExpectation,
        observed: &StoreIdentity,
        accepted_from: &[StoreId],
    ) -> Result<(), ApiError> {
        let mut state = self.lock();
        state.has_observed_response = true;
        state.forget_if_restored(observed, accepted_from);
        state.check_other_expected(observed, accepted_from)?;
        state.check_against_known(expectation, observed)?;

        // A load from `expect_store` is confirmed once a request has carried it, and the load's own partition has
        // responded without an error about it.
        let is_confirmed = |load: &KnownStore| expectation.has_header_for(load) && observed.includes_partition_of(load);
        state.unconfirmed_loads.retain(|load| !is_confirmed(load));
        state.merge(observed);
        Ok(())
    }

    /// Returns whether a response may come from a former owner of the partition that has not noticed its fencing yet.
    ///
    /// A request for a partition that is not known yet may lack the `Ratified-Known` header, so a former owner can
    /// serve it. The response then has an older load than the known one. That does not prove a rollback, so the caller
    /// retries with the header.
    pub(crate) fn may_be_from_fenced_owner(&self, expectation: &StoreExpectation, observed: &StoreIdentity) -> bool {
        let Some(known) = &expectation.known else { return false };
        expectation.header.is_none()
            && known.cluster_id() == observed.cluster_id()
            && known.is_invalid_successor(observed)
            && known.known_store_for(observed.single_partition()).is_some()
    }

    pub(crate) fn record_store_changed(&self, expectation: &StoreExpectation, observed: &StoreIdentity) -> ApiError {
        let known = match &expectation.header {
            Some(header) => StoreIdentity::from(header.load.clone()),
            None => observed.clone(),
        };
        self.lock().record_mismatch(known, observed.clone())
    }

    /// Adds a store that was observed elsewhere, for example by an earlier process that saved it in a pending file or a
    /// checkpoint. The next requests make the coordinator check that its history contains those loads.
    pub(crate) fn expect_store(&self, expected: &StoreIdentity) -> Result<(), ApiError> {
        let mut state = self.lock();
        if state.restored_from.contains(&expected.cluster_id()) {
            return Ok(());
        }
        if let Some(known) = state.known.as_deref().filter(|known| known.conflicts_with(expected)).cloned() {
            if state.has_observed_response || known.cluster_id() == expected.cluster_id() {
                return Err(state.record_mismatch(known, expected.clone()));
            }
            // Both stores may be right: a checkpoint from before a restore has the old one, and a later record has the
            // new one. The first response settles that.
            state.other_expected.push(expected.clone());
            return Ok(());
        }
        state.merge(expected);
        for load in expected.known_loads() {
            if !state.unconfirmed_loads.contains(&load) {
                state.unconfirmed_loads.push(load);
            }
        }
        Ok(())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an identity: `identity(1, "5", Some(7))` is store 1, at load count 5, with nonce 7. `loads` can also have
    /// counts by partition, such as `"0:5,3:2"`.
    fn identity(cluster: u8, loads: &str, nonce: Option<u8>) -> StoreIdentity {
        let nonce = nonce.map_or(String::new(), |n| format!(".6ba7b8109dad41d180b400c04fd430{n:02x}"));
        format!("0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e{cluster:02x}.{loads}{nonce}").parse().unwrap()
    }

    /// Simulates one request to which `store` responds.
    fn observe(tracker: &StoreTracker, store: &StoreIdentity) -> Result<(), ApiError> {
        tracker.observe(&tracker.expectation_for(None)?, store, &[])
    }

    fn header(tracker: &StoreTracker) -> Option<String> {
        tracker.expectation_for(None).unwrap().header().map(ToString::to_string)
    }

    #[test]
    fn newest_load_is_sent_with_its_nonce() {
        let tracker = StoreTracker::default();
        assert_eq!(header(&tracker), None);
        for loads in [1, 1, 2, 9] {
            observe(&tracker, &identity(1, &loads.to_string(), Some(loads))).unwrap();
        }
        assert_eq!(tracker.known(), Some(identity(1, "9", Some(9))));
        assert_eq!(header(&tracker), Some(identity(1, "9", Some(9)).to_string()));
    }

    #[test]
    fn lower_load_count_fails_all_later_requests() {
        let tracker = StoreTracker::default();
        observe(&tracker, &identity(1, "5", None)).unwrap();
        let error = observe(&tracker, &identity(1, "4", None)).unwrap_err().to_string();
        // `e01` is the end of store 1's UUID, and the load count follows it.
        assert!(error.contains("e01.5 and now is") && error.contains("e01.4: an older copy"), "{error}");
        assert!(tracker.expectation_for(None).is_err());
    }

    #[test]
    fn same_load_count_with_another_nonce_fails_all_later_requests() {
        let tracker = StoreTracker::default();
        observe(&tracker, &identity(1, "5", Some(1))).unwrap();
        assert!(observe(&tracker, &identity(1, "5", Some(2))).is_err());
        assert!(tracker.expectation_for(None).is_err());
    }

    #[test]
    fn late_response_from_before_a_restart_is_valid() {
        let tracker = StoreTracker::default();
        observe(&tracker, &identity(1, "5", None)).unwrap();
        let expectation = tracker.expectation_for(None).unwrap();
        tracker.observe(&expectation, &identity(1, "6", None), &[]).unwrap();
        assert!(tracker.observe(&expectation, &identity(1, "5", None), &[]).is_ok());
        assert_eq!(tracker.known(), Some(identity(1, "6", None)));
    }

    #[test]
    fn another_cluster_id_is_rejected_despite_a_higher_load_count() {
        let tracker = StoreTracker::default();
        observe(&tracker, &identity(1, "5", None)).unwrap();
        assert!(tracker.observe(&StoreExpectation::default(), &identity(2, "99", None), &[]).is_err());
    }

    #[test]
    fn accepted_restore_replaces_the_known_store() {
        let tracker = StoreTracker::default();
        tracker.expect_store(&identity(1, "5", Some(1))).unwrap();
        // The new store was restored from a backup of store 1, taken at load count 3.
        let accepted_from = ["0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e01.3".parse().unwrap()];
        tracker.observe(&tracker.expectation_for(None).unwrap(), &identity(2, "1", Some(7)), &accepted_from).unwrap();
        assert_eq!(tracker.known(), Some(identity(2, "1", Some(7))));
        assert_eq!(header(&tracker), Some(identity(2, "1", Some(7)).to_string()));
        tracker.expect_store(&identity(1, "5", Some(1))).unwrap();
        assert!(observe(&tracker, &identity(1, "6", None)).is_err(), "the store from before the restore is rejected");
    }

    #[test]
    fn with_two_expected_stores_the_responder_must_be_a_restore_of_the_other() {
        // The new store was restored from a backup of store 1, taken at load count 3.
        let accepted_from = ["0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e01.3".parse().unwrap()];
        let original = identity(1, "5", Some(1));
        let restored = identity(2, "4", Some(4));
        for expected in [[&original, &restored], [&restored, &original]] {
            let first_response = |responder: &StoreIdentity, accepted_from: &[StoreId]| {
                let tracker = StoreTracker::default();
                for store in expected {
                    tracker.expect_store(store).unwrap();
                }
                tracker.observe(&tracker.expectation_for(None)?, responder, accepted_from).map(|()| tracker.known())
            };
            assert_eq!(first_response(&restored, &accepted_from).unwrap(), Some(restored.clone()));
            assert!(first_response(&restored, &[]).is_err(), "the restore was not accepted");
            assert!(
                first_response(&identity(2, "3", Some(3)), &accepted_from).is_err(),
                "an older copy of the restored store"
            );
            assert!(first_response(&original, &[]).is_err(), "the store from before the restore");
        }
    }

    #[test]
    fn expected_load_is_sent_until_the_coordinator_confirms_it() {
        let tracker = StoreTracker::default();
        observe(&tracker, &identity(1, "7", Some(7))).unwrap();
        tracker.expect_store(&identity(1, "6", Some(6))).unwrap();
        assert_eq!(header(&tracker), Some(identity(1, "6", Some(6)).to_string()));
        observe(&tracker, &identity(1, "7", Some(7))).unwrap();
        assert_eq!(header(&tracker), Some(identity(1, "7", Some(7)).to_string()));
        assert!(tracker.expect_store(&identity(1, "7", Some(8))).is_err());
    }

    #[test]
    fn load_counts_are_tracked_per_partition() {
        let tracker = StoreTracker::default();
        observe(&tracker, &identity(1, "0:5", None)).unwrap();
        observe(&tracker, &identity(1, "3:2", None)).unwrap();
        assert_eq!(tracker.known(), Some(identity(1, "0:5,3:2", None)));
        observe(&tracker, &identity(1, "0:5,3:4,7:1", None)).unwrap();
        assert!(observe(&tracker, &identity(1, "3:3", None)).is_err());
    }

    /// A migration converts a single node's store (`"5"`) to a partitioned one (`"0:6"`), or the reverse.
    #[test]
    fn migrated_store_must_exceed_every_known_load_count() {
        for (before, after, is_valid) in
            [("5", "0:6", true), ("5", "0:5", false), ("0:5,1:7", "8", true), ("0:5,1:7", "7", false)]
        {
            let tracker = StoreTracker::default();
            observe(&tracker, &identity(1, before, None)).unwrap();
            assert_eq!(observe(&tracker, &identity(1, after, None)).is_ok(), is_valid, "{before} {after}");
        }
    }
}

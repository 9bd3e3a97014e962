//! Which store has answered so far: a restored backup must be noticed.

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

/// What was known of the store when a request was sent.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoreExpectation {
    known: Option<Arc<StoreIdentity>>,
    header: Option<Arc<KnownStoreHeader>>,
}

/// What requests say of a store.
#[derive(Debug)]
struct KnownStoreHeader {
    known: KnownStore,
    text: Arc<str>,
}

impl StoreExpectation {
    /// What the request must say the caller knows.
    pub(crate) fn header(&self) -> Option<&Arc<str>> {
        self.header.as_ref().map(|said| &said.text)
    }

    fn asks_about(&self, known: &KnownStore) -> bool {
        self.header.as_ref().is_some_and(|said| said.known == *known)
    }
}

/// What is known of the store behind a coordinator. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoreTracker {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The greatest loads met, of each partition alone.
    greatest: Option<Arc<StoreIdentity>>,
    /// Other stores that somebody else has met, before any has answered: the one that answers must be restored from them.
    others: Vec<StoreIdentity>,
    has_answered: bool,
    /// Loads that somebody else has met, of which the coordinator was not asked yet whether it had them.
    unconfirmed: Vec<KnownStore>,
    /// What was said last about each partition: most requests say it again.
    said: BTreeMap<PartitionKey, Arc<KnownStoreHeader>>,
    /// Stores that this one was restored from, and an operator accepts that.
    accepted: BTreeSet<Uuid>,
    stopped: Option<Box<(StoreIdentity, StoreIdentity)>>,
}

impl State {
    /// What a request about this partition says; about any, if it is not known which.
    fn header(&mut self, partition: PartitionKey) -> Option<Arc<KnownStoreHeader>> {
        let is_about = |known: &&KnownStore| {
            partition.is_none() || known.store.parts().all(|(part, _)| part.is_none() || part == partition)
        };
        let greatest = || self.greatest.as_ref().and_then(|met| met.known_store_for(partition));
        let known = self.unconfirmed.iter().find(is_about).cloned().or_else(greatest)?;
        if let Some(said) = self.said.get(&partition).filter(|said| said.known == known) {
            return Some(said.clone());
        }
        let said = Arc::new(KnownStoreHeader { text: known.to_string().into(), known });
        self.said.insert(partition, said.clone());
        Some(said)
    }

    fn merge(&mut self, met: &StoreIdentity) {
        match &mut self.greatest {
            Some(greatest) if **greatest == *met => {}
            Some(greatest) => Arc::make_mut(greatest).merge(met),
            None => self.greatest = Some(Arc::new(met.clone())),
        }
    }

    fn stop(&mut self, known: StoreIdentity, met: StoreIdentity) -> ApiError {
        self.stopped.get_or_insert_with(|| Box::new((known.clone(), met.clone())));
        ApiError::StoreChanged { known, met }
    }
}

impl StoreTracker {
    /// The greatest loads met.
    pub(crate) fn known(&self) -> Option<StoreIdentity> {
        self.lock().greatest.as_deref().cloned()
    }

    /// What is known now; taken when a request is sent that is about this partition, if that is known.
    ///
    /// # Errors
    /// Once a changed store was met: nothing such a store says may be acted on.
    pub(crate) fn expectation_for(&self, partition: PartitionKey) -> Result<StoreExpectation, ApiError> {
        let mut state = self.lock();
        if let Some(stopped) = &state.stopped {
            let (known, met) = (**stopped).clone();
            return Err(ApiError::StoreChanged { known, met });
        }
        let header = state.header(partition);
        Ok(StoreExpectation { known: state.greatest.clone(), header })
    }

    /// Takes note of the store that answered a request. A restart between request and answer makes an older number than
    /// the one known *now* legitimate. `accepted`: the stores that an operator accepts this one to be restored from.
    pub(crate) fn observe(
        &self,
        sent: &StoreExpectation,
        met: &StoreIdentity,
        accepted: &[StoreId],
    ) -> Result<(), ApiError> {
        let mut state = self.lock();
        let is_before = |known: &StoreIdentity| {
            let before = known.cluster_id();
            before != met.cluster_id() && accepted.iter().any(|from| from.cluster_id() == before)
        };
        if let Some(before) = state.greatest.take_if(|known| is_before(known)) {
            state.accepted.insert(before.cluster_id());
            state.unconfirmed.clear();
        }
        state.has_answered = true;
        let (before, same): (Vec<_>, Vec<_>) = std::mem::take(&mut state.others).into_iter().partition(is_before);
        state.accepted.extend(before.iter().map(StoreIdentity::cluster_id));
        if let Some(known) = same.into_iter().find(|known| known.is_invalid_successor(met)) {
            return Err(state.stop(known, met.clone()));
        }
        let went_back = sent.known.as_ref().filter(|known| !state.accepted.contains(&known.cluster_id()));
        let went_back = went_back.filter(|known| known.is_invalid_successor(met));
        let other = state.greatest.as_ref().filter(|known| known.conflicts_with(met));
        if let Some(known) = went_back.or(other).map(|known| StoreIdentity::clone(known)) {
            return Err(state.stop(known, met.clone()));
        }
        state.unconfirmed.retain(|known| !sent.asks_about(known) || !met.includes_partition_of(known));
        state.merge(met);
        Ok(())
    }

    /// Whether an answer about a client may be that of an owner which was overtaken and does not know it yet: it names an older
    /// load of its partition than is known, and was not asked whether it had that one. The caller must ask again, and say it.
    pub(crate) fn may_be_from_fenced_owner(&self, sent: &StoreExpectation, met: &StoreIdentity) -> bool {
        let known = sent.known.as_ref().filter(|known| sent.header.is_none() && known.cluster_id() == met.cluster_id());
        known.is_some_and(|known| {
            known.is_invalid_successor(met) && known.known_store_for(met.single_partition()).is_some()
        })
    }

    /// The coordinator says that its store is not the one the request knew.
    pub(crate) fn record_store_changed(&self, sent: &StoreExpectation, met: &StoreIdentity) -> ApiError {
        let known = sent.header.as_ref().map_or_else(|| met.clone(), |said| said.known.clone().into());
        self.lock().stop(known, met.clone())
    }

    /// Makes known what somebody else has met: the next request asks the coordinator whether it had that load.
    pub(crate) fn expect_store(&self, met: &StoreIdentity) -> Result<(), ApiError> {
        let mut state = self.lock();
        if state.accepted.contains(&met.cluster_id()) {
            return Ok(());
        }
        if let Some(known) = state.greatest.as_deref().filter(|known| known.conflicts_with(met)).cloned() {
            if state.has_answered || known.cluster_id() == met.cluster_id() {
                return Err(state.stop(known, met.clone()));
            }
            // A checkpoint from before a restore names the one store, and what was noted since the other one.
            state.others.push(met.clone());
            return Ok(());
        }
        state.merge(met);
        for known in met.known_loads() {
            if !state.unconfirmed.contains(&known) {
                state.unconfirmed.push(known);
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

    fn met(cluster: u8, loads: &str, nonce: Option<u8>) -> StoreIdentity {
        let nonce = nonce.map_or(String::new(), |n| format!(".6ba7b8109dad41d180b400c04fd430{n:02x}"));
        format!("0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e{cluster:02x}.{loads}{nonce}").parse().unwrap()
    }

    fn observe(tracker: &StoreTracker, met: &StoreIdentity) -> Result<(), ApiError> {
        tracker.observe(&tracker.expectation_for(None)?, met, &[])
    }

    fn header(tracker: &StoreTracker) -> Option<String> {
        tracker.expectation_for(None).unwrap().header().map(ToString::to_string)
    }

    #[test]
    fn loads_may_grow_and_stay_and_are_told_with_their_nonce() {
        let tracker = StoreTracker::default();
        assert_eq!(header(&tracker), None);
        for loads in [1, 1, 2, 9] {
            observe(&tracker, &met(1, &loads.to_string(), Some(loads))).unwrap();
        }
        assert_eq!(tracker.known(), Some(met(1, "9", Some(9))));
        assert_eq!(header(&tracker), Some(met(1, "9", Some(9)).to_string()));
    }

    #[test]
    fn fewer_loads_than_known_when_sent_stop_for_good() {
        let tracker = StoreTracker::default();
        observe(&tracker, &met(1, "5", None)).unwrap();
        let stopped = observe(&tracker, &met(1, "4", None)).unwrap_err().to_string();
        assert!(stopped.contains("e01.5 and now is") && stopped.contains("e01.4: an older copy"), "{stopped}");
        assert!(tracker.expectation_for(None).is_err());
    }

    #[test]
    fn the_same_load_with_another_nonce_stops_for_good() {
        let tracker = StoreTracker::default();
        observe(&tracker, &met(1, "5", Some(1))).unwrap();
        assert!(observe(&tracker, &met(1, "5", Some(2))).is_err());
        assert!(tracker.expectation_for(None).is_err());
    }

    #[test]
    fn an_answer_from_before_a_restart_may_come_late() {
        let tracker = StoreTracker::default();
        observe(&tracker, &met(1, "5", None)).unwrap();
        let sent = tracker.expectation_for(None).unwrap();
        tracker.observe(&sent, &met(1, "6", None), &[]).unwrap();
        assert!(tracker.observe(&sent, &met(1, "5", None), &[]).is_ok());
        assert_eq!(tracker.known(), Some(met(1, "6", None)));
    }

    #[test]
    fn another_cluster_stops_whatever_its_loads() {
        let tracker = StoreTracker::default();
        observe(&tracker, &met(1, "5", None)).unwrap();
        assert!(tracker.observe(&StoreExpectation::default(), &met(2, "99", None), &[]).is_err());
    }

    #[test]
    fn a_restored_store_is_taken_for_the_one_it_was_restored_from_once_that_is_accepted() {
        let tracker = StoreTracker::default();
        tracker.expect_store(&met(1, "5", Some(1))).unwrap();
        let from = ["0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e01.3".parse().unwrap()];
        tracker.observe(&tracker.expectation_for(None).unwrap(), &met(2, "1", Some(7)), &from).unwrap();
        assert_eq!(tracker.known(), Some(met(2, "1", Some(7))));
        assert_eq!(header(&tracker), Some(met(2, "1", Some(7)).to_string()));
        tracker.expect_store(&met(1, "5", Some(1))).unwrap();
        assert!(observe(&tracker, &met(1, "6", None)).is_err(), "the one before is a stranger now");
    }

    #[test]
    fn of_two_stores_that_others_have_met_one_answers_and_must_be_restored_from_the_other() {
        let from = ["0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e01.3".parse().unwrap()];
        let (before, now) = (met(1, "5", Some(1)), met(2, "4", Some(4)));
        for expected in [[&before, &now], [&now, &before]] {
            let expecting = || {
                let tracker = StoreTracker::default();
                expected.iter().for_each(|store| tracker.expect_store(store).unwrap());
                tracker
            };
            let answered = |met: &StoreIdentity, accepted: &[StoreId]| {
                let tracker = expecting();
                tracker.observe(&tracker.expectation_for(None)?, met, accepted).map(|()| tracker.known())
            };
            assert_eq!(answered(&now, &from).unwrap(), Some(now.clone()));
            assert!(answered(&now, &[]).is_err(), "nobody accepts it");
            assert!(answered(&met(2, "3", Some(3)), &from).is_err(), "an older copy");
            assert!(answered(&before, &[]).is_err(), "the one before");
        }
    }

    #[test]
    fn what_somebody_else_has_met_is_asked_about_once() {
        let tracker = StoreTracker::default();
        observe(&tracker, &met(1, "7", Some(7))).unwrap();
        tracker.expect_store(&met(1, "6", Some(6))).unwrap();
        assert_eq!(header(&tracker), Some(met(1, "6", Some(6)).to_string()));
        observe(&tracker, &met(1, "7", Some(7))).unwrap();
        assert_eq!(header(&tracker), Some(met(1, "7", Some(7)).to_string()));
        assert!(tracker.expect_store(&met(1, "7", Some(8))).is_err());
    }

    #[test]
    fn each_partition_of_a_store_counts_alone() {
        let tracker = StoreTracker::default();
        observe(&tracker, &met(1, "0:5", None)).unwrap();
        observe(&tracker, &met(1, "3:2", None)).unwrap();
        assert_eq!(tracker.known(), Some(met(1, "0:5,3:2", None)));
        observe(&tracker, &met(1, "0:5,3:4,7:1", None)).unwrap();
        assert!(observe(&tracker, &met(1, "3:3", None)).is_err());
    }

    #[test]
    fn a_store_that_is_moved_goes_on_above_all_that_was_known() {
        for (before, after, is_taken) in
            [("5", "0:6", true), ("5", "0:5", false), ("0:5,1:7", "8", true), ("0:5,1:7", "7", false)]
        {
            let tracker = StoreTracker::default();
            observe(&tracker, &met(1, before, None)).unwrap();
            assert_eq!(observe(&tracker, &met(1, after, None)).is_ok(), is_taken, "{before} {after}");
        }
    }
}

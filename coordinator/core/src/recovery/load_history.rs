//! Which loads a store has had: what a caller knows is checked against it before anything is done for it.

use std::collections::{BTreeMap, BTreeSet};

use ratified_protocol::{Code, KnownStore, LoadNonce, Problem, StoreId};
use uuid::Uuid;

use super::load::RecoveryError;
use crate::types::{Lineage, Request};

/// The loads of a store, each with the nonce that was drawn for it; the newest [`LoadHistory::MAX_LOADS`] of them.
///
/// A copy of a store that is put back and loaded counts on from where it was copied, so that its store id alone may
/// equal one that was given out before. Its nonce does not. A store that was made of several partitions has loads of each of them, and
/// may have two of one number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadHistory {
    cluster_id: Uuid,
    loads: u64,
    nonce: LoadNonce,
    remembered: BTreeSet<(u64, LoadNonce)>,
    lineage: Lineage,
    /// Of a store that has several, each with loads of its own.
    partition: Option<u16>,
}

impl LoadHistory {
    /// How many loads are remembered. A caller that has not been answered for more is refused: whether its store was
    /// put back meanwhile cannot be told.
    pub const MAX_LOADS: usize = 1024;

    /// The history of a store that is new, at its first load.
    pub fn new(cluster_id: Uuid, loads: u64, nonce: LoadNonce) -> Self {
        let (remembered, lineage) = (BTreeSet::from([(loads, nonce)]), Lineage::default());
        Self { cluster_id, loads, nonce, remembered, lineage, partition: None }
    }

    /// The history after one more load: `remembered` is what was read back, `loads` the number of the new load.
    ///
    /// # Errors
    /// What was read back cannot have been written: its newest load is not the one before, it is unordered or too
    /// long. The caller must refuse to start.
    pub fn resume(
        cluster_id: Uuid,
        remembered: Vec<(u64, LoadNonce)>,
        loads: u64,
        nonce: LoadNonce,
    ) -> Result<Self, RecoveryError> {
        let damaged = |problem: &str| RecoveryError { place: "meta history".to_owned(), problem: problem.to_owned() };
        if remembered.len() > Self::MAX_LOADS {
            return Err(damaged("the load history has too many entries"));
        }
        if !remembered.is_sorted_by(|before, after| before < after) {
            return Err(damaged("the load history is out of order"));
        }
        if remembered.last().is_none_or(|(newest, _)| *newest >= loads) {
            return Err(damaged("the newest recorded load is not older than the current load"));
        }
        let mut remembered: BTreeSet<_> = remembered.into_iter().collect();
        if remembered.len() == Self::MAX_LOADS {
            remembered.pop_first();
        }
        remembered.insert((loads, nonce));
        Ok(Self { cluster_id, loads, nonce, remembered, lineage: Lineage::default(), partition: None })
    }

    /// What a store remembers that is made of several parts, each with these loads, oldest first: the newest of each, and so many
    /// that there is room for one more load.
    pub fn join(parts: &[Vec<(u64, LoadNonce)>]) -> Vec<(u64, LoadNonce)> {
        let most = parts.iter().map(Vec::len).max().unwrap_or_default();
        let newest_first = (0..most).flat_map(|age| parts.iter().filter_map(move |part| part.iter().nth_back(age)));
        let mut joined = BTreeSet::new();
        for load in newest_first {
            if joined.len() + 1 == Self::MAX_LOADS {
                break;
            }
            joined.insert(*load);
        }
        joined.into_iter().collect()
    }

    /// The same of a store that was restored from backups of these.
    #[must_use]
    pub fn restored_from(self, lineage: Lineage) -> Self {
        Self { lineage, ..self }
    }

    /// The same of one partition of a store; `None`: it has none.
    #[must_use]
    pub fn of_partition(self, partition: Option<u16>) -> Self {
        Self { partition, ..self }
    }

    /// Which store this is, or which partition of it, and which load.
    pub fn store_id(&self) -> StoreId {
        let of = |partition| StoreId::partitioned(self.cluster_id, BTreeMap::from([(partition, self.loads)])).ok();
        self.partition.and_then(of).unwrap_or_else(|| StoreId::new(self.cluster_id, self.loads))
    }

    /// The nonce of this load.
    pub fn nonce(&self) -> LoadNonce {
        self.nonce
    }

    /// What is remembered, oldest first.
    pub fn loads(&self) -> impl Iterator<Item = (u64, LoadNonce)> {
        self.remembered.iter().copied()
    }

    /// What becomes of a request by a caller that knows this store. One that knows a store which this one was restored from
    /// may open its client, and nothing else: whether it may go on here is up to an operator.
    ///
    /// # Errors
    /// See [`Self::check`].
    pub fn admit(&self, known: &KnownStore, request: Request) -> Result<Request, Problem> {
        match request {
            Request::Open { client, body, by } if self.lineage.has(&known.store) => {
                Ok(Request::OpenRestored { client, body, by })
            }
            request => self.check(known).map(|()| request),
        }
    }

    /// Whether the store that a caller knows is this one, as it is now or as it was.
    ///
    /// # Errors
    /// `STORE_CHANGED`: another store, a load that is still to come, or one that was another. Nothing may be done for
    /// the caller.
    pub fn check(&self, known: &KnownStore) -> Result<(), Problem> {
        let changed = |what: &str| {
            let detail = format!(
                "{what}: expected {}, found {}; nothing was changed. Check the coordinator URL and whether its \
                 store was restored from an older copy, then point the job at the expected store",
                known.store,
                self.store_id()
            );
            Err(Problem::new(Code::StoreChanged, detail))
        };
        if self.lineage.has(&known.store) {
            return changed("the expected store was replaced by a restored backup");
        }
        if known.store.cluster_id() != self.cluster_id {
            return changed("another store");
        }
        // What is known of another partition says nothing about this one.
        let is_of_another = |part: Option<u16>| part.zip(self.partition).is_some_and(|(known, ours)| known != ours);
        if known.store.parts().all(|(part, _)| is_of_another(part)) {
            return Ok(());
        }
        let loads = known.store.max_load_count();
        if self.remembered.contains(&(loads, known.nonce)) {
            return Ok(());
        }
        let mut of_this_number = self.remembered.range((loads, LoadNonce::new(Uuid::nil()))..);
        if of_this_number.next().is_some_and(|(found, _)| *found == loads) {
            changed("a diverged copy of the store")
        } else if loads > self.loads {
            changed("an older copy of the store")
        } else {
            changed("the expected load is not in this store's history")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: Uuid = Uuid::from_u128(7);

    fn nonce(n: u128) -> LoadNonce {
        LoadNonce::new(Uuid::from_u128(n))
    }

    fn known(cluster_id: Uuid, loads: u64, n: u128) -> KnownStore {
        KnownStore { store: StoreId::new(cluster_id, loads), nonce: nonce(n) }
    }

    fn refused(history: &LoadHistory, known: KnownStore) -> String {
        let problem = history.check(&known).unwrap_err();
        assert_eq!(problem.code, Code::StoreChanged);
        problem.detail.split(':').next().unwrap_or_default().to_owned()
    }

    /// A history with loads 1..=count, the nonce of each its number.
    fn loaded(count: u64) -> LoadHistory {
        let first = LoadHistory::new(CLUSTER, 1, nonce(1));
        (2..=count).fold(first, |history, loads| {
            LoadHistory::resume(CLUSTER, history.loads().collect(), loads, nonce(loads.into())).unwrap()
        })
    }

    #[test]
    fn a_load_of_this_store_is_known_again_and_nothing_else_is() {
        let history = loaded(3);
        assert_eq!((history.store_id().max_load_count(), history.nonce()), (3, nonce(3)));
        for n in 1..=3 {
            assert_eq!(history.check(&known(CLUSTER, n, n.into())), Ok(()));
        }
        assert_eq!(refused(&history, known(Uuid::from_u128(8), 3, 3)), "another store");
        assert_eq!(refused(&history, known(CLUSTER, 3, 4)), "a diverged copy of the store");
        assert_eq!(refused(&history, known(CLUSTER, 1, 3)), "a diverged copy of the store");
        assert_eq!(refused(&history, known(CLUSTER, 4, 4)), "an older copy of the store");
    }

    #[test]
    fn a_partition_judges_what_is_known_of_itself_or_of_the_whole() {
        let history = loaded(3).of_partition(Some(5));
        assert_eq!(history.store_id().to_string(), format!("{CLUSTER}.5:3"));
        let of = |partition, loads, n: u128| {
            let store = StoreId::partitioned(CLUSTER, BTreeMap::from([(partition, loads)])).unwrap();
            KnownStore { store, nonce: nonce(n) }
        };
        assert_eq!(history.check(&of(5, 2, 2)), Ok(()));
        assert_eq!(refused(&history, of(5, 2, 3)), "a diverged copy of the store");
        assert_eq!(refused(&history, of(5, 4, 4)), "an older copy of the store");
        assert_eq!(history.check(&of(4, 9, 9)), Ok(()), "another partition's");
        assert_eq!(refused(&history, known(CLUSTER, 3, 4)), "a diverged copy of the store", "before it was moved");
    }

    #[test]
    fn the_newest_1024_loads_are_remembered() {
        let history = loaded(1024);
        assert_eq!(history.loads().next(), Some((1, nonce(1))));
        assert_eq!(history.check(&known(CLUSTER, 1, 1)), Ok(()));
        let history = loaded(1025);
        assert_eq!(history.loads().count(), 1024);
        assert_eq!(history.check(&known(CLUSTER, 2, 2)), Ok(()));
        assert_eq!(refused(&history, known(CLUSTER, 1, 1)), "the expected load is not in this store's history");
    }

    #[test]
    fn loads_may_be_skipped_and_a_skipped_one_never_was() {
        let history = LoadHistory::resume(CLUSTER, vec![(1, nonce(1))], 900, nonce(900)).unwrap();
        assert_eq!(history.check(&known(CLUSTER, 900, 900)), Ok(()));
        assert_eq!(refused(&history, known(CLUSTER, 2, 2)), "the expected load is not in this store's history");
    }

    #[test]
    fn a_store_made_of_several_knows_the_newest_loads_of_each() {
        let joined = LoadHistory::join(&[vec![(1, nonce(1)), (7, nonce(7))], vec![(1, nonce(1)), (7, nonce(8))]]);
        assert_eq!(joined, [(1, nonce(1)), (7, nonce(7)), (7, nonce(8))]);
        let history = LoadHistory::resume(CLUSTER, joined, 8, nonce(9)).unwrap();
        assert_eq!((history.check(&known(CLUSTER, 7, 7)), history.check(&known(CLUSTER, 7, 8))), (Ok(()), Ok(())));
        assert_eq!(refused(&history, known(CLUSTER, 7, 9)), "a diverged copy of the store");

        let many: Vec<_> = (1..=1024).map(|n| (n, nonce(n.into()))).collect();
        let few = vec![(1, nonce(3000)), (2, nonce(3001))];
        let joined = LoadHistory::join(&[many, few.clone()]);
        assert_eq!(joined.len(), 1023);
        assert!(few.iter().all(|load| joined.contains(load)) && joined.contains(&(1024, nonce(1024))));
    }

    #[test]
    fn what_cannot_have_been_written_is_refused() {
        let resume = |remembered: &[u64], loads| {
            let remembered = remembered.iter().map(|n| (*n, nonce(1))).collect();
            LoadHistory::resume(CLUSTER, remembered, loads, nonce(1)).unwrap_err().to_string()
        };
        let too_many: Vec<u64> = (1..=1025).collect();
        assert_eq!(resume(&[], 1), "meta history: the newest recorded load is not older than the current load");
        assert_eq!(resume(&[1, 2], 2), "meta history: the newest recorded load is not older than the current load");
        assert_eq!(resume(&[2, 1], 3), "meta history: the load history is out of order");
        assert_eq!(resume(&[1, 1], 3), "meta history: the load history is out of order");
        assert_eq!(resume(&too_many, 1026), "meta history: the load history has too many entries");
    }
}

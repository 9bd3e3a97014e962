//! Detects a store (the coordinator's database) that was replaced, or rolled back to an older copy, since a caller last
//! used it.
//!
//! Each time a coordinator starts on a store is a *load*. A load gets the next *load number* and a random *nonce*, and
//! the store remembers both. A *store id* combines the *cluster id*, a UUID that identifies the store even on a single
//! node, with the current load number.
//!
//! A caller sends the store id and nonce that it last saw (`KnownStore`) with its requests. If that load is not in the
//! store's history, the store may have lost the caller's transactions, so the coordinator rejects the request before it
//! reaches the state machine.
//!
//! For example, a caller saw load 5, and the store is then replaced with a copy from load 4. The next start is load 5
//! again, but it has another nonce, which reveals the rollback.
//!
//! A store that an operator restores from a backup gets a new cluster id instead. Its *lineage* lists the stores that
//! it replaces.

use std::collections::{BTreeMap, BTreeSet};

use ratified_protocol::{Code, KnownStore, LoadNonce, Problem, StoreId};
use uuid::Uuid;

use super::load::RecoveryError;
use crate::types::{Lineage, Request};

/// The newest `LoadHistory::MAX_LOADS` loads (starts) of a store, each as its number and its random nonce.
///
/// A store that is rolled back to an older copy reuses load numbers, so its store id can equal one that callers have
/// already seen. The nonce distinguishes the two. A store that was joined from several partitions has the loads of all
/// of them, so a number can occur more than once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadHistory {
    cluster_id: Uuid,
    /// The number of the current load.
    load_count: u64,
    nonce: LoadNonce,
    remembered: BTreeSet<(u64, LoadNonce)>,
    /// The earlier stores from whose backups this store was restored.
    lineage: Lineage,
    /// The partition that this history belongs to, or `None` in an unpartitioned store. Each partition counts its own
    /// loads.
    partition: Option<u16>,
}

impl LoadHistory {
    /// The number of loads that the history keeps. A caller whose last response is from an even older load is rejected,
    /// because the store cannot prove that it has not been rolled back since.
    pub(crate) const MAX_LOADS: usize = 1024;

    /// Creates the history of a new store, whose first load has the number `load_count`.
    pub fn new(cluster_id: Uuid, load_count: u64, nonce: LoadNonce) -> Self {
        let remembered = BTreeSet::from([(load_count, nonce)]);
        Self { cluster_id, load_count, nonce, remembered, lineage: Lineage::default(), partition: None }
    }

    /// Adds a load with the number `load_count` to the stored history `remembered`.
    ///
    /// # Errors
    /// Fails if the stored history is too long, unsorted or empty, or if its newest load is not older than the new one.
    /// The coordinator must not start.
    pub fn resume(
        cluster_id: Uuid,
        remembered: Vec<(u64, LoadNonce)>,
        load_count: u64,
        nonce: LoadNonce,
    ) -> Result<Self, RecoveryError> {
        let invalid = |problem: &str| RecoveryError { place: "meta history".to_owned(), problem: problem.to_owned() };
        if remembered.len() > Self::MAX_LOADS {
            return Err(invalid("the load history has too many entries"));
        }
        if !remembered.is_sorted_by(|before, after| before < after) {
            return Err(invalid("the load history is out of order"));
        }
        if remembered.last().is_none_or(|(newest, _)| *newest >= load_count) {
            return Err(invalid("the newest recorded load is not older than the current load"));
        }
        let mut remembered: BTreeSet<_> = remembered.into_iter().collect();
        if remembered.len() == Self::MAX_LOADS {
            remembered.pop_first();
        }
        remembered.insert((load_count, nonce));
        Ok(Self { cluster_id, load_count, nonce, remembered, lineage: Lineage::default(), partition: None })
    }

    /// Merges the histories of several partitions that become one store. The inputs and the result are oldest first.
    ///
    /// If not all loads fit, each partition keeps its newest: this takes the newest load of every partition, then the
    /// second newest, and so on. It leaves space for one more load.
    pub fn join(parts: &[Vec<(u64, LoadNonce)>]) -> Vec<(u64, LoadNonce)> {
        let longest = parts.iter().map(Vec::len).max().unwrap_or_default();
        let newest_first = (0..longest).flat_map(|age| parts.iter().filter_map(move |part| part.iter().nth_back(age)));
        let mut joined = BTreeSet::new();
        for load in newest_first {
            if joined.len() + 1 == Self::MAX_LOADS {
                break;
            }
            joined.insert(*load);
        }
        joined.into_iter().collect()
    }

    /// Sets the earlier stores from whose backups this store was restored.
    #[must_use]
    pub fn restored_from(self, lineage: Lineage) -> Self {
        Self { lineage, ..self }
    }

    /// Sets the partition that this history belongs to. `None` means that the store is not partitioned.
    #[must_use]
    pub fn of_partition(self, partition: Option<u16>) -> Self {
        Self { partition, ..self }
    }

    /// Returns the id that identifies the store, its partition if any, and the current load.
    pub fn store_id(&self) -> StoreId {
        if let Some(partition) = self.partition
            && let Ok(id) = StoreId::partitioned(self.cluster_id, BTreeMap::from([(partition, self.load_count)]))
        {
            return id;
        }
        StoreId::new(self.cluster_id, self.load_count)
    }

    /// Returns the nonce of the current load.
    pub fn nonce(&self) -> LoadNonce {
        self.nonce
    }

    /// Returns the number and nonce of each remembered load, oldest first.
    pub fn loads(&self) -> impl Iterator<Item = (u64, LoadNonce)> {
        self.remembered.iter().copied()
    }

    /// Checks the load that a caller last saw, and returns the request for the state machine to run.
    ///
    /// A caller that last used a store which this one was restored from may send only `open`. That request becomes
    /// [`Request::OpenRestored`], which succeeds once an operator has accepted that the backup may lack some of the
    /// client's commits.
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

    /// Checks that `known`, the load that a caller last saw, is the current load of this store or an earlier one.
    ///
    /// # Errors
    /// Returns `STORE_CHANGED` if the load belongs to another store, is newer than the current load, or is not in the
    /// history with that nonce. The coordinator must not run the caller's request.
    pub fn check(&self, known: &KnownStore) -> Result<(), Problem> {
        let store_changed = |reason: &str| {
            let detail = format!(
                "{reason}: expected {}, found {}; nothing was changed. Check the coordinator URL and whether its \
                 store was restored from an older copy, then point the job at the expected store",
                known.store,
                self.store_id()
            );
            Err(Problem::new(Code::StoreChanged, detail))
        };
        if self.lineage.has(&known.store) {
            return store_changed("the expected store was replaced by a restored backup");
        }
        if known.store.cluster_id() != self.cluster_id {
            return store_changed("another store");
        }
        // A load of another partition proves nothing about this one, so such a request passes.
        let is_other_partition = |partition: Option<u16>| match (partition, self.partition) {
            (Some(theirs), Some(ours)) => theirs != ours,
            _ => false,
        };
        // `parts` yields each partition that the id names, with its load number. An unpartitioned id yields `None`.
        if known.store.parts().all(|(partition, _)| is_other_partition(partition)) {
            return Ok(());
        }
        let known_number = known.store.max_load_count();
        if self.remembered.contains(&(known_number, known.nonce)) {
            return Ok(());
        }

        // The request is rejected. The rest only chooses the message.
        let has_other_nonce = self.remembered.iter().any(|(number, _)| *number == known_number);
        if has_other_nonce {
            store_changed("a diverged copy of the store")
        } else if known_number > self.load_count {
            store_changed("an older copy of the store")
        } else {
            store_changed("the expected load is not in this store's history")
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

    /// Returns what a caller sends if it last saw load number `load_count` with the nonce `n`.
    fn known(cluster_id: Uuid, load_count: u64, n: u128) -> KnownStore {
        KnownStore { store: StoreId::new(cluster_id, load_count), nonce: nonce(n) }
    }

    /// Asserts that the history rejects `known`, and returns the reason that starts the error message.
    fn rejection_reason(history: &LoadHistory, known: KnownStore) -> String {
        let problem = history.check(&known).unwrap_err();
        assert_eq!(problem.code, Code::StoreChanged);
        problem.detail.split(':').next().unwrap_or_default().to_owned()
    }

    /// Builds a history with the loads `1..=count`. Each load's nonce equals its number.
    fn history_with_loads(count: u64) -> LoadHistory {
        let mut history = LoadHistory::new(CLUSTER, 1, nonce(1));
        for load_count in 2..=count {
            history =
                LoadHistory::resume(CLUSTER, history.loads().collect(), load_count, nonce(load_count.into())).unwrap();
        }
        history
    }

    #[test]
    fn only_loads_of_this_store_are_accepted() {
        let history = history_with_loads(3);
        assert_eq!((history.store_id().max_load_count(), history.nonce()), (3, nonce(3)));
        for n in 1..=3 {
            assert_eq!(history.check(&known(CLUSTER, n, n.into())), Ok(()));
        }
        assert_eq!(rejection_reason(&history, known(Uuid::from_u128(8), 3, 3)), "another store");
        assert_eq!(rejection_reason(&history, known(CLUSTER, 3, 4)), "a diverged copy of the store");
        assert_eq!(rejection_reason(&history, known(CLUSTER, 1, 3)), "a diverged copy of the store");
        assert_eq!(rejection_reason(&history, known(CLUSTER, 4, 4)), "an older copy of the store");
    }

    #[test]
    fn partition_checks_its_own_loads_and_those_of_the_unpartitioned_store() {
        let history = history_with_loads(3).of_partition(Some(5));
        assert_eq!(history.store_id().to_string(), format!("{CLUSTER}.5:3"));
        let known_partition = |partition, load_count, n: u128| {
            let store = StoreId::partitioned(CLUSTER, BTreeMap::from([(partition, load_count)])).unwrap();
            KnownStore { store, nonce: nonce(n) }
        };
        assert_eq!(history.check(&known_partition(5, 2, 2)), Ok(()));
        assert_eq!(rejection_reason(&history, known_partition(5, 2, 3)), "a diverged copy of the store");
        assert_eq!(rejection_reason(&history, known_partition(5, 4, 4)), "an older copy of the store");
        assert_eq!(history.check(&known_partition(4, 9, 9)), Ok(()), "a load of another partition passes");
        assert_eq!(
            rejection_reason(&history, known(CLUSTER, 3, 4)),
            "a diverged copy of the store",
            "a load from before the migration to partitions is checked too"
        );
    }

    #[test]
    fn the_newest_1024_loads_are_remembered() {
        let history = history_with_loads(1024);
        assert_eq!(history.loads().next(), Some((1, nonce(1))));
        assert_eq!(history.check(&known(CLUSTER, 1, 1)), Ok(()));
        let history = history_with_loads(1025);
        assert_eq!(history.loads().count(), 1024);
        assert_eq!(history.check(&known(CLUSTER, 2, 2)), Ok(()));
        assert_eq!(
            rejection_reason(&history, known(CLUSTER, 1, 1)),
            "the expected load is not in this store's history"
        );
    }

    #[test]
    fn load_numbers_may_skip_and_a_skipped_number_is_rejected() {
        let history = LoadHistory::resume(CLUSTER, vec![(1, nonce(1))], 900, nonce(900)).unwrap();
        assert_eq!(history.check(&known(CLUSTER, 900, 900)), Ok(()));
        assert_eq!(
            rejection_reason(&history, known(CLUSTER, 2, 2)),
            "the expected load is not in this store's history"
        );
    }

    #[test]
    fn joined_history_keeps_the_newest_loads_of_each_partition() {
        // Both partitions inherited load 1. Each then had its own load 7, with a different nonce.
        let joined = LoadHistory::join(&[vec![(1, nonce(1)), (7, nonce(7))], vec![(1, nonce(1)), (7, nonce(8))]]);
        assert_eq!(joined, [(1, nonce(1)), (7, nonce(7)), (7, nonce(8))]);
        let history = LoadHistory::resume(CLUSTER, joined, 8, nonce(9)).unwrap();
        assert_eq!((history.check(&known(CLUSTER, 7, 7)), history.check(&known(CLUSTER, 7, 8))), (Ok(()), Ok(())));
        assert_eq!(rejection_reason(&history, known(CLUSTER, 7, 9)), "a diverged copy of the store");

        // A partition with many loads does not crowd out one with few.
        let many: Vec<_> = (1..=1024).map(|n| (n, nonce(n.into()))).collect();
        let few = vec![(1, nonce(3000)), (2, nonce(3001))];
        let joined = LoadHistory::join(&[many, few.clone()]);
        assert_eq!(joined.len(), 1023);
        assert!(few.iter().all(|load| joined.contains(load)) && joined.contains(&(1024, nonce(1024))));
    }

    #[test]
    fn invalid_stored_history_is_rejected() {
        let resume = |remembered: &[u64], load_count| {
            let remembered = remembered.iter().map(|n| (*n, nonce(1))).collect();
            LoadHistory::resume(CLUSTER, remembered, load_count, nonce(1)).unwrap_err().to_string()
        };
        let too_many: Vec<u64> = (1..=1025).collect();
        assert_eq!(resume(&[], 1), "meta history: the newest recorded load is not older than the current load");
        assert_eq!(resume(&[1, 2], 2), "meta history: the newest recorded load is not older than the current load");
        assert_eq!(resume(&[2, 1], 3), "meta history: the load history is out of order");
        assert_eq!(resume(&[1, 1], 3), "meta history: the load history is out of order");
        assert_eq!(resume(&too_many, 1026), "meta history: the load history has too many entries");
    }
}

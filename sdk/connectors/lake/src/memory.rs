//! What a sink remembers of each client, to save requests. A process that lacks it reads the store instead.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use ratified_runtime::{ClientName, TxnId, author::Claims};

use crate::stored::{Note, Receipt};

/// After an idle period, the schema and the credentials from a catalog may be out of date.
pub(crate) const MAX_TABLE_AGE: Duration = Duration::from_secs(5);
/// Bounds `Memory::prepared`. Under an engine, another process may commit, and nothing here then removes the entry.
const MAX_PREPARED: usize = 16;

#[derive(Default)]
pub(crate) struct Memories(Mutex<HashMap<ClientName, Memory>>);

impl Memories {
    pub(crate) fn with<T>(&self, client: &ClientName, call: impl FnOnce(&mut Memory) -> T) -> T {
        call(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(client.clone()).or_default())
    }
}

#[derive(Default)]
pub(crate) struct Memory {
    /// The transactions that this process has staged, and not yet tried to append.
    prepared: BTreeMap<TxnId, Prepared>,
    /// The claim records as of the last listing and the writes since. `None` before the first listing.
    claims: Option<BTreeMap<String, Known>>,
    /// Held while a call lists or changes the claim records, so that a slow listing cannot hide a later write.
    pub(crate) turn: Arc<tokio::sync::Mutex<()>>,
    /// A state that the receipts did not contradict.
    intact: Option<(Instant, Receipt)>,
}

struct Prepared {
    /// A head that the table had while it lacked the transaction.
    head: Option<TxnId>,
    note: Arc<Note>,
}

/// A claim record, with its value once read. The runtime never changes a value. `is_own`: this process wrote it.
#[derive(Clone, Default)]
pub(crate) struct Known {
    pub(crate) value: Option<Vec<u8>>,
    is_own: bool,
}

impl Memory {
    pub(crate) fn prepared(&mut self, txn: TxnId, head: Option<TxnId>, note: Arc<Note>) {
        self.prepared.insert(txn, Prepared { head, note });
        if self.prepared.len() > MAX_PREPARED {
            self.prepared.pop_first();
        }
    }

    pub(crate) fn is_prepared(&self, txn: TxnId) -> bool {
        self.prepared.contains_key(&txn)
    }

    /// Forgets the transaction. Returns its note if `head` is still the head that lacked it. That proves that it was
    /// never appended, because a head never returns to an earlier value.
    pub(crate) fn take_unappended(&mut self, txn: TxnId, head: Option<TxnId>) -> Option<Arc<Note>> {
        self.prepared.remove(&txn).filter(|prepared| prepared.head == head).map(|prepared| prepared.note)
    }

    /// Notes that `txn` has directly replaced the head `from`. A transaction that was missing then is still missing.
    pub(crate) fn appended(&mut self, from: Option<TxnId>, txn: TxnId) {
        for prepared in self.prepared.values_mut().filter(|prepared| prepared.head == from) {
            prepared.head = Some(txn);
        }
    }

    pub(crate) fn listed(&mut self, keys: &[String]) {
        let mut earlier = self.claims.take().unwrap_or_default();
        self.claims = Some(keys.iter().map(|key| (key.clone(), earlier.remove(key).unwrap_or_default())).collect());
    }

    pub(crate) fn wrote(&mut self, key: &str, value: &[u8]) {
        if let Some(claims) = &mut self.claims {
            claims.insert(key.to_owned(), Known { value: Some(value.to_vec()), is_own: true });
        }
    }

    pub(crate) fn read(&mut self, key: &str, value: &[u8]) {
        if let Some(known) = self.claims.as_mut().and_then(|claims| claims.get_mut(key)) {
            known.value = Some(value.to_vec());
        }
    }

    pub(crate) fn deleted(&mut self, key: &str) {
        if let Some(claims) = &mut self.claims {
            claims.remove(key);
        }
    }

    pub(crate) fn claims(&self) -> Option<&BTreeMap<String, Known>> {
        self.claims.as_ref()
    }

    /// The newest decision that this process has written. Keys sort by age, and an empty value only requests an epoch.
    pub(crate) fn own_decision(&self) -> Option<(&str, &[u8])> {
        self.own_records().filter(|(key, value)| Claims::is_decision(key) && !value.is_empty()).last()
    }

    fn own_records(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let own = self.claims.iter().flatten().filter(|(_, known)| known.is_own);
        own.filter_map(|(key, known)| Some((key.as_str(), known.value.as_deref()?)))
    }

    /// The records of this process that a cleaner has removed. Empty if `keys` has an unknown record, which no cleaner
    /// adds: another job or a command leaves a decision of its own, and a restore brings back older records.
    pub(crate) fn cleaned_away(&self, keys: &[String]) -> Vec<(String, Vec<u8>)> {
        let is_known = |key| self.claims.as_ref().is_some_and(|claims| claims.contains_key(key));
        if !keys.iter().all(is_known) {
            return Vec::new();
        }
        let missing = self.own_records().filter(|(key, _)| !keys.iter().any(|listed| listed == key));
        missing.map(|(key, value)| (key.to_owned(), value.to_vec())).collect()
    }

    pub(crate) fn found_intact(&mut self, state: &Receipt) {
        self.intact = Some((Instant::now(), state.clone()));
    }

    /// The state that was just compared with the receipts.
    pub(crate) fn intact(&self) -> Option<Receipt> {
        self.intact.clone().filter(|(at, _)| at.elapsed() < MAX_TABLE_AGE).map(|(_, state)| state)
    }
}

/// What this process has done to the state store since it last [pinned](crate::pins) it. A pin is a copy that the table
/// refers to, so that the removal of orphan files spares it.
#[derive(Default)]
pub(crate) struct SharedPinState(Mutex<PinState>);

#[derive(Default)]
pub(crate) struct PinState {
    /// The table has a copy of each object. Cleared by a new object; a removal can wait for the next one.
    pub(crate) is_pinned: bool,
    pub(crate) deleted: BTreeSet<String>,
    /// The catalog has rejected a pin, so `pins::save` tries no more.
    pub(crate) is_unsupported: bool,
}

impl SharedPinState {
    pub(crate) fn lock(&self) -> MutexGuard<'_, PinState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use ratified_runtime::author::Version;

    use super::*;

    #[test]
    fn a_transaction_counts_as_unappended_only_while_every_later_head_is_known() {
        let [first, second, third, other] = [1, 2, 3, 9].map(TxnId::last_of);
        let mut memory = Memory::default();
        for txn in [first, second, third] {
            memory.prepared(txn, None, Arc::new(Note { version: Version, layout: ().into(), files: [].into() }));
        }
        assert!(memory.take_unappended(first, None).is_some());
        assert!(memory.take_unappended(first, None).is_none(), "a second attempt reads the store");
        memory.appended(None, first);
        assert!(memory.take_unappended(second, Some(first)).is_some());
        memory.appended(Some(other), second);
        assert!(memory.take_unappended(third, Some(second)).is_none());
    }

    #[test]
    fn own_records_count_as_cleaned_away_unless_another_process_has_written() {
        let keys = |keys: &[&str]| keys.iter().map(|key| (*key).to_owned()).collect::<Vec<_>>();
        let mut memory = Memory::default();
        memory.listed(&keys(&["earlier"]));
        memory.wrote("claim", b"1");
        memory.wrote("head", b"2");
        assert_eq!(memory.cleaned_away(&keys(&["head"])), [("claim".to_owned(), b"1".to_vec())]);
        assert_eq!(memory.cleaned_away(&keys(&["head", "successor"])), []);
        memory.deleted("claim");
        assert_eq!(memory.cleaned_away(&keys(&["head"])), []);
    }
}

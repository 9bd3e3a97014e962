//! The keys of the records that changed since the last write batch. `persistence.rs` turns them into puts and deletes.

use std::collections::BTreeMap;

use ratified_protocol::{ClientName, TxnId};

use crate::types::Key;

#[derive(Debug, Clone, Default)]
pub(super) struct DirtyKeys {
    /// Each key, with whether the store may hold its record from an earlier batch. If not, a removal needs no delete.
    keys: BTreeMap<Key, bool>,
    /// The last two keys added, newest first. A step marks its transaction and its client several times, and this cache
    /// avoids searching the map each time.
    recent: [Option<Key>; 2],
    /// Whether any outcome key was added. Usually none was, and `remove_outcome` can skip its search.
    has_outcomes: bool,
}

impl DirtyKeys {
    /// Adds a key. If the key is already present, its first `may_be_stored` stays, because the store has not changed.
    pub(super) fn add(&mut self, key: Key, may_be_stored: bool) {
        if self.recent.iter().flatten().any(|recent| *recent == key) {
            return;
        }
        self.has_outcomes |= matches!(key, Key::Outcome(..));
        let [previous, _] = std::mem::take(&mut self.recent);
        self.recent = [Some(key.clone()), previous];
        self.keys.entry(key).or_insert(may_be_stored);
    }

    pub(super) fn remove_outcome(&mut self, client: &ClientName, id: TxnId) {
        if self.has_outcomes {
            self.recent = [None, None];
            self.keys.remove(&Key::Outcome(client.clone(), id));
        }
    }

    /// Empties the set, and returns each key with its `may_be_stored` flag.
    pub(super) fn take(&mut self) -> BTreeMap<Key, bool> {
        std::mem::take(self).keys
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.keys.keys()
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_key_is_kept_once_with_its_first_flag() {
        let key = Key::Audit;
        let mut dirty = DirtyKeys::default();
        for (number, may_be_stored) in [(1, true), (1, false), (2, false), (3, false), (1, false), (2, true)] {
            dirty.add(key(number), may_be_stored);
        }
        assert_eq!(dirty.len(), 3);
        assert!(dirty.take().into_iter().eq([(key(1), true), (key(2), false), (key(3), false)]));
        dirty.add(key(2), true);
        assert!(dirty.keys().eq([&key(2)]), "no key of the previous batch remains");
    }

    #[test]
    fn removed_outcome_key_can_be_added_again() {
        let client: ClientName = "c".parse().unwrap();
        let id = TxnId::FIRST;
        let mut dirty = DirtyKeys::default();
        dirty.add(Key::Outcome(client.clone(), id), false);
        dirty.remove_outcome(&client, id);
        assert_eq!(dirty.len(), 0);
        dirty.add(Key::Outcome(client.clone(), id), true);
        assert!(dirty.take().into_iter().eq([(Key::Outcome(client, id), true)]));
    }
}

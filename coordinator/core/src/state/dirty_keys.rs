//! What the batch at hand changes.

use std::collections::BTreeMap;

use ratified_protocol::{ClientName, TxnId};

use crate::types::Key;

/// Keys, each with whether the store had it before.
#[derive(Debug, Clone, Default)]
pub(super) struct DirtyKeys {
    keys: BTreeMap<Key, bool>,
    /// Those that came last: a step changes the same two several times.
    recent: [Option<Key>; 2],
    has_outcomes: bool,
}

impl DirtyKeys {
    /// Takes a key; what was said of it first counts.
    pub(super) fn add(&mut self, key: Key, existed: bool) {
        if self.recent.iter().flatten().any(|known| *known == key) {
            return;
        }
        self.has_outcomes |= matches!(key, Key::Outcome(..));
        let [last, _] = std::mem::take(&mut self.recent);
        self.recent = [Some(key.clone()), last];
        self.keys.entry(key).or_insert(existed);
    }

    /// Gives up the key of an outcome, if it is there.
    pub(super) fn remove_outcome(&mut self, client: &ClientName, id: TxnId) {
        if self.has_outcomes {
            self.recent = [None, None];
            self.keys.remove(&Key::Outcome(client.clone(), id));
        }
    }

    /// Gives all of them up, in their order.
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
    fn a_key_is_there_once_and_what_was_said_first_counts() {
        let key = Key::Audit;
        let mut dirty = DirtyKeys::default();
        for (number, existed) in [(1, true), (1, false), (2, false), (3, false), (1, false), (2, true)] {
            dirty.add(key(number), existed);
        }
        assert_eq!(dirty.len(), 3);
        assert!(dirty.take().into_iter().eq([(key(1), true), (key(2), false), (key(3), false)]));
        dirty.add(key(2), true);
        assert!(dirty.keys().eq([&key(2)]), "nothing is remembered of the batch before");
    }

    #[test]
    fn an_outcome_that_was_given_up_can_come_again() {
        let (client, id): (ClientName, _) = ("c".parse().unwrap(), TxnId::FIRST);
        let mut dirty = DirtyKeys::default();
        dirty.add(Key::Outcome(client.clone(), id), false);
        dirty.remove_outcome(&client, id);
        assert_eq!(dirty.len(), 0);
        dirty.add(Key::Outcome(client.clone(), id), true);
        assert!(dirty.take().into_iter().eq([(Key::Outcome(client, id), true)]));
    }
}

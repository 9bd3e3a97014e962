//! Tracks which keys exist in a partition's *map*, to which compaction copies the latest value of each record.
//!
//! Most transactions begin and end between two compactions, so their records never reach the map. Sending a delete for
//! each of them would take more writes than the rest of the compaction. This set lets compaction skip those deletes.

use std::collections::BTreeSet;

use crate::schema::{Change, Layout, Placement};

/// The keys in a partition's map. The set is exact, because only the partition's owner writes to the map.
///
/// Some records of a client share one etcd value, a [cell](crate::schema::Cell). The set omits those records, because
/// compaction reads a cell before it writes it.
#[derive(Debug, Clone)]
pub(crate) struct MapKeys {
    layout: Layout,
    keys: BTreeSet<Box<[u8]>>,
}

impl MapKeys {
    pub(crate) const fn new(layout: Layout) -> Self {
        Self { layout, keys: BTreeSet::new() }
    }

    /// Returns the layout, which determines the records that are stored in cells.
    pub(crate) const fn layout(&self) -> Layout {
        self.layout
    }

    pub(crate) fn insert(&mut self, record_key: &[u8]) {
        self.keys.insert(record_key.into());
    }

    /// Updates the set after compaction has written `change` to the map.
    pub(crate) fn apply(&mut self, change: &Change) {
        if self.is_in_cell(&change.key) {
            return;
        }
        if change.value.is_some() {
            self.insert(&change.key);
        } else {
            self.keys.remove(&*change.key);
        }
    }

    /// Returns whether the map may contain this record, so that deleting it needs a write.
    pub(crate) fn may_contain(&self, record_key: &[u8]) -> bool {
        self.is_in_cell(record_key) || self.keys.contains(record_key)
    }

    fn is_in_cell(&self, record_key: &[u8]) -> bool {
        matches!(self.layout.placement(record_key), Placement::Cell(_))
    }
}

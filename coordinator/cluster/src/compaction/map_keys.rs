//! What the map of a partition has. Most transactions begin and end between two folds: to remove each of them from a map that
//! never had it would take more writes than all else that is folded.

use std::collections::BTreeSet;

use crate::schema::{Change, Layout, Placement};

/// The keys of the map, but for those of cells: a cell is read before it is written. They are known for certain, since nobody but
/// the owner of a partition writes to its map.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct MapKeys {
    layout: Layout,
    keys: BTreeSet<Box<[u8]>>,
}

impl MapKeys {
    /// An empty map.
    pub(crate) const fn new(layout: Layout) -> Self {
        Self { layout, keys: BTreeSet::new() }
    }

    /// Where records belong.
    pub(crate) const fn layout(&self) -> Layout {
        self.layout
    }

    /// Takes note of a record that was read from the map under its own key.
    pub(crate) fn insert(&mut self, record: &[u8]) {
        self.keys.insert(record.into());
    }

    /// Takes note of a change that was brought into the map.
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

    /// Whether a record has to be removed from the map for it not to be there.
    pub(crate) fn may_contain(&self, record: &[u8]) -> bool {
        self.is_in_cell(record) || self.keys.contains(record)
    }

    fn is_in_cell(&self, record: &[u8]) -> bool {
        matches!(self.layout.placement(record), Placement::Cell(_))
    }
}

//! Decoded changes that await delivery.

use super::{Change, MAX_READ_BYTES};

#[derive(Default)]
pub(super) struct Batch {
    changes: Vec<Change>,
    bytes: usize,
    /// The number of changes before the last boundary, if the batch contains one. A job may commit only at a boundary.
    pub(super) complete: Option<usize>,
}

impl Batch {
    pub(super) fn push(&mut self, change: Change) {
        self.bytes += change.bytes();
        self.changes.push(change);
    }

    pub(super) fn mark_boundary(&mut self) {
        self.complete = Some(self.changes.len());
    }

    pub(super) fn is_full(&self, max_records: usize) -> bool {
        self.changes.len() >= max_records || self.bytes >= MAX_READ_BYTES
    }

    pub(super) fn take(&mut self, count: usize) -> Vec<Change> {
        let count = count.min(self.changes.len());
        let rest = self.changes.split_off(count);
        self.bytes = rest.iter().map(Change::bytes).sum();
        self.complete = self.complete.filter(|complete| *complete > count).map(|complete| complete - count);
        std::mem::replace(&mut self.changes, rest)
    }
}

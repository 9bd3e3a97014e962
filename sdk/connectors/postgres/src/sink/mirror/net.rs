//! Reduces a sequence of changes to one net change per row.
//!
//! No trigger or foreign key observes the intermediate states, and the final state satisfies the unique indexes.

use std::collections::HashMap;

use crate::sink::text::{self, UNCHANGED};

const BYTES_PER_CHANGE: usize = 160;

#[derive(Debug)]
pub(super) struct NetRow {
    /// The key under which the target stores the row; `None` if the row is new.
    pub(super) stored_key: Option<Vec<u8>>,
    /// `None` if the row is deleted.
    pub(super) values: Option<Vec<u8>>,
    /// Another row with the same key, in a table whose key is the whole row.
    duplicate: Option<usize>,
}

#[derive(Debug, Default)]
pub(super) struct NetChanges {
    /// All stored rows are removed first.
    pub(super) is_truncated: bool,
    pub(super) rows: Vec<NetRow>,
    /// By present key, the index of each row that exists.
    live: HashMap<Vec<u8>, usize>,
}

impl NetChanges {
    pub(super) fn truncate(&mut self) {
        *self = Self { is_truncated: true, ..Self::default() };
    }

    /// Adds a change, and returns its estimated memory. An insert has no `old_key`, and a delete no `values`.
    pub(super) fn add(&mut self, key: &[usize], old_key: Option<Vec<u8>>, values: Option<Vec<u8>>) -> usize {
        let mut bytes = BYTES_PER_CHANGE + old_key.iter().chain(&values).map(Vec::len).sum::<usize>();
        // A change of a row that is already buffered continues that row's entry.
        let found = old_key.as_ref().and_then(|old_key| self.live.remove_entry(old_key));
        let index = found.as_ref().map_or(self.rows.len(), |(_, index)| *index);
        if found.is_none() {
            self.rows.push(NetRow { stored_key: old_key, values: None, duplicate: None });
        }
        let Some(row) = self.rows.get_mut(index) else { return bytes };
        if let Some(((old_key, _), duplicate)) = found.zip(row.duplicate.take()) {
            self.live.insert(old_key, duplicate);
        }
        row.values = match (values, &row.values) {
            (Some(new), Some(old)) if has_unchanged(&new) => Some(fill_unchanged(&new, old)),
            (values, _) => values,
        };
        if let Some(values) = row.values.as_ref().filter(|_| !key.is_empty()) {
            let new_key = text::project(values, key);
            bytes += new_key.len();
            row.duplicate = self.live.insert(new_key, index);
        }
        bytes
    }
}

pub(super) fn has_unchanged(row: &[u8]) -> bool {
    memchr::memchr(b'\\', row).is_some() && text::cells(row).any(|cell| cell == UNCHANGED)
}

/// Takes unchanged values from the old row. They are never NULL, so NULL means that the old row lacks the value.
pub(super) fn fill_unchanged(new: &[u8], old: &[u8]) -> Vec<u8> {
    let pairs = text::cells(new).zip(text::cells(old));
    text::join(pairs.map(|(new, old)| if new == UNCHANGED && old != text::NULL { old } else { new }))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn the_net_changes_give_the_same_table(is_unique: bool, steps in vec((0..7usize, 0..6u8, 0..4u8), 0..40)) {
            let key: &[usize] = if is_unique { &[0] } else { &[0, 1] };
            let mut target = vec![b"0\t1".to_vec(), b"1\t2".to_vec(), b"2\t3".to_vec()];
            let mut source = target.clone();
            let mut net = NetChanges::default();
            for (at, id, value) in steps {
                let old = (at < source.len()).then(|| source.remove(at));
                let is_free = !is_unique || source.iter().all(|row| row[0] != b'0' + id);
                let value = if value == 0 && is_unique && old.is_some() { "\\U".to_owned() } else { value.to_string() };
                let new = (is_free && id < 5).then(|| format!("{id}\t{value}").into_bytes());
                source.extend(new.as_ref().map(|new| fill_unchanged(new, old.as_ref().unwrap_or(new))));
                net.add(key, old.map(|old| text::project(&old, key)), new);
            }
            let mut written = Vec::new();
            for row in net.rows {
                let at = row.stored_key.map(|stored| target.iter().position(|row| text::project(row, key) == stored));
                let old = at.map(|at| target.remove(at.unwrap()));
                written.extend(row.values.map(|new| fill_unchanged(&new, old.as_ref().unwrap_or(&new))));
            }
            target.extend(written);
            target.sort();
            source.sort();
            prop_assert_eq!(target, source);
        }
    }
}

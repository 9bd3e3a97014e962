//! Makes each target's records adjacent in a borrowed batch, so that a columnar format can convert them together.

use std::collections::HashMap;

use ratified_runtime::SinkError;

use super::{
    names::Folder,
    route::{Route, Routed},
};

/// Restores the original order when dropped.
pub(super) struct Grouped<'a, R> {
    records: &'a mut [R],
    /// Each target, in order of appearance, with the original indexes of its records.
    groups: Vec<(Folder, Vec<usize>)>,
    swaps: Vec<(usize, usize)>,
}

impl<'a, R> Grouped<'a, R> {
    pub(super) fn new(records: &'a mut [R], route: &Route<R>) -> Result<Self, SinkError> {
        if let Some(folder) = route.fixed() {
            return Ok(Self { groups: vec![(folder, (0..records.len()).collect())], records, swaps: Vec::new() });
        }
        let mut by_target: HashMap<_, Vec<_>> = HashMap::new();
        for (index, record) in records.iter().enumerate() {
            by_target.entry(route.folder(record).map_err(|error| error.at_record(index))?).or_default().push(index);
        }
        let mut groups: Vec<_> = by_target.into_iter().collect();
        groups.sort_unstable_by_key(|(_, indexes)| indexes.first().copied());
        // Sorting the wanted order gives the swaps that undo it. In reverse, they produce it.
        let mut order: Vec<usize> = groups.iter().flat_map(|(_, indexes)| indexes).copied().collect();
        let mut swaps = Vec::new();
        for at in 0..order.len() {
            while let Some(&home) = order.get(at).filter(|home| **home != at) {
                order.swap(at, home);
                swaps.push((at, home));
            }
        }
        swaps.iter().rev().for_each(|&(a, b)| records.swap(a, b));
        Ok(Self { records, groups, swaps })
    }

    /// Slices of at most `rows` records, each with its first record's original index and its target.
    pub(super) fn chunks(&mut self, rows: usize) -> Routed<&mut [R]> {
        let mut chunks = Vec::new();
        let mut rest = &mut *self.records;
        for (target, indexes) in &self.groups {
            let (group, later) = rest.split_at_mut(indexes.len());
            let starts = indexes.iter().step_by(rows);
            chunks.extend(starts.zip(group.chunks_mut(rows)).map(|(index, chunk)| (*index, target.clone(), chunk)));
            rest = later;
        }
        chunks.sort_unstable_by_key(|(index, ..)| *index);
        chunks
    }
}

impl<R> Drop for Grouped<'_, R> {
    fn drop(&mut self) {
        self.swaps.iter().for_each(|&(a, b)| self.records.swap(a, b));
    }
}

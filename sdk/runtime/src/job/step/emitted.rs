//! The result of a batch. `Slots` regroups untyped records by input, and a `put` replaces what a slot held.

use std::collections::BTreeMap;

use super::Counts;
use crate::{
    connector::erased::{Batch, Portion, Slots},
    error::Cause,
};

/// The outputs of a batch, and how many of them belong to each input.
pub(super) struct Emitted<O> {
    pub(super) records: Vec<O>,
    pub(super) counts: Counts,
    /// The inputs that a step has rejected or will retry.
    pub(super) failures: BTreeMap<usize, Cause>,
}

impl<O> Emitted<O> {
    pub(super) fn with_capacity(records: usize) -> Self {
        Self { records: Vec::with_capacity(records), counts: Counts::default(), failures: BTreeMap::new() }
    }

    /// Appends the outputs of the next input, and leaves `outputs` empty.
    #[inline]
    pub(super) fn push(&mut self, outputs: &mut Vec<O>) {
        self.counts.push(outputs.len(), 1);
        if outputs.len() == 1 { self.records.extend(outputs.pop()) } else { self.records.append(outputs) }
    }
}

impl<O: Send + 'static> Emitted<O> {
    pub(super) fn erase(self) -> EmittedBatch {
        EmittedBatch { records: Batch::new(self.records), counts: self.counts, failures: self.failures }
    }

    pub(super) fn replace(self, inputs: &[usize], new: Self) -> Self {
        let EmittedBatch { records, counts, failures } = self.erase().replace(inputs, new.erase());
        Self { records: records.into_vec(), counts, failures }
    }
}

/// An [`Emitted`] without its record type.
#[derive(Default)]
pub(in crate::job) struct EmittedBatch {
    pub(in crate::job) records: Batch,
    pub(in crate::job) counts: Counts,
    pub(in crate::job) failures: BTreeMap<usize, Cause>,
}

impl EmittedBatch {
    pub(in crate::job) fn push(&mut self, outputs: Batch) {
        self.counts.push(outputs.len(), 1);
        self.records.append(outputs);
    }

    pub(in crate::job) fn append(&mut self, later: Self) {
        let first = self.counts.inputs();
        self.records.append(later.records);
        self.counts.append(&later.counts);
        self.failures.extend(later.failures.into_iter().map(|(input, cause)| (first + input, cause)));
    }

    /// Adds the outputs of `new` to those of these ascending inputs.
    pub(in crate::job) fn extend(mut self, inputs: &[usize], mut new: Self) -> Self {
        let mut own = Slots::default();
        let mut added = Slots::default();
        let portion = |(input, count)| Portion { slot: Some(input), count };
        own.put(self.counts.iter().enumerate().map(portion), vec![std::mem::take(&mut self.records)]);
        added.put(inputs.iter().copied().zip(new.counts.iter()).map(portion), vec![std::mem::take(&mut new.records)]);
        let mut extended = Self { failures: self.failures, ..Self::default() };
        for input in 0..self.counts.inputs() {
            let mut outputs = own.take([input]);
            outputs.append(added.take([input]));
            extended.push(outputs);
        }
        extended
    }

    /// Replaces the results of these ascending inputs with those of `new`, which has one for each.
    pub(in crate::job) fn replace(self, inputs: &[usize], new: Self) -> Self {
        let mut failures = self.failures;
        failures.retain(|input, _| inputs.binary_search(input).is_err());
        failures.extend(new.failures.into_iter().filter_map(|(index, cause)| Some((*inputs.get(index)?, cause))));

        let portion = |(input, count)| Portion { slot: Some(input), count };
        let replacements = || inputs.iter().copied().zip(new.counts.iter());
        let mut slots = Slots::default();
        slots.put(self.counts.iter().enumerate().map(portion), vec![self.records]);
        slots.put(replacements().map(portion), vec![new.records]);

        let mut counts = Counts::default();
        let mut replacements = replacements().peekable();
        for (input, old_count) in self.counts.iter().enumerate() {
            counts.push(replacements.next_if(|(next, _)| *next == input).map_or(old_count, |(_, count)| count), 1);
        }
        Self { records: slots.take(0..counts.inputs()), counts, failures }
    }
}

//! The result of a batch.

use std::collections::BTreeMap;

use super::Counts;
use crate::error::Cause;

/// The outputs of a batch, and how many of them belong to each input.
pub(in crate::job) struct Emitted<O> {
    pub(in crate::job) records: Vec<O>,
    pub(in crate::job) counts: Counts,
    /// The inputs that a step has rejected or will retry.
    pub(in crate::job) failures: BTreeMap<usize, Cause>,
}

impl<O> Emitted<O> {
    pub(in crate::job) fn with_capacity(records: usize) -> Self {
        Self { records: Vec::with_capacity(records), counts: Counts::default(), failures: BTreeMap::new() }
    }

    /// Appends the outputs of the next input, and leaves `outputs` empty.
    #[inline]
    pub(in crate::job) fn push(&mut self, outputs: &mut Vec<O>) {
        self.counts.push(outputs.len(), 1);
        if outputs.len() == 1 { self.records.extend(outputs.pop()) } else { self.records.append(outputs) }
    }

    /// Replaces the results of these ascending inputs with those of `new`, which has one for each.
    pub(in crate::job) fn replace(self, inputs: &[usize], new: Self) -> Self {
        let mut merged =
            Self { failures: self.failures, ..Self::with_capacity(self.records.len() + new.records.len()) };
        merged.failures.retain(|input, _| inputs.binary_search(input).is_err());
        merged
            .failures
            .extend(new.failures.into_iter().filter_map(|(index, cause)| Some((*inputs.get(index)?, cause))));
        let (mut old_records, mut new_records) = (self.records.into_iter(), new.records.into_iter());
        let mut replaced = inputs.iter().zip(new.counts.iter()).peekable();
        for (input, old_count) in self.counts.iter().enumerate() {
            let (before, old) = (merged.records.len(), old_records.by_ref().take(old_count));
            match replaced.next_if(|(next, _)| **next == input) {
                Some((_, count)) => {
                    old.for_each(drop);
                    merged.records.extend(new_records.by_ref().take(count));
                }
                None => merged.records.extend(old),
            }
            merged.counts.push(merged.records.len() - before, 1);
        }
        merged
    }
}

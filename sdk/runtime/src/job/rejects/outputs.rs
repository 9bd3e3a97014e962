//! The outputs of the current checkpoint, kept so that they can be staged again without running the transform twice.

use crate::{
    connector::erased::{Batch, Portion, Slots},
    job::step::Counts,
};

/// The outputs of one input.
pub(super) struct Group {
    pub(super) slot: usize,
    pub(super) count: usize,
    /// `false` if the sink has consumed them, or they did not fit in memory.
    pub(super) is_present: bool,
    /// They have passed `SinkWriter::check_record`.
    pub(super) is_checked: bool,
}

impl Group {
    pub(super) const fn new(slot: usize, count: usize) -> Self {
        Self { slot, count, is_present: true, is_checked: false }
    }

    pub(super) const fn portion(&self) -> Portion {
        Portion { slot: Some(self.slot), count: self.count }
    }
}

/// The outputs of a checkpoint, by input. The slot of each group is the number of its input.
#[derive(Default)]
pub(super) struct Groups {
    pub(super) by_input: Vec<Group>,
    pub(super) slots: Slots, // The records themselves. `put` drops those of a `Portion` without a slot.
}

#[derive(Default)]
pub(super) struct Outputs {
    /// The first inputs, if a search has already grouped them.
    pub(super) grouped: Groups,
    pub(super) counts: Counts, // The number of outputs of each later input.
    /// How many of the first outputs are gone.
    lost: usize,
    /// The outputs after those, in whole batches.
    kept: Vec<Batch>,
}

impl Outputs {
    /// Takes the batch, and keeps it if the sink has left all `sent` records in it.
    pub(super) fn keep_batch(&mut self, batch: &mut Batch, sent: usize) {
        if batch.len() == sent {
            // A filter leaves most of a batch's capacity unused.
            batch.shrink();
            self.kept.push(std::mem::take(batch));
        } else {
            self.release();
            self.lost += sent;
            batch.clear();
        }
    }

    /// Gives up the outputs that the sink has seen.
    pub(super) fn release(&mut self) -> Vec<Batch> {
        self.lost += self.kept.iter().map(Batch::len).sum::<usize>();
        std::mem::take(&mut self.kept)
    }

    pub(super) fn into_batches(self) -> Vec<Batch> {
        self.kept
    }

    pub(super) fn is_complete(&self) -> bool {
        self.lost == 0
    }

    pub(super) fn into_groups(self) -> Groups {
        let Groups { mut by_input, mut slots } = self.grouped;
        let first = by_input.len();
        by_input.reserve_exact(self.counts.inputs());
        let mut lost = self.lost;
        // The kept outputs start with the remainder of an input that lost only some of its own.
        let mut remainder = Portion { slot: None, count: 0 };
        for count in self.counts.iter() {
            let missing = count.min(lost);
            lost -= missing;
            if missing > 0 {
                remainder.count = count - missing;
            }
            by_input.push(Group { is_present: missing == 0, ..Group::new(by_input.len(), count) });
        }
        let kept = |group: &Group| Portion { count: if group.is_present { group.count } else { 0 }, ..group.portion() };
        slots.put([remainder].into_iter().chain(by_input.iter().skip(first).map(kept)), self.kept);
        Groups { by_input, slots }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_that_lost_some_outputs_keeps_none() {
        let mut outputs = Outputs::default();
        for count in [2, 0, 2, 2] {
            outputs.counts.push(count, 1);
        }
        outputs.keep_batch(&mut Batch::new::<u8>(vec![]), 3);
        outputs.keep_batch(&mut Batch::new::<u8>(vec![4, 5]), 2);
        outputs.keep_batch(&mut Batch::new::<u8>(vec![6]), 1);
        let Groups { by_input, mut slots } = outputs.into_groups();
        let list = |group: &Group| group.is_present.then(|| slots.take([group.slot]).into_vec::<u8>());
        let groups: Vec<_> = by_input.iter().map(list).collect();
        assert_eq!(groups, [None, Some(vec![]), None, Some(vec![5, 6])]);
    }
}

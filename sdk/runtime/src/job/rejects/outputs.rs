//! The outputs of the current checkpoint, kept so that they can be staged again without running the transform twice.

use crate::job::step::Counts;

/// The outputs of one input.
pub(super) struct Group<O> {
    pub(super) count: usize,
    /// `None` if the sink has consumed them, or they did not fit in memory.
    pub(super) records: Option<Records<O>>,
    /// They have passed `SinkWriter::check_record`.
    pub(super) is_checked: bool,
}

impl<O> Group<O> {
    /// Takes the next `count` records.
    pub(super) fn new(records: &mut impl Iterator<Item = O>, count: usize) -> Self {
        Self { count, records: Some(Records::take(records, count)), is_checked: false }
    }
}

/// A list that holds a single record without an allocation.
pub(super) enum Records<O> {
    One(O),
    Many(Vec<O>),
}

impl<O> Records<O> {
    pub(super) fn take(records: &mut impl Iterator<Item = O>, count: usize) -> Self {
        if count == 1
            && let Some(record) = records.next()
        {
            return Self::One(record);
        }
        let mut many = Vec::with_capacity(count);
        many.extend(records.take(count));
        Self::Many(many)
    }

    pub(super) fn move_to(self, batch: &mut Vec<O>) {
        match self {
            Self::One(record) => batch.push(record),
            Self::Many(records) => batch.extend(records),
        }
    }
}

pub(super) struct Outputs<O> {
    /// The first inputs, if a search has already grouped them.
    pub(super) grouped: Vec<Group<O>>,
    pub(super) counts: Counts,
    /// How many of the first outputs are gone.
    lost: usize,
    /// The outputs after those, in whole batches.
    kept: Vec<Vec<O>>,
}

impl<O> Default for Outputs<O> {
    fn default() -> Self {
        Self { grouped: Vec::new(), counts: Counts::default(), lost: 0, kept: Vec::new() }
    }
}

impl<O> Outputs<O> {
    /// Takes the batch, and keeps it if the sink has left all `sent` records in it.
    pub(super) fn keep_batch(&mut self, batch: &mut Vec<O>, sent: usize) {
        if batch.len() == sent {
            // A filter leaves most of a batch's capacity unused.
            if batch.capacity() > sent + sent / 4 {
                batch.shrink_to_fit();
            }
            self.kept.push(std::mem::take(batch));
        } else {
            self.release();
            self.lost += sent;
            batch.clear();
        }
    }

    /// Drops the outputs that the sink has seen.
    pub(super) fn release(&mut self) {
        self.lost += self.kept.drain(..).map(|batch| batch.len()).sum::<usize>();
    }

    pub(super) fn into_batches(self) -> Vec<Vec<O>> {
        self.kept
    }

    pub(super) fn is_complete(&self) -> bool {
        self.lost == 0
    }

    pub(super) fn into_groups(self) -> Vec<Group<O>> {
        let (mut lost, mut kept) = (self.lost, self.kept.into_iter().flatten());
        let group = |count: usize| {
            let missing = count.min(lost);
            lost -= missing;
            let records = Records::take(&mut kept, count - missing);
            Group { count, records: (missing == 0).then_some(records), is_checked: false }
        };
        let mut groups = self.grouped;
        groups.reserve_exact(self.counts.inputs());
        groups.extend(self.counts.iter().map(group));
        groups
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
        outputs.keep_batch(&mut vec![], 3);
        outputs.keep_batch(&mut vec![4, 5], 2);
        outputs.keep_batch(&mut vec![6], 1);
        let list = |records: Records<u8>| {
            let mut list = Vec::new();
            records.move_to(&mut list);
            list
        };
        let groups: Vec<_> = outputs.into_groups().into_iter().map(|group| group.records.map(list)).collect();
        assert_eq!(groups, [None, Some(vec![]), None, Some(vec![5, 6])]);
    }
}

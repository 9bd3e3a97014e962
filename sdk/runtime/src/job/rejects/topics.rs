//! Applies the dead-letter budget to each topic, and recognizes a burst in one partition, which is tolerated longer.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use super::DeadLetterBudget;
use crate::connector::PartitionRun;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Counts {
    inputs: u64,
    /// By partition.
    rejected: BTreeMap<u32, u64>,
    /// Other copies of the job may read its other partitions, as in a consumer group.
    is_shared: bool,
}

impl Counts {
    fn rejected(&self) -> u64 {
        self.rejected.values().sum()
    }

    fn is_over_share(&self, budget: DeadLetterBudget) -> bool {
        budget.is_over_share(self.rejected(), self.inputs)
    }

    fn after(mut self, earlier: Option<&Self>) -> Self {
        self.inputs += earlier.map_or(0, |earlier| earlier.inputs);
        for (partition, count) in earlier.iter().flat_map(|earlier| &earlier.rejected) {
            *self.rejected.entry(*partition).or_default() += count;
        }
        self
    }

    /// Whether nearly all rejections are in one partition, whose neighbours may be healthy in other copies of the job.
    fn is_burst(&self) -> bool {
        let most = self.rejected.values().max().copied().unwrap_or(0);
        self.is_shared && (self.rejected() - most) * 10 <= most
    }
}

/// Counts by topic. Those that a process keeps are the inputs since each topic was last within the budget.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Topics(BTreeMap<Arc<str>, Counts>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    Nothing,
    Burst,
    /// One of several topics has exceeded the budget by itself.
    Exceeded {
        rejected: u64,
        records: u64,
    },
}

impl Topics {
    /// Counts a range of the inputs that `runs` describes.
    pub(super) fn of(runs: &[PartitionRun], inputs: Range<usize>, rejected: impl Iterator<Item = usize>) -> Self {
        let mut topics = Self::default();
        let mut ends = Vec::with_capacity(runs.len());
        let mut start = 0;
        for run in runs {
            let count = (start + run.records).min(inputs.end).saturating_sub(start.max(inputs.start));
            if count > 0 {
                let counts = topics.0.entry(run.topic.clone()).or_default();
                counts.inputs += count as u64;
                counts.is_shared = run.is_shared;
            }
            start += run.records;
            ends.push(start);
        }
        for input in rejected.filter(|input| inputs.contains(input)) {
            let Some(run) = runs.get(ends.partition_point(|end| *end <= input)) else { continue };
            *topics.0.entry(run.topic.clone()).or_default().rejected.entry(run.partition).or_default() += 1;
        }
        topics
    }

    pub(super) fn evaluate(&self, checkpoint: &Self, budget: DeadLetterBudget) -> Finding {
        let has_several =
            self.0.keys().chain(checkpoint.0.keys()).any(|topic| Some(topic) != checkpoint.0.keys().next());
        let mut are_bursts = None;
        for (topic, own) in checkpoint.0.iter().filter(|(_, own)| own.rejected() > 0) {
            let all = own.clone().after(self.0.get(topic));
            if has_several && own.is_over_share(budget) && all.inputs >= budget.limit(all.is_burst()) {
                return Finding::Exceeded { rejected: all.rejected(), records: all.inputs };
            }
            are_bursts = Some(are_bursts.unwrap_or(true) && all.is_burst());
        }
        if are_bursts == Some(true) { Finding::Burst } else { Finding::Nothing }
    }

    pub(super) fn commit(&mut self, checkpoint: Self, budget: DeadLetterBudget) {
        for (topic, own) in checkpoint.0 {
            let all = own.after(self.0.get(&topic));
            self.0.insert(topic, if all.is_over_share(budget) { all } else { Counts::default() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each run is a topic, a partition, its inputs and whether all of them are rejected.
    fn checkpoint(runs: &[(&str, u32, usize, bool)], is_shared: bool) -> Topics {
        let flags: Vec<_> = runs.iter().flat_map(|(.., count, is_bad)| vec![*is_bad; *count]).collect();
        let runs: Vec<_> = runs
            .iter()
            .map(|&(topic, number, count, _)| PartitionRun::new(topic.into(), number, count, is_shared))
            .collect();
        Topics::of(&runs, 0..flags.len(), (0..flags.len()).filter(|input| flags[*input]))
    }

    /// The number of the repetition that exceeds the budget.
    fn stops_at(runs: &[(&str, u32, usize, bool)], is_shared: bool) -> Option<usize> {
        let mut topics = Topics::default();
        let budget = DeadLetterBudget::default();
        (1..=2000).find(|_| {
            let finding = topics.evaluate(&checkpoint(runs, is_shared), budget);
            topics.commit(checkpoint(runs, is_shared), budget);
            matches!(finding, Finding::Exceeded { .. })
        })
    }

    #[test]
    fn an_unreadable_topic_is_not_hidden_by_a_healthy_one() {
        assert_eq!(stops_at(&[("good", 0, 50, false), ("bad", 0, 10, true)], false), Some(10));
        assert_eq!(stops_at(&[("bad", 0, 5, true), ("good", 0, 50, false), ("bad", 1, 5, true)], true), Some(10));
        assert_eq!(stops_at(&[("good", 0, 50, false), ("bad", 0, 10, true)], true), Some(1000));
        assert_eq!(stops_at(&[("good", 0, 5, false), ("half", 0, 10, true), ("half", 1, 10, false)], true), None);
    }

    #[test]
    fn only_rejections_in_one_of_several_partitions_are_a_burst() {
        let evaluate =
            |runs, is_shared| Topics::default().evaluate(&checkpoint(runs, is_shared), DeadLetterBudget::default());
        assert_eq!(evaluate(&[("t", 0, 120, true), ("t", 1, 2, true)], true), Finding::Burst);
        assert_eq!(evaluate(&[("t", 0, 120, true)], false), Finding::Nothing);
        assert_eq!(evaluate(&[("t", 0, 60, true), ("t", 1, 60, true)], true), Finding::Nothing);
    }
}

//! The rules that stop a job which rejects too much. They span checkpoints, so a slow stream stops as a fast one does.
//!
//! A pure function maps a checkpoint's counts to commit, postpone or stop. While rejections exceed the allowed share,
//! their counts are stored with the position, so a restart does not reset them.

use crate::connector::position::RecentRejections;

/// A first load waits for an accepted input until it has this many.
const MAX_POSTPONED_INPUTS: u64 = 100;
/// Errors of unknown scope may be the sink's own, so this many in a row are enough at the default budget.
const MIN_UNEXPLAINED: u64 = 10;
/// How much longer rejections may last if they are confined to one partition of a consumer group.
const BURST_FACTOR: u64 = 100;

/// How many inputs may become dead letters. Beyond that, the cause is usually a wrong file, a changed format or a
/// broken table. The job then stops with [`TooManyRejected`](crate::job::JobError::TooManyRejected), without committing
/// the open checkpoint. By default, it stops if:
///
/// * over 90% of at least 100 inputs are rejected. Smaller checkpoints add up, also across restarts;
/// * the sink rejects 100 inputs in a row, or 10 with errors of [unknown scope](crate::ErrorScope::Unknown), in
///   checkpoints of which it accepts nothing;
/// * the input ends, and the job has never accepted any of it.
///
/// The first rule also applies to each of several Kafka topics. Rejections in just one of
/// a consumer group's partitions count from 100 times as many inputs, because other copies may read healthy ones.
///
/// A restart resets the counts per topic.
///
/// A first load commits nothing until it accepts an input, so a corrected file still loads from its start. A stream,
/// such as a followed file, commits its dead letters once it has nothing more to read. A slow stream with only bad
/// inputs therefore stops after about 100 dead letters.
///
/// After such a stop, fix the cause and run the job again. Alternatively, the `skip` command makes those inputs dead
/// letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadLetterBudget {
    max_percent: u8,
    min_records: u64,
}

impl Default for DeadLetterBudget {
    fn default() -> Self {
        Self { max_percent: 90, min_records: 100 }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Tally {
    pub(super) inputs: u64,
    pub(super) rejected: u64,
    pub(super) rejected_by_sink: u64,
    /// The sink has blamed a record for at least one of its rejections.
    pub(super) is_explained: bool,
    pub(super) has_accepted_output: bool,
    /// The rejections are confined to one partition of a consumer group.
    pub(super) is_burst: bool,
}

/// Whether committing only dead letters would keep a corrected input from being loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// The job has accepted something before, or cannot wait for more input.
    Established,
    First,            // It has accepted nothing yet, and can wait for more input.
    FirstAndComplete, // It has accepted nothing yet, and the input has ended.
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Commit(RecentRejections),
    /// The checkpoint stays open until more input has arrived.
    Postpone,
    Stop {
        rejected: u64,
        records: u64,
    },
}

impl DeadLetterBudget {
    /// A budget that never stops a job.
    pub const fn unlimited() -> Self {
        Self { max_percent: 100, min_records: 0 }
    }

    /// The share of inputs that may be rejected. With 100 or more, the budget is [unlimited](Self::unlimited).
    #[must_use]
    pub const fn max_percent(mut self, percent: u8) -> Self {
        self.max_percent = percent;
        self
    }

    /// The number of inputs from which the share applies. The limits for rejections in a row scale with it.
    #[must_use]
    pub const fn min_records(mut self, count: u64) -> Self {
        self.min_records = count;
        self
    }

    pub(super) const fn limit(self, is_burst: bool) -> u64 {
        self.min_records.saturating_mul(if is_burst { BURST_FACTOR } else { 1 })
    }

    pub(super) fn is_over_share(self, rejected: u64, inputs: u64) -> bool {
        u128::from(rejected) * 100 > u128::from(inputs) * u128::from(self.max_percent)
    }

    /// Only a checkpoint that is bad in itself stops the job, so that it resumes once the cause is fixed.
    pub(super) fn evaluate(self, recent: RecentRejections, tally: Tally, load: Load) -> Verdict {
        if self.max_percent >= 100 {
            return Verdict::Commit(RecentRejections::default());
        }
        let inputs = recent.inputs.saturating_add(tally.inputs);
        let rejected = recent.rejected.saturating_add(tally.rejected);
        if self.is_over_share(tally.rejected, tally.inputs) && inputs >= self.limit(tally.is_burst) {
            return Verdict::Stop { rejected, records: inputs };
        }
        let is_sink_failing = tally.rejected_by_sink > 0 && !tally.has_accepted_output;
        let sink_streak =
            if tally.has_accepted_output { 0 } else { recent.sink_streak.saturating_add(tally.rejected_by_sink) };
        let max_unexplained = (self.min_records / MIN_UNEXPLAINED).max(MIN_UNEXPLAINED);
        if is_sink_failing
            && (sink_streak >= self.limit(tally.is_burst) || (!tally.is_explained && sink_streak >= max_unexplained))
        {
            return Verdict::Stop { rejected: sink_streak, records: sink_streak };
        }
        let accepts_nothing = is_sink_failing || (tally.inputs > 0 && tally.rejected == tally.inputs);
        match load {
            Load::FirstAndComplete if accepts_nothing => Verdict::Stop { rejected, records: inputs },
            Load::First if accepts_nothing && tally.inputs < MAX_POSTPONED_INPUTS => Verdict::Postpone,
            _ if self.is_over_share(rejected, inputs) => {
                Verdict::Commit(RecentRejections { inputs, rejected, sink_streak })
            }
            _ => Verdict::Commit(RecentRejections { inputs: 0, rejected: 0, sink_streak }),
        }
    }

    /// The stop that an earlier end of this checkpoint would cause. `rejected` has the index of each rejected input in
    /// ascending order, and whether the sink has rejected it.
    pub(super) fn find_earlier_stop(
        self,
        recent: RecentRejections,
        whole: Tally,
        rejected: impl Iterator<Item = (u64, bool)>,
    ) -> Option<Verdict> {
        let mut prefix = Tally { is_explained: whole.is_explained, ..Tally::default() };
        let mut stop = None;
        for (index, is_by_sink) in rejected {
            prefix.rejected += 1;
            prefix.rejected_by_sink += u64::from(is_by_sink);
            // The share is highest directly after a rejection, but it applies only from a minimum size.
            let minimum = self.min_records.saturating_sub(recent.inputs).max(index + 1);
            for inputs in [index + 1, minimum].into_iter().filter(|inputs| *inputs <= whole.inputs) {
                let tally = Tally { inputs, has_accepted_output: prefix.rejected < inputs, ..prefix };
                let verdict = self.evaluate(recent, tally, Load::Established);
                if matches!(verdict, Verdict::Stop { .. }) {
                    stop = Some(verdict);
                }
            }
        }
        stop
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unreadable(rejected: u64, inputs: u64) -> Tally {
        Tally { inputs, rejected, has_accepted_output: rejected < inputs, ..Tally::default() }
    }

    /// The index of the checkpoint that stops the job.
    fn stops_at(budget: DeadLetterBudget, tallies: impl IntoIterator<Item = Tally>) -> Option<usize> {
        let mut recent = RecentRejections::default();
        tallies.into_iter().position(|tally| match budget.evaluate(recent, tally, Load::Established) {
            Verdict::Commit(next) => {
                recent = next;
                false
            }
            _ => true,
        })
    }

    #[test]
    fn the_share_applies_to_one_large_checkpoint_or_to_many_small_ones() {
        let budget = DeadLetterBudget::default();
        let single =
            [(99, 99), (90, 100), (91, 100)].map(|(rejected, of)| stops_at(budget, [unreadable(rejected, of)]));
        assert_eq!(single, [None, None, Some(0)]);
        assert_eq!(stops_at(budget, [unreadable(1, 1); 200]), Some(99));
        assert_eq!(stops_at(budget, (0..1000).map(|n| unreadable(u64::from(n % 5 > 0), 1))), None);
        assert_eq!(stops_at(budget, [unreadable(99, 99), unreadable(0, 1), unreadable(1, 2)]), None, "fixed input");
        assert_eq!(stops_at(DeadLetterBudget::unlimited(), [unreadable(500, 500)]), None);
    }

    #[test]
    fn a_checkpoint_within_the_budget_can_start_with_a_part_that_exceeds_it() {
        let stop = |bad: std::ops::Range<u64>| {
            let whole = unreadable(bad.end - bad.start, 1000);
            let rejected = bad.map(|index| (index, false));
            DeadLetterBudget::default().find_earlier_stop(RecentRejections::default(), whole, rejected)
        };
        assert_eq!(stop(0..150), Some(Verdict::Stop { rejected: 150, records: 150 }));
        assert_eq!(stop(0..95), Some(Verdict::Stop { rejected: 95, records: 100 }));
        assert_eq!([stop(0..90), stop(50..200)], [None, None]);
    }

    #[test]
    fn filtered_inputs_do_not_hide_a_sink_that_accepts_nothing() {
        let budget = DeadLetterBudget::default();
        let half = Tally { inputs: 2, rejected: 1, rejected_by_sink: 1, ..Tally::default() };
        assert_eq!(stops_at(budget, [half; 200]), Some(9));
        assert_eq!(stops_at(budget, [Tally { is_explained: true, ..half }; 200]), Some(99));
        assert_eq!(stops_at(budget, [half, unreadable(0, 1)].repeat(200)), None);
    }

    #[test]
    fn a_first_load_commits_only_with_an_accepted_input() {
        let evaluate = |tally, load| DeadLetterBudget::default().evaluate(RecentRejections::default(), tally, load);
        assert_eq!(evaluate(unreadable(3, 3), Load::First), Verdict::Postpone);
        assert_eq!(evaluate(unreadable(3, 3), Load::FirstAndComplete), Verdict::Stop { rejected: 3, records: 3 });
        for healthy in [unreadable(2, 3), unreadable(0, 0), Tally { inputs: 9, rejected: 1, ..Tally::default() }] {
            assert_eq!(evaluate(healthy, Load::FirstAndComplete), Verdict::Commit(RecentRejections::default()));
        }
    }
}

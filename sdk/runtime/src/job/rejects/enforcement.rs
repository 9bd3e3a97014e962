//! Applies the dead-letter budget to the open checkpoint. A job is in its *first load* until it has accepted an input.
//! Committing only dead letters would then keep a corrected input from being loaded, so a checkpoint may wait for more.
//! `siblings` adds the counts of the process's other splits. In a *burst*, the rejections are concentrated in one of
//! several partitions. `RecentRejections` are the counts that carry over from earlier checkpoints.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{
    Rejects, Timing,
    budget::{Load, Tally, Verdict},
    causes::Causes,
    topics::{Finding, Topics},
};
use crate::{
    commit::RuntimeError,
    connector::position::RecentRejections,
    job::{Ended, JobError, progress::Totals},
};

impl Rejects {
    pub(super) fn load(&self, timing: Timing) -> Load {
        let can_wait = (self.config.is_bounded || !timing.is_idle) && !timing.is_full && !self.is_buffer_exceeded();
        match self.first_load {
            Some(_) if timing.ended == Some(Ended::EndOfInput) => Load::FirstAndComplete,
            Some(_) if can_wait => Load::First,
            _ => Load::Established,
        }
    }

    /// Applies the budget to the inputs that never reached the sink. `None` postpones the checkpoint.
    pub(in crate::job) fn check_budget(
        &self,
        open: Totals,
        timing: Timing,
    ) -> Result<Option<RecentRejections>, JobError> {
        let load = self.load(timing);
        // A search has postponed this first load, and `first_load` is the size at which to try again.
        let is_too_small = self.first_load.is_some_and(|inputs| open.records_in < inputs);
        if load == Load::First && timing.ended.is_none() && is_too_small {
            return Ok(None);
        }
        let tally = Tally {
            inputs: self.inputs_for_budget(open.records_in, open.rows_in),
            rejected: open.rejected,
            has_accepted_output: open.records_out > 0,
            ..Tally::default()
        };
        let by_sink = BTreeMap::new();
        let topics = self.topics(0..open.records_in as usize, &by_sink);
        self.enforce(self.recent, (tally, topics), &by_sink, load, || self.current.diverted_causes.clone())
    }

    pub(super) fn topics(&self, inputs: Range<usize>, by_sink: &BTreeMap<usize, RuntimeError>) -> Topics {
        if self.current.partitions.is_empty() {
            return Topics::default();
        }
        let diverted = self.current.diverted.iter().filter(|input| !by_sink.contains_key(input));
        Topics::of(&self.current.partitions, inputs, by_sink.keys().chain(diverted).copied())
    }

    /// Returns the counts to store with the commit, `None` to postpone it, or the error that stops the job. `by_sink`
    /// has the inputs that the sink has rejected.
    pub(super) fn enforce(
        &self,
        recent: RecentRejections,
        (tally, topics): (Tally, Topics),
        by_sink: &BTreeMap<usize, RuntimeError>,
        load: Load,
        causes: impl FnOnce() -> Causes,
    ) -> Result<Option<RecentRejections>, JobError> {
        let budget = self.config.budget;
        let finding = self.config.siblings.topics().evaluate(&topics, budget);
        // `skip` sees one partition at a time, so all that it finds would look like a burst.
        let is_burst = finding == Finding::Burst && self.config.allowance.is_none();
        let mut verdict = match finding {
            Finding::Exceeded { rejected, records } => Verdict::Stop { rejected, records },
            _ => budget.evaluate(recent, self.config.siblings.add_to(Tally { is_burst, ..tally }), load),
        };
        // The job may have stopped at a smaller checkpoint than `skip` takes.
        if self.config.allowance.is_some() && matches!(verdict, Verdict::Commit(_)) {
            let rejected: BTreeSet<&usize> = self.current.diverted.iter().chain(by_sink.keys()).collect();
            let rejected = rejected.into_iter().map(|input| (*input as u64, by_sink.contains_key(input)));
            verdict = budget.find_earlier_stop(recent, tally, rejected).unwrap_or(verdict);
        }
        // Once `skip` knows what to pass, the budget does not stop it. The verdict only shows when its run can end.
        if let Some(allowance) = self.config.allowance.as_ref().filter(|allowance| !allowance.permissions.is_empty()) {
            let is_exceeded = matches!(verdict, Verdict::Stop { .. });
            if allowance.permissions.exceeds_budget
                && (is_exceeded || !budget.is_over_share(tally.rejected, tally.inputs))
            {
                allowance.note_budget(is_exceeded); // `skip` ends once the job is within its budget again.
            }
            return Ok(Some(RecentRejections::default()));
        }
        match verdict {
            Verdict::Commit(recent) => Ok(Some(recent)),
            Verdict::Postpone => Ok(None),
            Verdict::Stop { rejected, records } => {
                let cause = causes().most_common();
                let position = self.last_letter_position.clone();
                Err(JobError::TooManyRejected { rejected, records, cause, position })
            }
        }
    }
}

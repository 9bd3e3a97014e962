//! Plans the moves of `seek`, except for the return to the destination.

use super::{
    SeekTarget,
    consent::Consent,
    moves::{Move, move_error, resolving},
    operator::{Operator, Part},
};
use crate::{
    connector::Rows,
    job::{JobError, Relocate, Relocation},
};

const MAY_HAVE_PASSED: &str = "the job was running, so it may have passed this cursor since you chose it. Run `pause`, \
    compare the cursor with `status`, and repeat the command with --forward";
const OVERLAP: &str = "the file is not new: it has records that were already written. To continue after those, use \
    `accept`. Only if it is a new delivery, to write all its records, use `seek --to start`";

impl Operator {
    /// `seek --to initial`. `has_started` says whether any part of the job has a position of its source.
    pub(super) async fn plan_initial(&mut self, part: &mut Part, has_started: bool) -> Result<Option<Move>, JobError> {
        // Output or state that the job has left elsewhere shows that this is no first deploy.
        self.check_problem(part).await?;
        let is_of_other_source = part.position().is_err();
        // The table may get rows before the job's first run, so a new job always stores its start.
        if has_started || !(part.lacks_state || is_of_other_source || part.found.last.is_none()) {
            return Ok(None);
        }
        let relocation = Relocation::back(None, "starts where the program says, like a new job");
        let mut planned = self.plan_move(part, "seek", Some(relocation), true).await?;
        if let Some(planned) = planned.as_mut().filter(|_| part.lacks_state) {
            planned.effect += "; if the job has run before, its earlier input is applied a second time";
        }
        Ok(resolving(part, planned, true))
    }

    pub(super) async fn plan_seek(&mut self, part: &mut Part, target: &SeekTarget) -> Result<Option<Move>, JobError> {
        let request = match target {
            SeekTarget::End => Relocate::End,
            SeekTarget::Time(time) => Relocate::Time(*time),
            SeekTarget::At(text) => Relocate::At(text.clone()),
            SeekTarget::Next => Relocate::Next,
            SeekTarget::Start | SeekTarget::Initial | SeekTarget::Destination => Relocate::Start,
        };
        // Another kind of source may have stored the position. Any move may then repeat input.
        let committed = part.position().ok();
        let is_start = request == Relocate::Start;
        let mut relocation = match &mut part.source {
            Some(source) => {
                source.relocate(&request, committed.as_ref().and_then(Option::as_ref)).await.map_err(move_error)?
            }
            None => None,
        };
        let is_stopped = part.found.problem.is_some()
            || part.found.undecided.is_some()
            || part.lacks_state
            || part.other_name.is_some();
        if is_start && relocation.is_none() && (committed.is_none() || is_stopped) {
            relocation = Some(Relocation::back(None, "starts from the beginning"));
        }
        if relocation.is_none() && part.lacks_state && request != Relocate::Next {
            // The target is the start, as is the end of an empty input. It must be stored all the same.
            relocation = Some(Relocation::back(None, "starts from the beginning"));
        }
        let is_declared_forward =
            self.request.options.is_forward && relocation.as_ref().is_some_and(|relocation| relocation.is_unordered);
        if let Some(relocation) = relocation.as_mut().filter(|_| is_declared_forward) {
            if self.may_have_moved() {
                return Err(JobError::Command(MAY_HAVE_PASSED.to_owned()));
            }
            if let Some(position) = relocation.position_if_forward.take() {
                relocation.position = Some(position);
            }
            relocation.repeats = false;
            relocation.effect += "; --forward declares that it repeats none";
        }
        if committed.is_none() {
            relocation.iter_mut().for_each(|relocation| relocation.repeats = true);
        }
        let is_overlap = request == Relocate::Next && relocation.as_ref().is_some_and(|relocation| relocation.repeats);
        if is_overlap && self.job.rows().await != Rows::Keyed {
            return Err(JobError::Command(OVERLAP.to_owned()));
        }
        let repeats = relocation.as_ref().is_some_and(|relocation| relocation.repeats);
        let mut planned = self.plan_move(part, "seek", relocation, is_start).await?;
        if let Some(planned) = &mut planned {
            planned.is_declared_forward = is_declared_forward;
        }
        let mut planned = resolving(part, planned, is_start);
        if let Some(planned) = planned.as_mut().filter(|_| repeats)
            && self.job.rows().await == Rows::Appended
        {
            planned.effect += "; output that the destination still has is written a second time";
        }
        let has_own_start = part.source.as_ref().is_some_and(|source| source.capabilities().states_its_start());
        if let Some(planned) = planned.as_mut().filter(|_| is_start && has_own_start && part.lacks_state) {
            planned.effect +=
                ". This is not where the program starts; for a first deploy, use `seek --to initial` instead";
        }
        Ok(planned)
    }

    /// Whether the job has been running since the operator chose a position.
    fn may_have_moved(&self) -> bool {
        match self.consent {
            Consent::Preview => true,
            Consent::Inline | Consent::Pending => self.copies.as_ref().is_some_and(|copies| copies.had_owner),
            // The confirmed effect has the position.
            Consent::Given(_) => false,
        }
    }
}

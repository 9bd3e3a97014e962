//! Plans the moves of `seek`, except for the return to the destination. A part `lacks_state` if the destination should
//! hold its state, but has only output. `History` says whether the transform's state and unpublished commits stay.
//! `resolving` adds the repair of the part's problem, and `resolve_in_place` plans that repair alone.

use super::{
    SeekTarget,
    consent::Consent,
    operator::Operator,
    part::Part,
    planned::{History, Move, move_error, resolve_in_place},
};
use crate::{
    connector::{Rows, erased::Position},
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
        // The table may get rows before the job's first run, so a new job always stores its start.
        let lacks_position = part.lacks_state || is_of_other_source(part) || part.found.last.is_none();
        if has_started || !lacks_position {
            return Ok(None);
        }
        let relocation = Relocation::back(None, "starts where the program says, like a new job");
        let mut planned = self.plan_move(part, "seek", relocation, History::Discard).await?;
        if part.lacks_state {
            planned.effect += "; if the job has run before, its earlier input is applied a second time";
        }
        Ok(Some(planned.resolving(part, History::Discard)))
    }

    pub(super) async fn plan_seek(&mut self, part: &mut Part, target: &SeekTarget) -> Result<Option<Move>, JobError> {
        let request = match target {
            SeekTarget::End => Relocate::End,
            SeekTarget::Time(time) => Relocate::Time(*time),
            SeekTarget::At(text) => Relocate::At(text.clone()),
            SeekTarget::Next => Relocate::Next,
            SeekTarget::Start | SeekTarget::Initial | SeekTarget::Destination => Relocate::Start,
        };
        let is_start = request == Relocate::Start;
        let Some(mut relocation) = find_relocation(part, &request).await? else { return Ok(resolve_in_place(part)) };
        let is_declared_forward = self.request.options.is_forward && relocation.is_unordered;
        if is_declared_forward {
            if self.may_have_moved() {
                return Err(JobError::Command(MAY_HAVE_PASSED.to_owned()));
            }
            if let Some(position) = relocation.position_if_forward.take() {
                relocation.position = Some(position);
            }
            relocation.repeats = false;
            relocation.effect += "; --forward declares that it repeats none";
        }
        // Any move may repeat input if the stored position cannot be compared with the new one.
        relocation.repeats |= is_of_other_source(part);
        let repeats = relocation.repeats;
        let is_overlap = request == Relocate::Next && repeats;
        if is_overlap && self.job.rows().await != Rows::Keyed {
            return Err(JobError::Command(OVERLAP.to_owned()));
        }
        let history = if is_start { History::Discard } else { History::Keep };
        let mut planned = self.plan_move(part, "seek", relocation, history).await?.resolving(part, history);
        planned.is_declared_forward = is_declared_forward;
        if repeats && self.job.rows().await == Rows::Appended {
            planned.effect += "; output that the destination still has is written a second time";
        }
        let has_own_start = part.source.as_ref().is_some_and(|source| source.capabilities().states_its_start());
        if is_start && has_own_start && part.lacks_state {
            planned.effect +=
                ". This is not where the program starts; for a first deploy, use `seek --to initial` instead";
        }
        Ok(Some(planned))
    }

    /// Whether the job has been running since the operator chose a position.
    fn may_have_moved(&self) -> bool {
        match self.consent {
            Consent::Preview => true, // The owner is still working.
            // The plan is not confirmed yet.
            Consent::Inline | Consent::Pending => self.copies.as_ref().is_some_and(|copies| copies.had_owner),
            // The confirmed effect has the position.
            Consent::Given(_) => false,
        }
    }
}

/// Whether another kind of source has stored the position, so that this one cannot decode it.
fn is_of_other_source(part: &Part) -> bool {
    part.position().is_err()
}

/// Requests the new position from the source. `None` if the part is already there, and need not store that.
async fn find_relocation(part: &mut Part, request: &Relocate) -> Result<Option<Relocation<Position>>, JobError> {
    let committed = part.position().ok().flatten();
    if let Some(source) = &mut part.source
        && let Some(relocation) = source.relocate(request, committed.as_ref()).await.map_err(move_error)?
    {
        return Ok(Some(relocation));
    }
    let is_stopped = part.found.problem.is_some() || part.found.undecided.is_some() || part.other_name.is_some();
    let must_store_start = match request {
        Relocate::Start => part.lacks_state || is_stopped || is_of_other_source(part),
        Relocate::Next => false,
        // The target is the start, as is the end of an empty input. It must be stored all the same.
        _ => part.lacks_state,
    };
    Ok(must_store_start.then(|| Relocation::back(None, "starts from the beginning")))
}

//! `retire`: declares that a participant is gone, so that no transaction waits for its acknowledgement.

use ratified_protocol::{
    ClientName, OperatorActionKind, ParticipantAnswer, ParticipantName, Preview, SubjectState, TxnId,
};

use super::{ActionPlan, consequences};
use crate::{
    requests::context::{Rejection, Step},
    types::{Answer, OperatorRequest, ParticipantRecord, Ticket},
    waiting::PagedRequest,
};

impl Step<'_> {
    /// Declares a vanished participant gone: nothing waits for it any more, and nothing new may name it.
    ///
    /// What it takes part in it has still to leave, page by page; the answer leaves after the last one.
    pub(super) fn retire(&mut self, ticket: Ticket, name: &ParticipantName, operate: &OperatorRequest) {
        match self.begin_retirement(name, operate) {
            Ok(Some(answer)) => self.reply_at_latest_revision(ticket, Answer::Participant(answer)),
            Ok(None) => self.run_paged(PagedRequest::Retire { ticket: Some(ticket), participant: name.clone() }),
            Err(refusal) => self.reply(ticket, Err(refusal)),
        }
    }

    /// The answer, if that is all.
    fn begin_retirement(
        &mut self,
        name: &ParticipantName,
        operate: &OperatorRequest,
    ) -> Result<Option<ParticipantAnswer>, Rejection> {
        let record = ParticipantRecord { retired: true, reason: operate.reason.clone() };
        let judged = self.plan_participant_action(name, OperatorActionKind::Retire);
        let tried = self.apply_or_preview(operate, judged, |book| book.set_participant(name, record))?;
        Ok(tried.is_some().then(|| self.participant_response_with_preview(name, tried)))
    }

    pub(super) fn plan_participant_action(&self, name: &ParticipantName, kind: OperatorActionKind) -> ActionPlan {
        let standing = |is_retired| if is_retired { SubjectState::Retired } else { SubjectState::Active };
        let before = standing(self.state().is_retired(name));
        let after = standing(kind == OperatorActionKind::Retire);
        let affected = if kind == OperatorActionKind::Retire { self.state().membership_count(name) as u64 } else { 0 };
        let means = match kind {
            _ if before == after => consequences::NO_CHANGE.to_owned(),
            OperatorActionKind::Retire => consequences::retire(std::slice::from_ref(name), Some(affected)),
            _ => consequences::REINSTATE.to_owned(),
        };
        ActionPlan { kind, before, after, affected, consequence: means }
    }

    pub(super) fn participant_response_with_preview(
        &self,
        name: &ParticipantName,
        tried: Option<Box<Preview>>,
    ) -> ParticipantAnswer {
        let mut answer = self.participant_response(name);
        answer.dry_run = tried;
        answer
    }

    /// A retired participant leaves some of the transactions it takes part in; whether there are more. One that was
    /// reinstated meanwhile stays in those that are left.
    pub(crate) fn retire_next_page(&mut self, name: &ParticipantName) -> bool {
        for _ in 0..self.entries_per_step() {
            if !self.state().is_retired(name) {
                return false;
            }
            let Some((client, id)) = self.state().first_membership(name) else { return false };
            self.drop_participant(name, &client, id);
        }
        self.state().is_retired(name) && self.state().first_membership(name).is_some()
    }

    fn drop_participant(&mut self, name: &ParticipantName, client: &ClientName, id: TxnId) {
        let left = self.update(|book| book.update_txn(client, id, |txn| txn.retire_participant(name)));
        if left.is_none() {
            // One bad entry must never stop the rest.
            self.update(|book| book.drop_stray_membership(name, client, id));
        }
    }

    pub(crate) fn participant_response(&self, name: &ParticipantName) -> ParticipantAnswer {
        let record = self.state().participant(name);
        let reason = record.and_then(|r| r.reason.clone()).map(String::from);
        ParticipantAnswer::new(name.clone(), record.is_some_and(|r| r.retired), reason)
    }
}

//! `retire`: an operator declares that a participant, such as a sink, is permanently gone.
//!
//! 1. The participant is marked as retired, so that no new transaction can use it. `reinstate` reverses this.
//! 2. It is removed from its unfinished transactions, which stop waiting for its acknowledgement. Each step of the
//!    state machine handles a bounded number of them, called a *page* (`requests/paging.rs`). The response follows the
//!    last page.

use ratified_protocol::{ClientName, OperatorActionKind, ParticipantName, ParticipantResponse, SubjectState, TxnId};

use super::{ActionPlan, consequences};
use crate::{
    requests::context::Step,
    types::{MachineResponse, OperatorRequest, ParticipantRecord, Ticket},
    waiting::PagedRequest,
};

impl Step<'_> {
    /// Handles `retire`. `ticket` is the request's id, by which the response is routed.
    pub(super) fn retire(&mut self, ticket: Ticket, name: &ParticipantName, request: &OperatorRequest) {
        let record = ParticipantRecord { retired: true, reason: request.reason.clone() };
        let plan = self.plan_participant_action(name, OperatorActionKind::Retire);
        match self.apply_or_preview(request, plan, |state| state.set_participant(name, record)) {
            Ok(Some(preview)) => {
                let mut response = self.participant_response(name);
                response.dry_run = Some(preview);
                self.reply_at_latest_revision(ticket, MachineResponse::Participant(response));
            }
            // This calls `retire_next_page` until it is done, and then responds.
            Ok(None) => self.run_paged(PagedRequest::Retire { ticket: Some(ticket), participant: name.clone() }),
            Err(rejection) => self.reply(ticket, Err(rejection)),
        }
    }

    pub(super) fn plan_participant_action(&self, name: &ParticipantName, kind: OperatorActionKind) -> ActionPlan {
        let is_retiring = kind == OperatorActionKind::Retire;
        let before = if self.state().is_retired(name) { SubjectState::Retired } else { SubjectState::Active };
        let after = if is_retiring { SubjectState::Retired } else { SubjectState::Active };
        // A *membership* is an index entry that links the participant to one of its unfinished transactions.
        let affected = if is_retiring { self.state().membership_count(name) as u64 } else { 0 };
        let consequence = if before == after {
            consequences::NO_CHANGE.to_owned()
        } else if is_retiring {
            consequences::retire(std::slice::from_ref(name), Some(affected))
        } else {
            consequences::REINSTATE.to_owned()
        };
        ActionPlan { kind, before, after, affected, consequence }
    }

    /// Removes a retired participant from one page of its transactions. Returns whether more remain.
    ///
    /// If an operator reinstates the participant between pages, it stays in the remaining transactions.
    pub(crate) fn retire_next_page(&mut self, name: &ParticipantName) -> bool {
        for _ in 0..self.entries_per_step() {
            if !self.state().is_retired(name) {
                return false;
            }
            let Some((client, id)) = self.state().first_membership(name) else { return false };
            self.remove_participant_from_txn(name, &client, id);
        }
        self.state().is_retired(name) && self.state().first_membership(name).is_some()
    }

    fn remove_participant_from_txn(&mut self, name: &ParticipantName, client: &ClientName, id: TxnId) {
        let updated = self.update(|state| state.update_txn(client, id, |txn| txn.retire_participant(name)));
        if updated.is_none() {
            // Only a bug leaves an index entry without a transaction. Drop it, so that it cannot block the others.
            self.update(|state| state.drop_stray_membership(name, client, id));
        }
    }

    pub(crate) fn participant_response(&self, name: &ParticipantName) -> ParticipantResponse {
        let record = self.state().participant(name);
        let is_retired = record.is_some_and(|record| record.retired);
        let reason = record.and_then(|record| record.reason.clone()).map(String::from);
        ParticipantResponse::new(name.clone(), is_retired, reason)
    }
}

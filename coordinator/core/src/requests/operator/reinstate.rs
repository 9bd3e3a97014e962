//! `reinstate`: an operator allows new transactions to use a participant, such as a sink, again, after `retire`
//! declared it gone.
//!
//! The participant does not rejoin the transactions from which `retire` removed it.

use ratified_protocol::{OperatorActionKind, ParticipantName, ParticipantResponse};

use crate::{
    requests::context::{Rejection, Step},
    types::{OperatorRequest, ParticipantRecord},
};

impl Step<'_> {
    pub(super) fn reinstate(
        &mut self,
        name: &ParticipantName,
        request: &OperatorRequest,
    ) -> Result<ParticipantResponse, Rejection> {
        let record = ParticipantRecord { retired: false, reason: request.reason.clone() };
        let plan = self.plan_participant_action(name, OperatorActionKind::Reinstate);
        // A dry run only returns a preview. Otherwise this stores the record, audits the action and returns `None`.
        let preview = self.apply_or_preview(request, plan, |state| state.set_participant(name, record))?;
        let mut response = self.participant_response(name);
        response.dry_run = preview;
        Ok(response)
    }
}

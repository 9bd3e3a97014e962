//! `reinstate`: an operator allows new transactions to use a participant again, after `retire` declared it gone.
//!
//! The participant does not rejoin the transactions from which `retire` removed it.

use ratified_protocol::{OperatorActionKind, ParticipantAnswer, ParticipantName};

use crate::{
    requests::context::{Rejection, Step},
    types::{OperatorRequest, ParticipantRecord},
};

impl Step<'_> {
    pub(super) fn reinstate(
        &mut self,
        name: &ParticipantName,
        request: &OperatorRequest,
    ) -> Result<ParticipantAnswer, Rejection> {
        let record = ParticipantRecord { retired: false, reason: request.reason.clone() };
        let plan = self.plan_participant_action(name, OperatorActionKind::Reinstate);
        let preview = self.apply_or_preview(request, plan, |state| state.set_participant(name, record))?;
        let mut response = self.participant_response(name);
        response.dry_run = preview;
        Ok(response)
    }
}

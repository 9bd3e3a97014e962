//! `reinstate`: allows new transactions to use a retired participant again.

use ratified_protocol::{OperatorActionKind, ParticipantAnswer, ParticipantName};

use crate::{
    requests::context::{Rejection, Step},
    types::{OperatorRequest, ParticipantRecord},
};

impl Step<'_> {
    /// Takes a retired participant back; transactions it was dropped from stay as they are.
    pub(super) fn reinstate(
        &mut self,
        name: &ParticipantName,
        operate: &OperatorRequest,
    ) -> Result<ParticipantAnswer, Rejection> {
        let record = ParticipantRecord { retired: false, reason: operate.reason.clone() };
        let judged = self.plan_participant_action(name, OperatorActionKind::Reinstate);
        let tried = self.apply_or_preview(operate, judged, |book| book.set_participant(name, record))?;
        Ok(self.participant_response_with_preview(name, tried))
    }
}

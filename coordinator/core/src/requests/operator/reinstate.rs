//! TODO

use ratified_protocol::{ActKind, ParticipantAnswer, ParticipantName};

use crate::{
    requests::context::{Refusal, Step},
    types::{Operate, ParticipantRecord},
};

impl Step<'_> {
    /// Takes a retired participant back; transactions it was dropped from stay as they are.
    pub(super) fn reinstate(
        &mut self,
        name: &ParticipantName,
        operate: &Operate,
    ) -> Result<ParticipantAnswer, Refusal> {
        let record = ParticipantRecord { retired: false, reason: operate.reason.clone() };
        let judged = self.judge_participant(name, ActKind::Reinstate);
        let tried = self.perform(operate, judged, |book| book.set_participant(name, record))?;
        Ok(self.answer_with(name, tried))
    }
}

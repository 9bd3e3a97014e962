//! retire and reinstate: participants that are gone, and that come back.

use ratified_protocol::{ActKind, ClientName, ParticipantAnswer, ParticipantName, Preview, Standing, TxnId};

use super::{Judged, consequences};
use crate::{
    requests::context::{Refusal, Step},
    types::{Answer, Operate, ParticipantRecord, Ticket},
    waiting::Paged,
};

impl Step<'_> {
    /// Declares a vanished participant gone: nothing waits for it any more, and nothing new may name it.
    ///
    /// What it takes part in it has still to leave, page by page; the answer leaves after the last one.
    pub(super) fn retire(&mut self, ticket: Ticket, name: &ParticipantName, operate: &Operate) {
        match self.begin_retirement(name, operate) {
            Ok(Some(answer)) => self.reply_now(ticket, Answer::Participant(answer)),
            Ok(None) => self.go_on(Paged::Retire { ticket: Some(ticket), participant: name.clone() }),
            Err(refusal) => self.reply(ticket, Err(refusal)),
        }
    }

    /// The answer, if that is all.
    fn begin_retirement(
        &mut self,
        name: &ParticipantName,
        operate: &Operate,
    ) -> Result<Option<ParticipantAnswer>, Refusal> {
        let record = ParticipantRecord { retired: true, reason: operate.reason.clone() };
        let judged = self.judge_participant(name, ActKind::Retire);
        let tried = self.perform(operate, judged, |book| book.set_participant(name, record))?;
        Ok(tried.is_some().then(|| self.answer_with(name, tried)))
    }

    pub(super) fn judge_participant(&self, name: &ParticipantName, kind: ActKind) -> Judged {
        let standing = |is_retired| if is_retired { Standing::Retired } else { Standing::Active };
        let before = standing(self.book().is_retired(name));
        let after = standing(kind == ActKind::Retire);
        let affected = if kind == ActKind::Retire { self.book().membership_count(name) as u64 } else { 0 };
        let means = match kind {
            _ if before == after => consequences::NOTHING.to_owned(),
            ActKind::Retire => consequences::retire(std::slice::from_ref(name), Some(affected)),
            _ => consequences::REINSTATE.to_owned(),
        };
        Judged { kind, before, after, affected, means }
    }

    pub(super) fn answer_with(&self, name: &ParticipantName, tried: Option<Box<Preview>>) -> ParticipantAnswer {
        let mut answer = self.participant_answer(name);
        answer.dry_run = tried;
        answer
    }

    /// A retired participant leaves some of the transactions it takes part in; whether there are more. One that was
    /// reinstated meanwhile stays in those that are left.
    pub(crate) fn leave_page(&mut self, name: &ParticipantName) -> bool {
        for _ in 0..self.page_len() {
            if !self.book().is_retired(name) {
                return false;
            }
            let Some((client, id)) = self.book().first_membership(name) else { return false };
            self.drop_participant(name, &client, id);
        }
        self.book().is_retired(name) && self.book().first_membership(name).is_some()
    }

    fn drop_participant(&mut self, name: &ParticipantName, client: &ClientName, id: TxnId) {
        let left = self.enter(|book| book.change(client, id, |txn| txn.leave(name)));
        if left.is_none() {
            // One bad entry must never stop the rest.
            self.enter(|book| book.drop_stray_membership(name, client, id));
        }
    }

    pub(crate) fn participant_answer(&self, name: &ParticipantName) -> ParticipantAnswer {
        let record = self.book().participant(name);
        let reason = record.and_then(|r| r.reason.clone()).map(String::from);
        ParticipantAnswer::new(name.clone(), record.is_some_and(|r| r.retired), reason)
    }
}

//! Operator actions, and the list of stuck transactions that suggests them.
//!
//! 1. The action's handler validates the request and builds an [`ActionPlan`].
//! 2. A dry run returns that plan as a preview, and changes nothing.
//! 3. Otherwise the change and its audit record, which says who acted and why, are written in one batch.
//!
//! `consequences.rs` has the sentences that explain each action to the operator.

mod accept;
mod backup;
mod consequences;
mod forget;
mod reinstate;
mod resolve;
mod retire;
mod stuck;

use ratified_protocol::{Code, OperatorActionKind, ParticipantName, Preview, Problem, SubjectState};

use super::context::{Rejection, Step};
use crate::{
    state::State,
    types::{Answer, AuditRecord, OperatorAction, OperatorRequest, Revision, SubjectRecord, Ticket},
};

/// What retiring a participant does that is in so many unfinished transactions: for those who add up what several partitions
/// say.
pub fn describe_retirement(name: &ParticipantName, transactions: u64) -> String {
    consequences::retire(std::slice::from_ref(name), Some(transactions))
}

/// What an act comes to: where its subject stands, and where it will.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ActionPlan {
    kind: OperatorActionKind,
    before: SubjectState,
    after: SubjectState,
    /// How many transactions or outcomes it concerns.
    affected: u64,
    /// What it does to the job.
    consequence: String,
}

impl ActionPlan {
    /// Whether there is anything left to do.
    fn has_effect(&self) -> bool {
        self.before != self.after
    }

    fn preview(self) -> Box<Preview> {
        Box::new(Preview::new(self.kind, self.before, self.after, self.affected, self.consequence))
    }
}

impl Step<'_> {
    /// An operator's call.
    pub(crate) fn dispatch_operator_action(&mut self, ticket: Ticket, operate: &OperatorRequest) {
        match &operate.act {
            OperatorAction::Resolve { client, txn_id, outcome, if_state } => {
                let result = self.resolve(client, *txn_id, (*outcome, *if_state), operate);
                self.reply_txn(ticket, result);
            }
            OperatorAction::Retire(participant) => self.retire(ticket, participant, operate),
            OperatorAction::Reinstate(participant) => {
                let result = self.reinstate(participant, operate);
                let after = self.state().revision();
                self.reply(ticket, result.map(|answer| (Answer::Participant(answer), after)));
            }
            OperatorAction::Accept(client) => {
                let result = self.accept(client, operate);
                let after = self.state().revision();
                self.reply(ticket, result.map(|item| (Answer::Client(Box::new(item)), after)));
            }
            OperatorAction::Forget(client) => self.forget(ticket, client, operate),
            OperatorAction::Backup(_) => {
                let result = self.record_backup(operate);
                self.reply(ticket, result.map(|(record, after)| (Answer::Audit(record), after)));
            }
        }
    }

    /// Does what was judged, with its record, if there is anything to do. If it is only tried, this says what it would do.
    fn apply_or_preview(
        &mut self,
        operate: &OperatorRequest,
        judged: ActionPlan,
        change: impl FnOnce(&mut State),
    ) -> Result<Option<Box<Preview>>, Rejection> {
        if judged.has_effect() {
            self.check_audit_capacity()?;
        }
        if operate.is_dry_run {
            return Ok(Some(judged.preview()));
        }
        if judged.has_effect() {
            self.record_action(operate, &judged);
            self.update(change);
        }
        Ok(None)
    }

    /// The revision of an answer that depends on everything that has happened.
    pub(super) const fn latest_revision(&self) -> Revision {
        self.state().revision()
    }

    /// Refuses an act for which no record can make room.
    fn check_audit_capacity(&self) -> Result<(), Rejection> {
        if self.state().has_audit_capacity() {
            return Ok(());
        }
        let most = self.state().limits().max_audit_records;
        let detail = format!(
            "the audit log is full: {most} actions were recorded in the last 24 hours; raise \
                 max_audit_records or retry later"
        );
        Err(Rejection { problem: Problem::new(Code::Overloaded, detail), depends_on: self.latest_revision() })
    }

    /// Records an act in the batch of what it changes. The caller must have asked whether there is room.
    fn record_action(&mut self, operate: &OperatorRequest, judged: &ActionPlan) {
        let act = AuditRecord {
            time: self.now().wall,
            at: self.state().uptime(),
            act: judged.kind,
            subject: subject(&operate.act),
            by: operate.by.clone(),
            reason: operate.reason.clone(),
            before: judged.before,
            after: judged.after,
            affected: judged.affected,
        };
        let number = self.update(|book| book.append_audit_record(act.clone()));
        self.log_operator_action(number, act);
    }
}

fn subject(act: &OperatorAction) -> SubjectRecord {
    match act {
        OperatorAction::Resolve { client, txn_id, .. } => SubjectRecord::Transaction(client.clone(), *txn_id),
        OperatorAction::Retire(name) | OperatorAction::Reinstate(name) => SubjectRecord::Participant(name.clone()),
        OperatorAction::Forget(client) | OperatorAction::Accept(client) => SubjectRecord::Client(client.clone()),
        OperatorAction::Backup(store) => SubjectRecord::Store(store.clone()),
    }
}

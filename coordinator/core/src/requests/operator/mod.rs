//! Operator actions, and the list of stuck transactions that suggests them.
//!
//! 1. The action's handler validates the request and builds an [`ActionPlan`].
//! 2. A dry run returns that plan as a preview, and changes nothing.
//! 3. Otherwise the change is written atomically with an audit record of who requested it and why.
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
    types::{AuditRecord, MachineResponse, OperatorAction, OperatorRequest, SubjectRecord, Ticket},
};

/// Describes the effect of retiring a participant that has this many unfinished transactions.
///
/// A coordinator with several partitions calls it with the sum of the partitions' counts.
pub fn describe_retirement(name: &ParticipantName, transactions: u64) -> String {
    consequences::retire(std::slice::from_ref(name), Some(transactions))
}

/// The effect that an action would have on its subject: a transaction, a client, a participant or the store.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ActionPlan {
    kind: OperatorActionKind,
    before: SubjectState,
    after: SubjectState,
    /// The number of transactions or outcomes that the action affects.
    affected: u64,
    /// A sentence that explains to the operator how the action affects the job.
    consequence: String,
}

impl ActionPlan {
    /// Returns `false` if the subject is already in the target state, as it is when an action is retried.
    fn has_effect(&self) -> bool {
        self.before != self.after
    }

    fn into_preview(self) -> Box<Preview> {
        Box::new(Preview::new(self.kind, self.before, self.after, self.affected, self.consequence))
    }
}

impl Step<'_> {
    /// Passes an operator action to its handler. `retire` and `forget` may take several steps, so they send their own
    /// responses.
    pub(crate) fn dispatch_operator_action(&mut self, ticket: Ticket, request: &OperatorRequest) {
        match &request.action {
            OperatorAction::Resolve { client, txn_id, outcome, if_state } => {
                let result = self.run_txn_call(client, *txn_id, |step, client| {
                    step.resolve(client, *txn_id, *outcome, *if_state, request)
                });
                self.reply_txn(ticket, result);
            }
            OperatorAction::Retire(participant) => self.retire(ticket, participant, request),
            OperatorAction::Reinstate(participant) => {
                let result = self.reinstate(participant, request);
                self.reply_result_at_latest_revision(ticket, result.map(MachineResponse::Participant));
            }
            OperatorAction::Accept(client) => {
                let result = self.accept(client, request);
                self.reply_result_at_latest_revision(
                    ticket,
                    result.map(|item| MachineResponse::Client(Box::new(item))),
                );
            }
            OperatorAction::Forget(client) => self.forget(ticket, client, request),
            OperatorAction::Backup(_) => {
                let result = self.record_backup(request);
                self.reply_result_at_latest_revision(ticket, result.map(MachineResponse::Audit));
            }
        }
    }

    /// Returns the plan's preview if the request is a dry run. Otherwise audits the action, applies `change` and
    /// returns `None`. An action without effect is neither audited nor applied.
    fn apply_or_preview(
        &mut self,
        request: &OperatorRequest,
        plan: ActionPlan,
        change: impl FnOnce(&mut State),
    ) -> Result<Option<Box<Preview>>, Rejection> {
        // A dry run is checked too, so that it fails whenever the real action would.
        if plan.has_effect() {
            self.check_audit_capacity()?;
        }
        if request.is_dry_run {
            return Ok(Some(plan.into_preview()));
        }
        if plan.has_effect() {
            self.record_action(request, &plan);
            self.update(change);
        }
        Ok(None)
    }

    /// Rejects the action if the audit log is full and its oldest record is too recent to remove.
    fn check_audit_capacity(&self) -> Result<(), Rejection> {
        if self.state().has_audit_capacity() {
            return Ok(());
        }
        let limit = self.state().limits().max_audit_records;
        let detail = format!(
            "the audit log is full: {limit} actions were recorded in the last 24 hours; raise \
                 max_audit_records or retry later"
        );
        Err(Rejection { problem: Problem::new(Code::Overloaded, detail), depends_on: self.latest_revision() })
    }

    /// Appends the action to the audit log and logs it. The caller must have checked the audit log's capacity.
    fn record_action(&mut self, request: &OperatorRequest, plan: &ActionPlan) {
        let record = AuditRecord {
            time: self.now().wall,
            at: self.state().uptime(),
            action: plan.kind,
            subject: subject_of(&request.action),
            by: request.by.clone(),
            reason: request.reason.clone(),
            before: plan.before,
            after: plan.after,
            affected: plan.affected,
        };
        let number = self.update(|state| state.append_audit_record(record.clone()));
        self.log_operator_action(number, record);
    }
}

fn subject_of(action: &OperatorAction) -> SubjectRecord {
    match action {
        OperatorAction::Resolve { client, txn_id, .. } => SubjectRecord::Transaction(client.clone(), *txn_id),
        OperatorAction::Retire(name) | OperatorAction::Reinstate(name) => SubjectRecord::Participant(name.clone()),
        OperatorAction::Forget(client) | OperatorAction::Accept(client) => SubjectRecord::Client(client.clone()),
        OperatorAction::Backup(store) => SubjectRecord::Store(store.clone()),
    }
}

//! Checks that one step of the state machine, which handles a request or a background sweep, made only permitted
//! changes. The checks use the step's input, its effects, and the records before and after it.

use std::collections::{BTreeMap, BTreeSet};

use ratified_core::{Effect, Limits, OutcomeRecord, Transition};
use ratified_protocol::{ClientName, EndReason, Outcome, TxnId, TxnState};

use super::{
    commands::Op,
    snapshot::{Snapshot, TxnKey},
};

/// The input of a step, as far as the checks need it. An `epoch` of `None` means that the request has none.
#[derive(Debug, Clone)]
pub(super) enum StepInput {
    /// One operation on the transaction `key`, which is a client name and a transaction id.
    Txn {
        key: TxnKey,
        op: Op,
        epoch: Option<u64>,
    },
    /// One request with several operations.
    Batch {
        client: ClientName,
        items: Vec<(TxnId, Op)>,
        epoch: Option<u64>,
    },
    Open(ClientName),
    /// An operator's request to delete a client's history. The client is then *forgotten*: only a tombstone remains.
    Forget(ClientName),
    /// The next page of a request that takes several steps. It may complete a `forget` of one of these clients.
    PagedRequests(BTreeSet<ClientName>),
    Other,
}

impl StepInput {
    /// Returns whether the input has an operation on this transaction that satisfies `predicate`, which also receives
    /// the operation's epoch.
    fn has_op(&self, key: &TxnKey, predicate: impl Fn(&Op, Option<u64>) -> bool) -> bool {
        match self {
            Self::Txn { key: target, op, epoch } => target == key && predicate(op, *epoch),
            Self::Batch { client, items, epoch } => {
                *client == key.0 && items.iter().any(|(id, op)| *id == key.1 && predicate(op, *epoch))
            }
            _ => false,
        }
    }
}

/// One step, as observed from outside the state machine.
pub(super) struct ObservedStep<'a> {
    pub(super) step_input: &'a StepInput,
    pub(super) before: &'a Snapshot,
    pub(super) after: &'a Snapshot,
    pub(super) effects: &'a [Effect],
    /// The time at which the step ran.
    pub(super) now_ms: u64,
    /// The greatest time at which any step has run.
    pub(super) uptime_ms: u64,
    pub(super) limits: Limits,
    /// The expected deadline of each transaction that could time out before the step.
    pub(super) deadlines: &'a BTreeMap<TxnKey, u64>,
}

impl ObservedStep<'_> {
    pub(super) fn check(&self) {
        self.check_new_txns();
        for effect in self.effects {
            if let Effect::Transition(transition) = effect {
                self.check_transition(transition);
            }
        }
        self.check_removed_outcomes();
        self.check_watermarks();
        self.check_last_commits();
        self.check_clients();
        self.check_timeout_applied();
    }

    /// Returns whether a request's `epoch` was the current one of the transaction's client before the step.
    fn is_current_epoch(&self, key: &TxnKey, epoch: Option<u64>) -> bool {
        epoch == Some(self.before.epoch(&key.0))
    }

    fn is_past_deadline(&self, key: &TxnKey) -> bool {
        self.deadlines.get(key).is_some_and(|deadline| *deadline <= self.now_ms)
    }

    /// Checks that only a `begin` with the current epoch creates a transaction, and only with an unused id.
    fn check_new_txns(&self) {
        for key in self.after.unfinished.keys().filter(|key| !self.before.unfinished.contains_key(key)) {
            let has_begin = self
                .step_input
                .has_op(key, |op, epoch| matches!(op, Op::Begin { .. }) && self.is_current_epoch(key, epoch));
            assert!(has_begin, "{key:?} was created by {:?}", self.step_input);
            assert!(!self.before.known_txns().contains(key), "{key:?} began again");
            // The watermark is the client's greatest id whose records were removed. Any id up to it may have been used.
            let watermark = self.before.watermark(&key.0);
            assert!(watermark < Some(key.1), "{key:?} began at or below the watermark {watermark:?}");
        }
    }

    /// Checks that a change of state is valid, and that the step had a cause for it.
    fn check_transition(&self, transition: &Transition) {
        let describe = || format!("{transition:?} by {:?} at {}", self.step_input, self.now_ms);
        if let Some(from) = transition.from {
            assert!(from.may_become(transition.to), "invalid transition: {}", describe());
        }
        assert!(self.has_cause(transition), "transition without a cause: {}", describe());
    }

    /// Returns whether the step's input, a deadline or a newer epoch justifies the transition and its end reason.
    fn has_cause(&self, transition: &Transition) -> bool {
        let key = (transition.client.clone(), transition.txn_id);
        let txn = self.before.unfinished.get(&key);
        let was_open = transition.from == Some(TxnState::Open);
        let was_prepared = transition.from == Some(TxnState::Prepared);
        let was_undecided = transition.from.is_some_and(|from| from.outcome().is_none());
        let is_decision = was_undecided && transition.to.outcome().is_some();
        match (transition.to, transition.reason) {
            (TxnState::Open, None) => transition.from.is_none(),
            (TxnState::Prepared, None) => self
                .step_input
                .has_op(&key, |op, epoch| matches!(op, Op::Prepare { .. }) && self.is_current_epoch(&key, epoch)),
            // A decided transaction is finishing. Its reason was checked at the decision.
            (_, Some(_)) if !is_decision => true,
            (to, Some(EndReason::Client)) => self.step_input.has_op(&key, |op, epoch| match op {
                Op::Commit { .. } => {
                    // A PREPARED transaction can also be committed without an epoch.
                    let is_epoch_valid = self.is_current_epoch(&key, epoch) || (epoch.is_none() && was_prepared);
                    to == TxnState::Committing && is_epoch_valid
                }
                Op::Abort => to == TxnState::Aborting && self.is_current_epoch(&key, epoch),
                _ => false,
            }),
            (TxnState::Aborting, Some(EndReason::Timeout)) => self.is_past_deadline(&key) && was_open,
            (TxnState::Aborting, Some(EndReason::PreparedTimeout)) => self.is_past_deadline(&key) && was_prepared,
            // A transaction that is both timed out and fenced must report the timeout.
            (TxnState::Aborting, Some(EndReason::Fenced)) => {
                let is_superseded = txn.is_some_and(|txn| txn.epoch.as_u64() < self.after.epoch(&key.0));
                is_superseded && !self.is_past_deadline(&key) && was_open
            }
            (to, Some(EndReason::Operator)) => self.step_input.has_op(&key, |op, _| match op {
                Op::Resolve("COMMIT") => to == TxnState::Committing && was_prepared,
                Op::Resolve(_) => to == TxnState::Aborting,
                _ => false,
            }),
            // In a check-back, the coordinator asks a group of producers for the outcome of a PREPARED transaction.
            (to, Some(EndReason::CheckBack)) => self.step_input.has_op(&key, |op, _| match op {
                Op::Check { verdict: "COMMIT", .. } => to == TxnState::Committing && was_prepared,
                Op::Check { verdict: "ABORT", .. } => to == TxnState::Aborting && was_prepared,
                _ => false,
            }),
            // The input must be the UNKNOWN response to the last check-back that `max_checks` allows.
            (TxnState::Aborting, Some(EndReason::ChecksExhausted)) => {
                let check_back = txn.and_then(|txn| txn.check_back.as_ref());
                let current_check = check_back.map(|check_back| check_back.unknown_verdicts + 1);
                let max_checks = check_back.and_then(|check_back| check_back.max_checks).map(u64::from);
                let has_unknown_response = self.step_input.has_op(&key, |op, _| match op {
                    Op::Check { verdict: "UNKNOWN", number } => Some(*number) == current_check,
                    _ => false,
                });
                current_check == max_checks && has_unknown_response
            }
            _ => false,
        }
    }

    /// Checks that an outcome is removed only by count, by the hard limit, by age or together with its client. Among a
    /// client's commits, and among its aborts, the oldest must be removed first.
    fn check_removed_outcomes(&self) {
        for (key, removed) in self.before.outcomes.iter().filter(|(key, _)| !self.after.outcomes.contains_key(key)) {
            let age_ms = self.uptime_ms.saturating_sub(removed.ended.as_millis());
            let remaining = || self.remaining_outcomes(&key.0, removed.outcome);
            // `termination` numbers the transactions in the order in which they finished.
            let newer = remaining().filter(|(_, record)| record.termination > removed.termination).count();
            let by_count = newer >= self.limits.persist_count && age_ms >= self.limits.gc_retention_ms;
            let by_limit = newer >= self.limits.max_outcomes_per_client.max(self.limits.persist_count);
            // A client's newest few commits are exempt from expiry by age.
            let never_expires = removed.outcome == Outcome::Committed && newer < self.limits.min_committed_per_client;
            let by_age = age_ms >= self.limits.persist_time_ms && !never_expires;
            let with_client = self.after.clients[&key.0].forgotten;
            assert!(
                by_count || by_limit || by_age || with_client,
                "{key:?} was removed too early, at an age of {age_ms} ms and with {newer} newer outcomes"
            );
            let older = remaining().find(|(_, record)| record.termination < removed.termination);
            assert_eq!(older, None, "{key:?} was removed before an older outcome");
        }
    }

    /// Returns the client's commits, or its aborts, that are retained after the step.
    fn remaining_outcomes(
        &self,
        client: &ClientName,
        outcome: Outcome,
    ) -> impl Iterator<Item = (&TxnKey, &OutcomeRecord)> {
        self.after.outcomes.iter().filter(move |(key, record)| key.0 == *client && record.outcome == outcome)
    }

    /// Checks that each client's watermark (`evicted_through`) is exactly the greatest id of which no record remains.
    fn check_watermarks(&self) {
        let known_before = self.before.known_txns();
        let known_after = self.after.known_txns();
        for (client, record) in &self.after.clients {
            let was_forgotten = self.before.clients.get(client).is_some_and(|record| record.forgotten);
            if record.forgotten && !was_forgotten {
                assert_eq!(record.evicted_through, record.newest_txn_id, "watermark of the forgotten {client}");
                continue;
            }
            let removed = known_before.difference(&known_after).filter(|key| key.0 == *client);
            let expected = self.before.watermark(client).max(removed.map(|key| key.1).max());
            // A batch can begin a transaction and evict its outcome in one step, so that neither snapshot contains it.
            if matches!(self.step_input, StepInput::Batch { .. }) {
                assert!(record.evicted_through >= expected, "the watermark of {client} is below {expected:?}");
            } else {
                assert_eq!(record.evicted_through, expected, "watermark of {client}");
            }
        }
    }

    /// Checks that each client's last commit is the greatest id that it has committed.
    fn check_last_commits(&self) {
        for (client, record) in self.after.clients.iter().filter(|(_, record)| !record.forgotten) {
            let committed = self.effects.iter().filter_map(|effect| match effect {
                Effect::Transition(change) if change.client == *client && change.to == TxnState::Committing => {
                    Some(change.txn_id)
                }
                _ => None,
            });
            let expected = self.before.last_committed(client).max(committed.max());
            assert_eq!(record.last_committed.map(|last| last.txn_id), expected, "last commit of {client}");
        }
    }

    /// Checks that no client's epoch, ids or timestamp decrease, and that only `open` changes an epoch. Also checks
    /// that a client with a last commit becomes a tombstone only through `forget`.
    fn check_clients(&self) {
        for (client, before) in &self.before.clients {
            let after = &self.after.clients[client];
            assert!(after.epoch >= before.epoch, "the epoch of {client} decreased");
            let is_open_request = matches!(self.step_input, StepInput::Open(opened) if opened == client);
            assert!(after.epoch == before.epoch || is_open_request, "the epoch of {client} changed without an open");
            assert!(after.evicted_through >= before.evicted_through, "the watermark of {client} decreased");
            assert!(after.newest_txn_id >= before.newest_txn_id, "the newest id of {client} decreased");
            assert!(after.written >= before.written, "the timestamp of {client} decreased");
            let is_forget_request = match self.step_input {
                StepInput::Forget(forgotten) => forgotten == client,
                StepInput::PagedRequests(forgotten) => forgotten.contains(client),
                _ => false,
            };
            if after.forgotten && !before.forgotten && !is_forget_request {
                assert_eq!(before.last_committed, None, "{client} was swept as idle although it has a last commit");
            }
        }
    }

    /// Checks that a request for a timed-out transaction never leaves it undecided.
    fn check_timeout_applied(&self) {
        if let StepInput::Txn { key, .. } = self.step_input {
            let is_undecided = self.after.unfinished.get(key).is_some_and(|txn| txn.state.outcome().is_none());
            let existed_before = self.before.unfinished.contains_key(key);
            let missed_timeout = self.is_past_deadline(key) && is_undecided && existed_before;
            assert!(!missed_timeout, "{key:?} is undecided past its deadline at {}", self.now_ms);
        }
    }
}

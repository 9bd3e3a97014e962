//! One header: a transaction from `begin` until it is terminal.

use std::collections::BTreeSet;

use bytes::Bytes;
use ratified_protocol::{
    BeginRequest, CheckpointId, ClientName, Epoch, Outcome, ParticipantName, ParticipantState, Payload, PrepareRequest,
    Txn, TxnId, TxnState,
};

use super::check_index::NextCheck;
use crate::types::{CheckBackRecord, DecisionRecord, Now, ParticipantEntry, Revision, TransactionRecord, Uptime};

/// A live transaction.
#[derive(Debug, Clone)]
pub(crate) struct Transaction {
    pub(super) record: TransactionRecord,
    pub(super) acks: BTreeSet<ParticipantName>,
    pub(super) payload: Option<Bytes>,
    /// When it is aborted unless something happens before; memory only (a restart gives one full new period).
    pub(super) deadline: Option<Uptime>,
    /// When its group is asked for the outcome; memory only (a restart begins anew).
    pub(super) next_check: Option<Uptime>,
    /// Since when its decision waits for acknowledgements; memory only (a restart begins anew).
    pub(super) awaiting_acks_since: Option<Uptime>,
    /// The newest step that changed it.
    pub(super) revision: Revision,
    /// What the change at hand has to have written.
    pending_writes: PendingWrites,
}

/// What a change of a header has to have written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PendingWrites {
    pub(super) record: bool,
    pub(super) payload: bool,
    pub(super) acks: Vec<ParticipantName>,
}

impl Transaction {
    pub(super) fn begin(request: &BeginRequest, epoch: Epoch, now: Now) -> Self {
        let participants = request.participants.as_set().iter();
        Self {
            record: TransactionRecord {
                state: TxnState::Open,
                epoch,
                timeout_ms: request.timeout_ms,
                prepared_timeout_ms: None,
                require_prepare: request.require_prepare,
                checkpoint_id: None,
                labels: request.labels.clone(),
                participants: participants
                    .map(|name| ParticipantEntry { name: name.clone(), at_begin: true, retired: false })
                    .collect(),
                begin_time: now.wall,
                prepare_time: None,
                begun: now.uptime,
                prepared: None,
                decision: None,
                check_back: None,
            },
            acks: BTreeSet::new(),
            payload: None,
            deadline: Some(now.uptime.plus_millis(request.timeout_ms.as_millis())),
            next_check: None,
            awaiting_acks_since: None,
            revision: Revision::default(),
            pending_writes: PendingWrites::default(),
        }
    }

    /// A header that the store holds: it gets one full new period.
    pub(super) fn load(
        record: TransactionRecord,
        acks: BTreeSet<ParticipantName>,
        payload: Option<Bytes>,
        now: Uptime,
    ) -> Self {
        let (changed, touched) = (Revision::default(), PendingWrites::default());
        let ending_since = record.decision.map(|_| now);
        let mut txn = Self {
            record,
            acks,
            payload,
            deadline: None,
            next_check: None,
            awaiting_acks_since: ending_since,
            revision: changed,
            pending_writes: touched,
        };
        txn.deadline = txn.period_from(now);
        txn.next_check = txn.first_check_from(now);
        txn
    }

    pub(super) fn take_pending_writes(&mut self) -> PendingWrites {
        std::mem::take(&mut self.pending_writes)
    }

    /// From here the transaction is held until somebody decides.
    pub(crate) fn prepare(&mut self, request: &PrepareRequest, now: Now) {
        assert!(self.record.state.may_become(TxnState::Prepared), "prepare of {}", self.record.state);
        self.record.state = TxnState::Prepared;
        self.record.checkpoint_id = request.checkpoint_id;
        self.record.prepared_timeout_ms = request.prepared_timeout_ms;
        self.record.prepare_time = Some(now.wall);
        self.record.prepared = Some(now.uptime);
        self.record.check_back = request.check_back.as_ref().map(CheckBackRecord::new).map(Box::new);
        self.deadline = self.period_from(now.uptime);
        self.next_check = self.first_check_from(now.uptime);
        self.pending_writes.record = true;
        self.set_payload(request.payload.as_ref());
    }

    /// What a commit from OPEN brings with it.
    pub(crate) fn set_commit_data(&mut self, checkpoint_id: Option<CheckpointId>, payload: Option<&Payload>) {
        self.record.checkpoint_id = checkpoint_id;
        self.pending_writes.record = true;
        self.set_payload(payload);
    }

    /// A payload is written once, with the step that sets it.
    fn set_payload(&mut self, payload: Option<&Payload>) {
        let Some(payload) = payload else { return };
        assert!(self.payload.is_none(), "a payload is never rewritten");
        self.payload = Some(payload.to_bytes());
        self.pending_writes.payload = true;
    }

    /// Renews begin's timeout, in memory only.
    pub(crate) fn renew_deadline(&mut self, now: Uptime) {
        // A request that waited in the queue must not shorten what a later one has already renewed.
        self.deadline = self.deadline.max(self.period_from(now));
    }

    pub(super) fn decide(&mut self, outcome: Outcome, decision: DecisionRecord, now: Uptime) {
        let from = self.record.state;
        assert!(from.may_become(outcome.ending()), "{from} decided for {outcome}");
        self.record.state = outcome.ending();
        self.record.decision = Some(decision);
        self.deadline = None;
        self.next_check = None;
        // Who waits for nobody ends with the same step, and need not be looked for.
        let is_awaited = self.missing_acks().next().is_some();
        self.awaiting_acks_since = is_awaited.then_some(now);
        self.pending_writes.record = true;
    }

    /// Its group was asked, and is not asked again for a while; in memory only.
    pub(crate) fn postpone_check(&mut self, now: Uptime) {
        let asked = self.record.check_back.as_ref().filter(|_| self.next_check.is_some());
        self.next_check = asked.map(|asked| now.plus_millis(asked.every_ms.as_millis()));
    }

    /// A check was answered by somebody who does not know. Whether that was the last one that is asked.
    pub(crate) fn count_unknown_answer(&mut self) -> bool {
        let Some(asked) = &mut self.record.check_back else { return false };
        asked.unknown_answers += 1;
        self.pending_writes.record = true;
        asked.is_exhausted()
    }

    /// A participant joins, or joins again.
    pub(crate) fn add_participant(&mut self, participant: &ParticipantName) {
        let entries = &mut self.record.participants;
        match entries.binary_search_by(|p| p.name.cmp(participant)) {
            Ok(at) => entries.get_mut(at).into_iter().for_each(|entry| entry.retired = false),
            Err(at) => {
                entries.insert(at, ParticipantEntry { name: participant.clone(), at_begin: false, retired: false });
            }
        }
        self.pending_writes.record = true;
    }

    /// A participant was retired: nothing waits for it any longer.
    pub(crate) fn retire_participant(&mut self, participant: &ParticipantName) {
        let entries = self.record.participants.iter_mut();
        entries.filter(|p| p.name == *participant).for_each(|entry| entry.retired = true);
        self.pending_writes.record = true;
    }

    /// A participant has applied the outcome.
    pub(crate) fn acknowledge(&mut self, participant: &ParticipantName) {
        self.acks.insert(participant.clone());
        self.pending_writes.acks.push(participant.clone());
    }

    pub(crate) const fn record(&self) -> &TransactionRecord {
        &self.record
    }

    pub(crate) const fn state(&self) -> TxnState {
        self.record.state
    }

    pub(crate) const fn payload(&self) -> Option<&Bytes> {
        self.payload.as_ref()
    }

    /// The newest step that changed it.
    pub(crate) const fn revision(&self) -> Revision {
        self.revision
    }

    /// Whether it was left OPEN by an older epoch than this.
    pub(super) fn is_superseded_by(&self, epoch: Epoch) -> bool {
        self.record.state == TxnState::Open && self.record.epoch < epoch
    }

    /// Whether a repeat of `begin` asks for the same transaction; epoch and later registrations do not count.
    pub(crate) fn was_begun_with(&self, request: &BeginRequest) -> bool {
        let at_begin = self.record.participants.iter().filter(|p| p.at_begin).map(|p| &p.name);
        self.record.timeout_ms == request.timeout_ms
            && self.record.require_prepare == request.require_prepare
            && self.record.labels == request.labels
            && at_begin.eq(request.participants.as_set().iter())
    }

    pub(crate) fn was_prepared_with(&self, request: &PrepareRequest) -> bool {
        self.record.checkpoint_id == request.checkpoint_id
            && self.record.prepared_timeout_ms == request.prepared_timeout_ms
            && self.record.check_back.as_ref().map(|asked| asked.terms()) == request.check_back
            && self.payload.as_deref() == request.payload.as_ref().map(Payload::as_bytes)
    }

    /// Whether its deadline has passed: at the deadline itself it has.
    pub(crate) fn is_past_deadline(&self, now: Uptime) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// One full period from now, for a state that has one.
    fn period_from(&self, now: Uptime) -> Option<Uptime> {
        let period = match self.record.state {
            TxnState::Open => Some(self.record.timeout_ms),
            TxnState::Prepared => self.record.prepared_timeout_ms,
            _ => None,
        };
        period.map(|p| now.plus_millis(p.as_millis()))
    }

    /// When the group is asked first, for a state in which it is.
    fn first_check_from(&self, now: Uptime) -> Option<Uptime> {
        let asked = self.record.check_back.as_ref().filter(|_| self.record.state == TxnState::Prepared)?;
        Some(now.plus_millis(asked.after_ms.as_millis()))
    }

    /// Who is asked for the outcome next, and when.
    pub(super) fn next_check(&self) -> Option<NextCheck> {
        Some((self.record.check_back.as_ref()?.group.clone(), self.next_check?))
    }

    pub(crate) fn participant(&self, name: &ParticipantName) -> Option<&ParticipantEntry> {
        self.record.participants.iter().find(|p| p.name == *name)
    }

    /// Who takes part and was not retired.
    pub(crate) fn active_participants(&self) -> impl Iterator<Item = &ParticipantName> {
        self.record.participants.iter().filter(|p| !p.retired).map(|p| &p.name)
    }

    /// Whose acknowledgement is missing.
    pub(crate) fn missing_acks(&self) -> impl Iterator<Item = &ParticipantName> {
        self.active_participants().filter(|name| !self.acks.contains(*name))
    }

    /// The transaction as told to a caller.
    pub(crate) fn view(&self, client: &ClientName, id: TxnId, now: Uptime) -> Txn {
        let record = &self.record;
        let participants =
            self.active_participants().map(|n| ParticipantState::new(n.clone(), self.acks.contains(n))).collect();
        let mut view = Txn::new(client.clone(), id, record.state);
        view.epoch = Some(record.epoch);
        view.checkpoint_id = record.checkpoint_id;
        view.begin_time = Some(record.begin_time);
        view.prepare_time = record.prepare_time;
        view.deadline_in_ms = self.deadline.map(|d| d.millis_since(now));
        view.end_reason = record.decision.map(|d| d.reason.into());
        view.participants = Some(participants);
        view.labels = Some(record.labels.clone());
        view.payload = self.payload.clone().map(Payload::new);
        view.check_back = record.check_back.as_ref().map(|asked| Box::new(asked.view()));
        view
    }
}

//! One unfinished transaction in memory, from `begin` until every participant has acknowledged its decision.
//!
//! It moves from OPEN, optionally through PREPARED, to COMMITTING or ABORTING. A `prepare` may request a *check-back*:
//! the coordinator then asks a group of producers for the outcome, at intervals, until the transaction is decided.
//!
//! The methods here change only the transaction. `transaction_updates.rs` calls them, and then updates the indexes and
//! schedules the writes.

use std::collections::BTreeSet;

use bytes::Bytes;
use ratified_protocol::{
    BeginRequest, CheckpointId, ClientName, Epoch, Outcome, ParticipantName, ParticipantState, Payload, PrepareRequest,
    Txn, TxnId, TxnState,
};

use super::check_index::NextCheck;
use crate::types::{CheckBackRecord, DecisionRecord, Now, ParticipantEntry, Revision, TransactionRecord, Uptime};

/// A transaction's stored records, with the timers that exist only in memory. A restart starts those timers again.
#[derive(Debug, Clone)]
pub(crate) struct Transaction {
    pub(super) record: TransactionRecord,
    pub(super) acks: BTreeSet<ParticipantName>,
    /// Opaque bytes from `prepare` or `commit`, such as a job's source position.
    pub(super) payload: Option<Bytes>,
    /// When the transaction times out and is aborted, or `None` if it cannot time out. Not stored.
    pub(super) deadline: Option<Uptime>,
    /// When the next check-back is due, or `None` if none is scheduled. Not stored.
    pub(super) next_check: Option<Uptime>,
    /// When the decision began to wait for acknowledgements, or `None` if it does not wait. Not stored.
    pub(super) awaiting_acks_since: Option<Uptime>,
    /// The sequence number of the newest change to the stored records. A response waits until that change is durable.
    pub(super) revision: Revision,
    /// The records that the update in progress has changed.
    pending_writes: PendingWrites,
}

/// Which of a transaction's records an update has changed, and must therefore be written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PendingWrites {
    pub(super) record: bool,
    pub(super) payload: bool,
    pub(super) acks: Vec<ParticipantName>,
}

impl Transaction {
    pub(super) fn begin(request: &BeginRequest, epoch: Epoch, now: Now) -> Self {
        let new_entry =
            |name: &ParticipantName| ParticipantEntry { name: name.clone(), at_begin: true, retired: false };
        let participants = request.participants.as_set().iter().map(new_entry).collect();
        Self {
            record: TransactionRecord {
                state: TxnState::Open,
                epoch,
                timeout_ms: request.timeout_ms,
                prepared_timeout_ms: None,
                require_prepare: request.require_prepare,
                checkpoint_id: None,
                labels: request.labels.clone(),
                participants,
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

    /// Rebuilds a stored transaction at startup. Its timeout and check-back delay restart in full, because downtime
    /// does not count against them.
    pub(super) fn load(
        record: TransactionRecord,
        acks: BTreeSet<ParticipantName>,
        payload: Option<Bytes>,
        now: Uptime,
    ) -> Self {
        let awaiting_acks_since = record.decision.is_some().then_some(now);
        let mut txn = Self {
            record,
            acks,
            payload,
            deadline: None,
            next_check: None,
            awaiting_acks_since,
            revision: Revision::default(),
            pending_writes: PendingWrites::default(),
        };
        txn.deadline = txn.deadline_from(now);
        txn.next_check = txn.first_check_from(now);
        txn
    }

    pub(super) fn take_pending_writes(&mut self) -> PendingWrites {
        std::mem::take(&mut self.pending_writes)
    }

    /// Moves the transaction from OPEN to PREPARED. From then on it can time out only if the request sets a timeout.
    pub(crate) fn prepare(&mut self, request: &PrepareRequest, now: Now) {
        assert!(
            self.record.state.may_become(TxnState::Prepared),
            "cannot prepare a transaction that is {}",
            self.record.state
        );
        self.record.state = TxnState::Prepared;
        self.record.checkpoint_id = request.checkpoint_id;
        self.record.prepared_timeout_ms = request.prepared_timeout_ms;
        self.record.prepare_time = Some(now.wall);
        self.record.prepared = Some(now.uptime);
        self.record.check_back = request.check_back.as_ref().map(CheckBackRecord::new).map(Box::new);
        self.deadline = self.deadline_from(now.uptime);
        self.next_check = self.first_check_from(now.uptime);
        self.pending_writes.record = true;
        self.set_payload(request.payload.as_ref());
    }

    pub(crate) fn set_commit_data(&mut self, checkpoint_id: Option<CheckpointId>, payload: Option<&Payload>) {
        self.record.checkpoint_id = checkpoint_id;
        self.pending_writes.record = true;
        self.set_payload(payload);
    }

    /// Sets the payload, if there is one. This happens at most once.
    fn set_payload(&mut self, payload: Option<&Payload>) {
        let Some(payload) = payload else { return };
        assert!(self.payload.is_none(), "the transaction already has a payload");
        self.payload = Some(payload.to_bytes());
        self.pending_writes.payload = true;
    }

    /// Restarts the timeout, for a keep-alive. This writes nothing.
    pub(crate) fn renew_deadline(&mut self, now: Uptime) {
        // `now` is the request's arrival time. A keep-alive that was queued for long must not shorten a later deadline.
        self.deadline = self.deadline.max(self.deadline_from(now));
    }

    /// Records the decision, which moves the transaction to COMMITTING or ABORTING, and cancels its timers.
    pub(super) fn decide(&mut self, outcome: Outcome, decision: DecisionRecord, now: Uptime) {
        let from = self.record.state;
        assert!(from.may_become(outcome.ending()), "cannot decide a transaction that is {from} as {outcome}");
        self.record.state = outcome.ending();
        self.record.decision = Some(decision);
        self.deadline = None;
        self.next_check = None;
        // With no acknowledgement to wait for, the transaction finishes in this step and needs no timer.
        let needs_acks = self.missing_acks().next().is_some();
        self.awaiting_acks_since = needs_acks.then_some(now);
        self.pending_writes.record = true;
    }

    /// Schedules the next check-back one interval after the one that is being delivered. This writes nothing.
    pub(crate) fn postpone_check(&mut self, now: Uptime) {
        if self.next_check.is_some() {
            let interval = self.record.check_back.as_ref().map(|check_back| check_back.every_ms);
            self.next_check = interval.map(|interval| now.plus_millis(interval.as_millis()));
        }
    }

    /// Counts an UNKNOWN response to a check-back. Returns whether the count has reached `max_checks`.
    pub(crate) fn count_unknown_answer(&mut self) -> bool {
        let Some(check_back) = &mut self.record.check_back else { return false };
        check_back.unknown_verdicts += 1;
        self.pending_writes.record = true;
        check_back.is_exhausted()
    }

    /// Adds a participant, or reactivates one that was retired from this transaction.
    pub(crate) fn add_participant(&mut self, participant: &ParticipantName) {
        let entries = &mut self.record.participants;
        match entries.binary_search_by(|entry| entry.name.cmp(participant)) {
            Ok(index) => {
                if let Some(entry) = entries.get_mut(index) {
                    entry.retired = false;
                }
            }
            Err(index) => {
                entries.insert(index, ParticipantEntry { name: participant.clone(), at_begin: false, retired: false });
            }
        }
        self.pending_writes.record = true;
    }

    /// Stops waiting for the acknowledgement of a participant that an operator has retired.
    pub(crate) fn retire_participant(&mut self, participant: &ParticipantName) {
        for entry in &mut self.record.participants {
            if entry.name == *participant {
                entry.retired = true;
            }
        }
        self.pending_writes.record = true;
    }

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

    pub(crate) const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns whether an epoch older than `epoch` left the transaction OPEN. A PREPARED one survives a new epoch.
    pub(super) fn is_superseded_by(&self, epoch: Epoch) -> bool {
        self.record.state == TxnState::Open && self.record.epoch < epoch
    }

    /// Returns whether `request` repeats the original `begin`. The epoch and later registrations are not compared.
    pub(crate) fn was_begun_with(&self, request: &BeginRequest) -> bool {
        let at_begin = self.record.participants.iter().filter(|entry| entry.at_begin).map(|entry| &entry.name);
        self.record.timeout_ms == request.timeout_ms
            && self.record.require_prepare == request.require_prepare
            && self.record.labels == request.labels
            && at_begin.eq(request.participants.as_set().iter())
    }

    pub(crate) fn was_prepared_with(&self, request: &PrepareRequest) -> bool {
        self.record.checkpoint_id == request.checkpoint_id
            && self.record.prepared_timeout_ms == request.prepared_timeout_ms
            && self.record.check_back.as_ref().map(|check_back| check_back.settings()) == request.check_back
            && self.payload.as_deref() == request.payload.as_ref().map(Payload::as_bytes)
    }

    /// Returns whether the transaction has timed out. That includes the instant of the deadline.
    pub(crate) fn is_past_deadline(&self, now: Uptime) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Returns the deadline of a timeout that starts at `now`, or `None` if the current state has no timeout.
    fn deadline_from(&self, now: Uptime) -> Option<Uptime> {
        let timeout = match self.record.state {
            TxnState::Open => Some(self.record.timeout_ms),
            TxnState::Prepared => self.record.prepared_timeout_ms,
            _ => None,
        };
        timeout.map(|timeout| now.plus_millis(timeout.as_millis()))
    }

    /// Returns when the first check-back is due, or `None` unless the transaction is PREPARED with a check-back.
    fn first_check_from(&self, now: Uptime) -> Option<Uptime> {
        if self.record.state != TxnState::Prepared {
            return None;
        }
        let check_back = self.record.check_back.as_ref()?;
        Some(now.plus_millis(check_back.after_ms.as_millis()))
    }

    pub(super) fn next_check(&self) -> Option<NextCheck> {
        let check_back = self.record.check_back.as_ref()?;
        Some((check_back.group.clone(), self.next_check?))
    }

    pub(crate) fn participant(&self, name: &ParticipantName) -> Option<&ParticipantEntry> {
        self.record.participants.iter().find(|entry| entry.name == *name)
    }

    /// Returns the participants that have not been retired from this transaction.
    pub(crate) fn active_participants(&self) -> impl Iterator<Item = &ParticipantName> {
        self.record.participants.iter().filter(|entry| !entry.retired).map(|entry| &entry.name)
    }

    /// Returns the active participants that have not acknowledged.
    pub(crate) fn missing_acks(&self) -> impl Iterator<Item = &ParticipantName> {
        self.active_participants().filter(|name| !self.acks.contains(*name))
    }

    /// Returns the transaction as it appears in a response.
    pub(crate) fn view(&self, client: &ClientName, id: TxnId, now: Uptime) -> Txn {
        let record = &self.record;
        let participants = self
            .active_participants()
            .map(|name| ParticipantState::new(name.clone(), self.acks.contains(name)))
            .collect();
        let mut view = Txn::new(client.clone(), id, record.state);
        view.epoch = Some(record.epoch);
        view.checkpoint_id = record.checkpoint_id;
        view.begin_time = Some(record.begin_time);
        view.prepare_time = record.prepare_time;
        view.deadline_in_ms = self.deadline.map(|deadline| deadline.millis_since(now));
        view.end_reason = record.decision.map(|decision| decision.reason.into());
        view.participants = Some(participants);
        view.labels = Some(record.labels.clone());
        view.payload = self.payload.clone().map(Payload::new);
        view.check_back = record.check_back.as_ref().map(|check_back| Box::new(check_back.view()));
        view
    }
}

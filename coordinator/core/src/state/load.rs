//! Fills the state from stored records at startup. `recovery/load.rs` validates the records and calls these methods.
//!
//! An unfinished transaction is stored in full. Of a finished one, only the outcome is stored.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ratified_protocol::{ClientName, Outcome, ParticipantName, TxnId};

use super::{Client, State, Transaction, audit_log::AuditLog};
use crate::{
    preserver::OutcomeEntry,
    types::{AuditRecord, ClientRecord, OutcomeRecord, ParticipantRecord, Revision, TransactionRecord},
    waiting::InterruptedRequest,
};

impl State {
    pub(crate) fn load_participant(&mut self, name: ParticipantName, record: ParticipantRecord) {
        self.participants.set_record(name, record);
    }

    /// Adds the stored audit log. If its numbers have a gap, the error is the first missing number.
    pub(crate) fn load_audit_log(&mut self, records: BTreeMap<u64, AuditRecord>) -> Result<(), u64> {
        self.audit_log = AuditLog::load(records)?;
        Ok(())
    }

    /// Adds a stored client with the payload of its last commit (its committed transaction with the greatest id). If
    /// that commit is unfinished, `is_payload_shared` is true, and the payload's size is counted with its transaction.
    pub(crate) fn load_client(
        &mut self,
        name: ClientName,
        record: ClientRecord,
        last_payload: Option<Bytes>,
        is_payload_shared: bool,
    ) {
        // A forgotten client is a tombstone, which remains only so that no epoch or transaction id is used twice.
        if record.forgotten {
            self.tombstone_count += 1;
        }
        let mut client = Client::from_record(record);
        // The stored `newest_txn_id` can lag, because `begin` does not write the client's record. It is therefore
        // raised to each id that is loaded: the last commit here, and the outcomes and transactions later.
        client.record.newest_txn_id = client.record.newest_txn_id.max(client.last_committed_id());
        if !is_payload_shared {
            self.payload_bytes += last_payload.as_ref().map_or(0, |payload| payload.len() as u64);
        }
        client.last_payload = last_payload;
        self.clients.insert(name, client);
    }

    /// Adds the stored outcomes of a loaded client. They must be sorted by transaction id.
    pub(crate) fn load_outcomes(&mut self, name: ClientName, mut outcomes: Vec<(TxnId, OutcomeRecord)>) {
        let name = self.clients.intern(&name).cloned().unwrap_or(name);
        let Some(client) = self.clients.get_mut(&name) else { return };
        client.record.newest_txn_id = client.record.newest_txn_id.max(outcomes.last().map(|(id, _)| *id));
        let is_awaiting_accept = client.is_awaiting_accept();
        // The preserver takes commits and aborts separately, each in the order in which they finished. `termination` is
        // the sequence number of that order.
        let is_commit = |record: &OutcomeRecord| record.outcome == Outcome::Committed;
        outcomes.sort_unstable_by_key(|(_, record)| (!is_commit(record), record.termination));
        let commit_count = outcomes.partition_point(|(_, record)| is_commit(record));
        let (committed, aborted) = outcomes.split_at(commit_count);
        self.preserver.load(&name, Outcome::Committed, committed);
        self.preserver.load(&name, Outcome::Aborted, aborted);
        // A client that was restored from a backup keeps its outcomes until an operator accepts it.
        if is_awaiting_accept {
            self.preserver.set_expiry_paused(&name, true);
        }
    }

    /// Adds a stored unfinished transaction of a loaded client. If it is decided, this also adds its outcome to the
    /// preserver, because an outcome has no stored record of its own until its transaction finishes.
    pub(crate) fn load_transaction(
        &mut self,
        name: &ClientName,
        id: TxnId,
        record: TransactionRecord,
        acks: BTreeSet<ParticipantName>,
        payload: Option<Bytes>,
    ) {
        let Some(client) = self.clients.get_mut(name) else { return };
        let txn = Transaction::load(record, acks, payload, self.now.uptime);
        if let Some(decision) = txn.record.decision {
            self.next_decision_number = self.next_decision_number.max(decision.number + 1);
        }
        client.record.newest_txn_id = client.record.newest_txn_id.max(Some(id));
        let outcome = pending_outcome(&txn);
        self.insert_txn(name, id, txn);
        if let Some(entry) = outcome {
            self.preserver.append(name, id, entry);
        }
    }

    /// Completes the load, and finishes each `decided` transaction that has all its acknowledgements.
    ///
    /// Returns the requests that take several steps and were interrupted by the restart.
    pub(crate) fn finish_load(&mut self, decided: Vec<(ClientName, TxnId)>) -> Vec<InterruptedRequest> {
        for (name, id) in decided {
            self.finish_if_acked(&name, id);
        }
        let interrupted = self.interrupted_requests();
        self.trim_all_outcomes();
        self.reindex_all_idle();
        interrupted
    }

    /// Infers the interrupted requests from the work that they left: an `open` has transactions of an older epoch to
    /// abort, and a `retire` has transactions to remove its participant from.
    fn interrupted_requests(&self) -> Vec<InterruptedRequest> {
        let mut requests = Vec::new();
        for (name, client) in self.clients.iter() {
            if client.is_being_fenced() {
                requests.push(InterruptedRequest::Open(name.clone(), client.record.epoch));
            }
        }
        for participant in self.participants.names() {
            if self.participants.is_retired(participant) && self.participants.first_membership(participant).is_some() {
                requests.push(InterruptedRequest::Retire(participant.clone()));
            }
        }
        requests
    }
}

/// Rebuilds the preserver's entry for a COMMITTING or ABORTING transaction. Returns `None` for an undecided one.
fn pending_outcome(txn: &Transaction) -> Option<OutcomeEntry> {
    let outcome = txn.record.state.outcome()?;
    let decision = txn.record.decision?;
    Some(OutcomeEntry {
        outcome,
        end_reason: decision.reason,
        checkpoint_id: txn.record.checkpoint_id,
        terminal: None,
        flushed: false,
        revision: Revision::default(),
    })
}

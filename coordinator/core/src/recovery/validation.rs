//! What records of one store can never say together. Found at load and refused by name: served, it would break a
//! promise later, or stop the state machine in the middle of a step.

use std::collections::BTreeSet;

use ratified_protocol::{Outcome, ParticipantName, TxnId, TxnState};

use crate::{
    state::Client,
    types::{ClientRecord, OutcomeRecord, TransactionRecord},
};

type Verdict = Result<(), &'static str>;

fn refuse_if(contradicts: bool, problem: &'static str) -> Verdict {
    if contradicts { Err(problem) } else { Ok(()) }
}

/// A header and what lies beside it.
pub(super) struct StoredTxn<'a> {
    pub(super) id: TxnId,
    pub(super) record: &'a TransactionRecord,
    pub(super) acks: &'a BTreeSet<ParticipantName>,
    pub(super) has_payload: bool,
}

pub(super) fn check_client(record: &ClientRecord) -> Verdict {
    let has_last = record.last_committed.is_some();
    refuse_if(record.forgotten && has_last, "a forgotten client has a last commit")?;
    let begins_again = record.forgotten && record.evicted_through < record.newest_txn_id;
    refuse_if(begins_again, "a forgotten client's evictedThrough is below its newest transaction id")
}

pub(super) fn check_outcome(client: &Client, id: TxnId, record: &OutcomeRecord) -> Verdict {
    let last = client.record().last_committed.map(|last| last.txn_id);
    let is_commit = record.outcome == Outcome::Committed;
    refuse_if(record.termination == 0, "termination sequence number is below the minimum")?;
    refuse_if(record.termination == u64::MAX, "termination sequence number is at the maximum")?;
    refuse_if(client.record().forgotten, "its client was forgotten")?;
    refuse_if(is_commit && last < Some(id), "the committed transaction is newer than its client's last commit")?;
    refuse_if(!is_commit && last == Some(id), "an aborted transaction is recorded as its client's last commit")
}

pub(super) fn check_transaction(client: &Client, header: &StoredTxn<'_>) -> Verdict {
    let StoredTxn { id, record, .. } = *header;
    let decided = record.state.outcome();
    let last = client.record().last_committed.map(|last| last.txn_id);
    refuse_if(record.state.is_terminal(), "a finished transaction is stored as a live one")?;
    refuse_if(decided.is_some() != record.decision.is_some(), "its state and its decision contradict each other")?;
    refuse_if(record.epoch > client.record().epoch, "its epoch is greater than its client's")?;
    let is_open = record.state == TxnState::Open;
    let is_commit = decided == Some(Outcome::Committed);
    refuse_if(is_commit && last < Some(id), "the committed transaction is newer than its client's last commit")?;
    refuse_if(!is_commit && last == Some(id), "an uncommitted transaction is recorded as its client's last commit")?;
    refuse_if(client.record().forgotten, "its client was forgotten")?;
    refuse_if(record.decision.is_some_and(|d| d.number == u64::MAX), "decision sequence number is at the maximum")?;
    let is_due = is_open || (decided.is_none() && record.prepared_timeout_ms.is_some());
    refuse_if(
        client.is_awaiting_accept() && is_due,
        "the transaction could expire although its restored client has not been accepted",
    )?;
    refuse_if(is_open && header.has_payload, "an OPEN transaction has a payload")?;
    refuse_if(is_open && record.check_back.is_some(), "an OPEN transaction has a check-back group")?;
    let is_exhausted = record.check_back.as_ref().is_some_and(|asked| asked.is_exhausted());
    refuse_if(decided.is_none() && is_exhausted, "the transaction reached maxChecks but is undecided")?;
    refuse_if(decided.is_none() && !header.acks.is_empty(), "an undecided transaction has an acknowledgement")?;
    check_participants(header)
}

fn check_participants(header: &StoredTxn<'_>) -> Verdict {
    let entries = &header.record.participants;
    let in_order = entries.iter().zip(entries.iter().skip(1)).all(|(a, b)| a.name < b.name);
    refuse_if(!in_order, "its participants are not sorted")?;
    let stranger = header.acks.iter().any(|name| entries.iter().all(|p| p.name != *name));
    refuse_if(stranger, "the transaction has an acknowledgement from a non-participant")
}

//! Detects stored records that contradict each other, and so cannot have been written by a correct coordinator.
//!
//! `load.rs` runs these checks at startup, and fails with the name of the record. Serving such a store could report a
//! wrong outcome later, or panic in the middle of a request. `types/record.rs` describes the records.

use std::collections::BTreeSet;

use ratified_protocol::{Outcome, ParticipantName, TxnId, TxnState};

use crate::{
    state::Client,
    types::{ClientRecord, OutcomeRecord, TransactionRecord},
};

type CheckResult = Result<(), &'static str>;

fn reject_if(is_invalid: bool, problem: &'static str) -> CheckResult {
    if is_invalid { Err(problem) } else { Ok(()) }
}

/// The record of an unfinished transaction, with the related records that the checks need.
pub(super) struct StoredTxn<'a> {
    pub(super) id: TxnId,
    pub(super) record: &'a TransactionRecord,
    pub(super) acks: &'a BTreeSet<ParticipantName>,
    pub(super) has_payload: bool,
}

/// Checks the record of a *forgotten* client: a tombstone, which remains only so that no epoch or transaction id is
/// used twice.
///
/// Its history must be deleted, including its *last commit* (its committed transaction with the greatest id).
pub(super) fn check_client(record: &ClientRecord) -> CheckResult {
    let has_last_commit = record.last_committed.is_some();
    reject_if(record.forgotten && has_last_commit, "a forgotten client has a last commit")?;
    // Ids up to `evicted_through` cannot begin again, so that bound must cover every id that the client has used.
    let can_reuse_id = record.forgotten && record.evicted_through < record.newest_txn_id;
    reject_if(can_reuse_id, "a forgotten client's evictedThrough is below its newest transaction id")
}

pub(super) fn check_outcome(client: &Client, id: TxnId, record: &OutcomeRecord) -> CheckResult {
    // `None` sorts before every id, so `last < Some(id)` also holds if the client has no last commit.
    let last = client.record().last_committed.map(|last| last.txn_id);
    let is_commit = record.outcome == Outcome::Committed;
    // `termination` numbers the transactions from 1, in the order in which they finished.
    reject_if(record.termination == 0, "termination sequence number is below the minimum")?;
    reject_if(record.termination == u64::MAX, "termination sequence number is at the maximum")?;
    reject_if(client.record().forgotten, "its client was forgotten")?;
    reject_if(is_commit && last < Some(id), "the committed transaction is newer than its client's last commit")?;
    reject_if(!is_commit && last == Some(id), "an aborted transaction is recorded as its client's last commit")
}

pub(super) fn check_transaction(client: &Client, txn: &StoredTxn<'_>) -> CheckResult {
    let StoredTxn { id, record, .. } = *txn;
    let is_open = record.state == TxnState::Open;
    let is_decided = record.state.outcome().is_some();
    let is_commit = record.state.outcome() == Some(Outcome::Committed);
    let last = client.record().last_committed.map(|last| last.txn_id);

    reject_if(record.state.is_terminal(), "a finished transaction is stored as a live one")?;
    reject_if(is_decided != record.decision.is_some(), "its state and its decision contradict each other")?;
    reject_if(record.epoch > client.record().epoch, "its epoch is greater than its client's")?;
    reject_if(is_commit && last < Some(id), "the committed transaction is newer than its client's last commit")?;
    reject_if(!is_commit && last == Some(id), "an uncommitted transaction is recorded as its client's last commit")?;
    reject_if(client.record().forgotten, "its client was forgotten")?;
    let has_max_number = record.decision.is_some_and(|decision| decision.number == u64::MAX);
    reject_if(has_max_number, "decision sequence number is at the maximum")?;

    // A client that awaits an operator's `accept` was restored from a backup. The lost store may have committed its
    // undecided transactions, so none may time out: the restore drops the OPEN ones, and the timeouts of PREPARED ones.
    let can_time_out = is_open || (!is_decided && record.prepared_timeout_ms.is_some());
    reject_if(
        client.is_awaiting_accept() && can_time_out,
        "the transaction could expire although its restored client has not been accepted",
    )?;

    reject_if(is_open && txn.has_payload, "an OPEN transaction has a payload")?;
    // `prepare` can name a *check-back* group: producers that the coordinator asks for the outcome. It aborts the
    // transaction after `maxChecks` inconclusive responses.
    reject_if(is_open && record.check_back.is_some(), "an OPEN transaction has a check-back group")?;
    let is_exhausted = record.check_back.as_ref().is_some_and(|check_back| check_back.is_exhausted());
    reject_if(!is_decided && is_exhausted, "the transaction reached maxChecks but is undecided")?;
    reject_if(!is_decided && !txn.acks.is_empty(), "an undecided transaction has an acknowledgement")?;
    check_participants(txn)
}

fn check_participants(txn: &StoredTxn<'_>) -> CheckResult {
    let entries = &txn.record.participants;
    let is_sorted = entries.iter().zip(entries.iter().skip(1)).all(|(a, b)| a.name < b.name);
    reject_if(!is_sorted, "its participants are not sorted")?;
    let has_unknown_ack = txn.acks.iter().any(|name| entries.iter().all(|entry| entry.name != *name));
    reject_if(has_unknown_ack, "the transaction has an acknowledgement from a non-participant")
}

//! The invariants that must hold in every run, with one function per property.
//!
//! The checks compare the coordinator with the [`Oracle`], a reference model outside it. Once a response has reported
//! something, no later response may contradict it, even after a crash. A step is one input to the coordinator's state
//! machine: a request, or a sweep (periodic work such as timeouts and expiry).
//!
//! | When | Module | Checks |
//! |---|---|---|
//! | After each step | [`state_changes`], [`client_changes`] | Each record change is legal and has a cause |
//! | At each batch and each load | [`durability`] | The disk matches memory, and nothing synced is lost |
//! | When a response leaves | [`responses`] | It reports only durable state, and agrees with earlier ones |
//! | After the faults stop | [`convergence`] | Every transaction ends, and memory stays within its limits |
//! | After the faults stop | [`exactly_once`] | Each source record is visible once |
//! | At the end | [`restore`] | A restored backup contradicts nothing and reuses no epoch or id |
//!
//! [`calls`] splits a request into its calls per transaction, for these checks.

pub mod calls;
pub mod client_changes;
pub mod convergence;
pub mod durability;
pub mod exactly_once;
mod oracle;
pub mod responses;
pub mod restore;
pub mod state_changes;

use ratified_core::{ClientRecord, OutcomeRecord, Record, TransactionRecord};
use ratified_protocol::{ClientName, TxnId};

pub use self::oracle::{BatchStats, Oracle, PendingRequest, ReportedClient, ReportedTxn};

/// Identifies a transaction. Ids are unique only within a client.
pub type TxnKey = (ClientName, TxnId);

/// The result of a check. The error describes the violation, usually as `<property>: <details>`.
pub type CheckResult = Result<(), String>;

pub(crate) fn ensure(holds: bool, describe: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(describe()) }
}

pub(crate) fn as_txn(record: Option<&Record>) -> Option<&TransactionRecord> {
    match record {
        Some(Record::Transaction(_, _, txn)) => Some(txn),
        _ => None,
    }
}

pub(crate) fn as_outcome(record: Option<&Record>) -> Option<&OutcomeRecord> {
    match record {
        Some(Record::Outcome(_, _, outcome)) => Some(outcome),
        _ => None,
    }
}

pub(crate) fn as_client(record: Option<&Record>) -> Option<&ClientRecord> {
    match record {
        Some(Record::Client(_, client)) => Some(client),
        _ => None,
    }
}

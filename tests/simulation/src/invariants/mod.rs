//! What must hold in every run, with one function per property.
//!
//! The checks compare the coordinator with the [`Oracle`], a reference model outside it. Once a response has reported
//! something, no later response may contradict it, even after a crash.
//!
//! | When | Module | Checks |
//! |---|---|---|
//! | After each step | [`state_changes`], [`client_changes`] | Each changed record is legal and has a cause |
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

use ratified_protocol::{ClientName, TxnId};

pub use self::oracle::{BatchStats, Oracle, PendingRequest, ReportedClient, ReportedTxn};

/// A transaction.
pub type TxnKey = (ClientName, TxnId);

/// What a check comes to: what is wrong, if anything.
pub type CheckResult = Result<(), String>;

pub(crate) fn ensure(holds: bool, what: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(what()) }
}

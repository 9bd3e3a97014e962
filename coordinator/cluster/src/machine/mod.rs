//! The interface of every operation on etcd in this crate: a state machine without I/O, called a *machine*.
//!
//! 1. [`Machine::command`] returns the next etcd transaction, and the coordinator sends it.
//! 2. [`Driver`] handles the result. It retries transient errors, and detects that etcd was restored (`driver.rs`).
//! 3. [`Machine::handle_response`] takes the response. The machine continues at step 1, finishes, or fails
//!    (`error.rs`).

mod driver;
mod error;

pub use self::{
    driver::{Driver, NextAction, retry_delay},
    error::{MachineError, WriteApplied},
};
use crate::etcd::{Txn, TxnResponse};

/// An operation that takes one or more etcd transactions.
///
/// If the outcome of a transaction is unknown, the caller may resend the same bytes. The machine must then recognize
/// from the response whether an earlier attempt was applied.
pub trait Machine {
    /// The result of the operation.
    type Done;

    /// Returns the transaction to send next. Repeated calls return the same transaction until the machine advances.
    fn command(&self) -> Txn;

    /// Handles etcd's response to the current command.
    ///
    /// # Errors
    /// See [`MachineError`].
    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<Self::Done>, MachineError>;

    /// Handles the error that etcd has compacted the revision that the command reads.
    ///
    /// # Errors
    /// The machine cannot continue without that revision. This is the default.
    fn compacted(&mut self) -> Result<(), MachineError> {
        Err(MachineError::Rejected("the revision is compacted".to_owned()))
    }

    /// Reduces the size of a read whose response was too large. Returns `false` if the machine cannot read less.
    fn shrink(&mut self) -> bool {
        false
    }
}

/// The state of a machine after it has handled a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress<T> {
    /// The machine continues, and has another command to send.
    Continue,
    /// The machine has finished with this result.
    Done(T),
}

//! The interface of every operation on etcd in this crate: a state machine without I/O, called a *machine*.
//!
//! 1. [`Machine::command`] returns the next etcd transaction, and the server sends it.
//! 2. [`Driver`] handles the result. It retries transient errors, and detects that etcd was restored (`driver.rs`).
//! 3. [`Machine::answer`] takes the response. The machine continues at step 1, finishes, or fails (`error.rs`).

mod driver;
mod error;

pub use self::{
    driver::{Driver, NextAction},
    error::{MachineError, WriteApplied},
};
use crate::etcd::{Txn, TxnResponse};

/// Something that takes one or more transactions. Each may be sent again, byte by byte, when whether it was carried out is
/// unknown; the answer to the second then tells that the first one was.
pub trait Machine {
    /// What it comes to.
    type Done;

    /// What is to be asked now; the same until it was answered.
    fn command(&self) -> Txn;

    /// Takes the answer to its command.
    ///
    /// # Errors
    /// See [`MachineError`].
    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<Self::Done>, MachineError>;

    /// The revision it has asked for is compacted.
    ///
    /// # Errors
    /// It cannot do without.
    fn compacted(&mut self) -> Result<(), MachineError> {
        Err(MachineError::Refused("the revision is compacted".to_owned()))
    }

    /// The response to a read was too large. Returns whether the next command reads less.
    fn shrink(&mut self) -> bool {
        false
    }
}

/// Whether a machine is done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress<T> {
    /// It has another command.
    Goes,
    /// It has none.
    Done(T),
}

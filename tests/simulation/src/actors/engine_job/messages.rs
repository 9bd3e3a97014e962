//! What an engine and its workers tell each other.

use std::{collections::BTreeMap, rc::Rc};

use ratified_protocol::{ClientName, TxnId};
use ratified_runtime::RuntimeError;

use crate::invariants::TxnKey;

/// A prepared transaction, as a snapshot lists it; each is valid alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// Whose: the slot is carried, never derived again.
    pub client: ClientName,
    /// Which one.
    pub txn_id: TxnId,
    /// The checkpoint it was prepared for.
    pub checkpoint: u64,
}

/// A completed checkpoint.
#[derive(Debug, Clone)]
pub struct Checkpoint {
    /// Its number.
    pub id: u64,
    /// Where each partition stood.
    pub positions: BTreeMap<u64, u64>,
    /// What was not finished.
    pub elements: Vec<Element>,
}

/// What the engine tells a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    /// Take part in a checkpoint.
    Barrier(u64),
    /// A checkpoint has completed.
    Completed(u64),
    /// A checkpoint has failed.
    Aborted(u64),
    /// Stop.
    Close,
}

/// What a worker tells the engine.
#[derive(Debug, Clone)]
pub enum Report {
    /// It is open.
    Opened,
    /// Its part of a checkpoint.
    Snapshot(u64, BTreeMap<u64, u64>, Vec<Element>),
    /// It has stopped.
    Failed(Failure),
    /// It has closed.
    Closed,
}

/// Why a worker stopped.
#[derive(Debug, Clone)]
pub enum Failure {
    /// The runtime's end.
    Runtime(Rc<RuntimeError>),
    /// While it opened another owner did, and has written.
    Superseded,
    /// The sink refused a write or a flush.
    Sink,
    /// The sink has neither the data nor the marker of a committed transaction.
    LostBySink(TxnKey),
}

impl From<RuntimeError> for Failure {
    fn from(error: RuntimeError) -> Self {
        Self::Runtime(Rc::new(error))
    }
}

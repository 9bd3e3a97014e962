//! The messages between a simulated engine and its workers, and the contents of the engine's checkpoints.
//!
//! A *client* is the name under which a worker begins transactions at the coordinator, like a Kafka transactional id.

use std::{collections::BTreeMap, rc::Rc};

use ratified_protocol::{ClientName, TxnId};
use ratified_runtime::RuntimeError;

use crate::invariants::TxnKey;

/// The offset of the next record to read, by source partition.
pub type SourcePositions = BTreeMap<u64, u64>;

/// An element of a worker's snapshot: one prepared transaction. It is self-contained, so after a restore any worker
/// can commit it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// The client that began the transaction. It is stored, because the restoring worker may have another client.
    pub client: ClientName,
    /// The transaction's id.
    pub txn_id: TxnId,
    /// The checkpoint for which the transaction was prepared.
    pub checkpoint: u64,
}

/// A completed checkpoint: the merged snapshots of all workers.
#[derive(Debug, Clone)]
pub struct Checkpoint {
    /// The checkpoint's number.
    pub id: u64,
    /// Where the source resumes after a restore.
    pub positions: SourcePositions,
    /// The transactions that were prepared but not finished. A restore must commit them.
    pub elements: Vec<Element>,
}

/// A message from the engine to a worker. Each number is a checkpoint id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    /// The worker must prepare its open transaction and report a snapshot.
    Barrier(u64),
    /// The checkpoint has completed, so the worker must commit the transactions that it covers.
    Completed(u64),
    /// The checkpoint has timed out.
    Aborted(u64),
    /// The worker must shut down.
    Close,
}

/// A message from a worker to the engine.
#[derive(Debug, Clone)]
pub enum Report {
    /// The worker has finished its recovery, and is ready to write.
    Opened,
    /// The worker's part of a checkpoint: the checkpoint id, its source positions and its unfinished transactions.
    Snapshot(u64, SourcePositions, Vec<Element>),
    /// The worker has stopped with an error.
    Failed(Failure),
    /// The worker has shut down after [`Command::Close`].
    Closed,
}

/// Why a worker failed.
#[derive(Debug, Clone)]
pub enum Failure {
    /// The SDK's runtime returned an error.
    Runtime(Rc<RuntimeError>),
    /// During this worker's recovery, a newer worker took over its client (fenced it) and wrote to the sink.
    Superseded,
    /// A write or flush in the sink failed.
    Sink,
    /// The coordinator has committed this transaction, but the sink has lost it: it has neither the staged (still
    /// invisible) rows nor the marker that proves an earlier commit.
    LostBySink(TxnKey),
}

impl From<RuntimeError> for Failure {
    fn from(error: RuntimeError) -> Self {
        Self::Runtime(Rc::new(error))
    }
}

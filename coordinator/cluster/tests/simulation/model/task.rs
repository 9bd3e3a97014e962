//! Machines of all kinds, driven in the same way.

use std::time::Duration;

use ratified_cluster::{
    Partition, View,
    compaction::FinishedCompaction,
    etcd::{EtcdError, Revision, Txn, TxnResponse},
    log::{Appended, Loaded},
    machine::{Driver, Machine, MachineError, NextAction},
    ownership::ClaimResult,
};

/// What a machine is there for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskKind {
    ReadView,
    Claim,
    Load,
    Append,
    Compact,
    Confirm,
    Release,
}

/// What a machine comes to.
pub(crate) enum TaskResult {
    View(Box<View>),
    Claimed(ClaimResult),
    Loaded(Box<Loaded>),
    Appended(Appended),
    Compacted(FinishedCompaction),
    Nothing,
}

pub(crate) trait AnyDriver {
    fn next_txn(&mut self, now: Duration, known: Revision) -> Txn;
    fn handle_response(
        &mut self,
        now: Duration,
        heard: Result<TxnResponse, EtcdError>,
    ) -> Result<Option<TaskResult>, MachineError>;
}

impl<M: Machine> AnyDriver for Driver<M>
where
    M::Done: Into<TaskResult>,
{
    fn next_txn(&mut self, now: Duration, known: Revision) -> Txn {
        self.command(now, known)
    }

    fn handle_response(
        &mut self,
        now: Duration,
        heard: Result<TxnResponse, EtcdError>,
    ) -> Result<Option<TaskResult>, MachineError> {
        Ok(match self.handle_response(now, heard)? {
            NextAction::Done(done) => Some(done.into()),
            NextAction::Ask | NextAction::AskAnother(_) | NextAction::Login(_) => None,
        })
    }
}

impl From<View> for TaskResult {
    fn from(view: View) -> Self {
        Self::View(Box::new(view))
    }
}

impl From<ClaimResult> for TaskResult {
    fn from(claimed: ClaimResult) -> Self {
        Self::Claimed(claimed)
    }
}

impl From<Loaded> for TaskResult {
    fn from(loaded: Loaded) -> Self {
        Self::Loaded(Box::new(loaded))
    }
}

impl From<Appended> for TaskResult {
    fn from(appended: Appended) -> Self {
        Self::Appended(appended)
    }
}

impl From<FinishedCompaction> for TaskResult {
    fn from(folded: FinishedCompaction) -> Self {
        Self::Compacted(folded)
    }
}

impl From<()> for TaskResult {
    fn from((): ()) -> Self {
        Self::Nothing
    }
}

/// A machine of a node, and what it waits for.
pub(crate) struct Task {
    pub(crate) kind: TaskKind,
    /// For which tenure of which partition.
    pub(crate) term: Option<(Partition, u64)>,
    pub(crate) machine: Box<dyn AnyDriver>,
    /// The number of the request that is under way, and since when.
    pub(crate) in_flight: Option<(u64, Duration)>,
}

/// A request on its way to etcd.
#[derive(Clone)]
pub(crate) struct EtcdRequest {
    pub(crate) node: u128,
    pub(crate) task: u64,
    pub(crate) request_id: u64,
    pub(crate) txn: Txn,
    pub(crate) kind: TaskKind,
    /// The partition that it writes to, and at which revision that was claimed.
    pub(crate) claimed: Option<(Partition, Revision)>,
}

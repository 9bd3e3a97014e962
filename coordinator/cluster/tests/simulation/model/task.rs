//! A *task* is one operation, such as an append to a partition's log, that a simulated coordinator node performs as a
//! series of etcd transactions. `ratified-cluster` implements each operation as a `Machine`, whose `Driver` handles
//! retries. This file erases the machines' types, so that a node can keep all of its tasks in one map.

use std::time::Duration;

use ratified_cluster::{
    compaction::FinishedCompaction,
    etcd::{EtcdError, Revision, Txn, TxnResponse},
    log::{Appended, Loaded},
    machine::{Driver, Machine, MachineError, NextAction},
    membership::View,
    ownership::ClaimResult,
    partition::Partition,
};

/// How long a machine retries one transaction before it fails.
const MACHINE_TIMEOUT: Duration = Duration::from_millis(600);

/// The operation that a task performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskKind {
    /// Polls etcd for the live nodes and the owner of each partition.
    ReadView,
    /// Takes ownership of a partition.
    Claim,
    /// Reads the data of a claimed partition.
    Load,
    /// Writes a batch of changes to a partition's log.
    Append,
    /// Copies the latest values out of a partition's log, and truncates the log.
    Compact,
    /// Checks that the node still owns a partition.
    Confirm,
    /// Gives a partition up.
    Release,
}

/// The result of a task that succeeded.
pub(crate) enum TaskResult {
    View(Box<View>),
    Claimed(ClaimResult),
    Loaded(Box<Loaded>),
    Appended(Appended),
    Compacted(FinishedCompaction),
    /// The result of a confirmation or a release, which return no value.
    Nothing,
}

/// A [`Driver`] of any machine.
pub(crate) trait AnyDriver {
    /// Returns the transaction to send. `known_revision` is the highest revision that the node has seen.
    fn next_txn(&mut self, now: Duration, known_revision: Revision) -> Txn;

    /// Handles etcd's response. Returns `None` if the machine has another transaction to send, or must retry.
    fn handle_response(
        &mut self,
        now: Duration,
        result: Result<TxnResponse, EtcdError>,
    ) -> Result<Option<TaskResult>, MachineError>;
}

impl<M: Machine> AnyDriver for Driver<M>
where
    M::Done: Into<TaskResult>,
{
    fn next_txn(&mut self, now: Duration, known_revision: Revision) -> Txn {
        self.command(now, known_revision)
    }

    fn handle_response(
        &mut self,
        now: Duration,
        result: Result<TxnResponse, EtcdError>,
    ) -> Result<Option<TaskResult>, MachineError> {
        // This calls the inherent method `Driver::handle_response`, not this trait method.
        Ok(match self.handle_response(now, result)? {
            NextAction::Done(output) => Some(output.into()),
            // All three mean "send a transaction". The simulation has no endpoints or logins, and ignores the backoff.
            NextAction::Send | NextAction::SendToNextEndpoint(_) | NextAction::Login(_) => None,
        })
    }
}

/// Returns a driver that runs `machine` with [`MACHINE_TIMEOUT`].
pub(crate) fn new_driver<M: Machine + 'static>(machine: M) -> Box<dyn AnyDriver>
where
    M::Done: Into<TaskResult>,
{
    Box::new(Driver::new(machine, MACHINE_TIMEOUT))
}

impl From<View> for TaskResult {
    fn from(view: View) -> Self {
        Self::View(Box::new(view))
    }
}

impl From<ClaimResult> for TaskResult {
    fn from(result: ClaimResult) -> Self {
        Self::Claimed(result)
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
    fn from(finished: FinishedCompaction) -> Self {
        Self::Compacted(finished)
    }
}

impl From<()> for TaskResult {
    fn from((): ()) -> Self {
        Self::Nothing
    }
}

/// A machine that a node is running.
pub(crate) struct Task {
    pub(crate) kind: TaskKind,
    /// The partition that the task belongs to, and the id of the node's *term*: its current period as that partition's
    /// owner. The task ends with that term. Polls and releases belong to no term.
    pub(crate) term: Option<(Partition, u64)>,
    pub(crate) driver: Box<dyn AnyDriver>,
    /// The id of the request that awaits a response, and when it was sent. `None` if the task is ready to send.
    pub(crate) in_flight: Option<(u64, Duration)>,
}

/// A request on its way to etcd.
#[derive(Clone)]
pub(crate) struct EtcdRequest {
    /// The number of the node that sent it.
    pub(crate) node: u128,
    pub(crate) task_id: u64,
    /// Distinguishes the attempts of one task.
    pub(crate) request_id: u64,
    pub(crate) txn: Txn,
    pub(crate) kind: TaskKind,
    /// For an append or a compaction: the partition, and the revision at which the node claimed it. Only the planted
    /// defect `ComparesRevision` uses this.
    pub(crate) claim_revision: Option<(Partition, Revision)>,
}

/// The result of an [`EtcdRequest`], with that request's ids.
pub(crate) struct EtcdResponse {
    pub(crate) task_id: u64,
    pub(crate) request_id: u64,
    pub(crate) result: Result<TxnResponse, EtcdError>,
}

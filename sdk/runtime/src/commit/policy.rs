//! The types with which a job names and configures its sink, and marks its checkpoints.

use std::{fmt, str::FromStr, sync::Arc};

use ratified_protocol::{CheckpointId, ClientName, EndReason, IdError, MAX_NAME_CHARS, MaybeKnown, TxnId};

use super::error::RuntimeError;
use crate::connector::Slot;

/// The stable name of a sink. Its clients are named `<sink>.<slot>`. Do not include a job id or host name: a restarted
/// job finds its unfinished transactions by this name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SinkName(ClientName);

impl SinkName {
    /// The client name for a worker's slot.
    ///
    /// # Errors
    /// Never fails for a parsed name, whose length limit allows for any slot.
    pub fn client(&self, slot: Slot) -> Result<ClientName, IdError> {
        format!("{}.{slot}", self.0).parse()
    }

    pub(crate) fn prefix(&self) -> String {
        format!("{}.", self.0)
    }

    pub(crate) fn slot_of(&self, client: &ClientName) -> Option<Slot> {
        let digits = client.as_str().strip_prefix(self.0.as_str())?.strip_prefix('.')?;
        let slot = digits.parse::<u32>().ok()?;
        // Each slot has one spelling: `3`, never `03` or `+3`.
        (slot.to_string() == digits).then_some(Slot::new(slot))
    }
}

impl FromStr for SinkName {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let longest_slot = ".4294967295".len();
        if text.len() + longest_slot > MAX_NAME_CHARS {
            return Err(IdError::Name);
        }
        text.parse().map(Self)
    }
}

impl fmt::Display for SinkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A worker's index and the job's parallelism.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Worker {
    index: u32,
    parallelism: u32,
}

impl Worker {
    /// The only worker of a job.
    pub const ONLY: Self = Self { index: 0, parallelism: 1 };

    /// Worker `index` of `parallelism`; `None` unless `index < parallelism`.
    pub const fn new(index: u32, parallelism: u32) -> Option<Self> {
        if index < parallelism { Some(Self { index, parallelism }) } else { None }
    }

    /// The slot in which this worker begins transactions.
    pub const fn slot(self) -> Slot {
        Slot::new(self.index)
    }

    pub(crate) const fn is_alone(self) -> bool {
        self.parallelism == 1
    }

    /// Whether this worker finishes the slot's transactions. After a scale-down, every old slot has exactly one owner.
    pub(crate) const fn owns(self, slot: Slot) -> bool {
        slot.as_u32() % self.parallelism == self.index
    }
}

/// The delivery guarantee of an engine-driven sink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Mode {
    /// Every record of a completed checkpoint is visible once.
    #[default]
    ExactlyOnce,
    /// Records become visible at the barrier, before the checkpoint completes, so a failure can duplicate them. `open`
    /// still finishes the transactions of an earlier exactly-once run. This mode does not record its writes at the
    /// coordinator, so switching back to exactly once requires
    /// [`accept_unknown_data`](crate::SinkBuilder::accept_unknown_data) if the sink lists its commits. After a crash,
    /// `open` removes staged data only if the pending store is durable, such as a
    /// [`FileStore`](crate::pending::FileStore). Otherwise it [reports](crate::OpenReport::unaccounted) that data.
    AtLeastOnce,
}

/// The reason why a transaction in a restored snapshot cannot be committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Lost {
    /// An operator or its timeout aborted it.
    Aborted,
    /// Its outcome is past retention.
    Expired,
    /// The coordinator has no record of it.
    NotFound,
    /// A newer owner aborted it or fenced this one.
    Fenced,
}

impl Lost {
    pub(crate) fn from_error(error: &RuntimeError) -> Option<Self> {
        match error {
            RuntimeError::TxnAborted { end_reason: Some(MaybeKnown::Known(EndReason::Fenced)), .. }
            | RuntimeError::Fenced { .. } => Some(Self::Fenced),
            RuntimeError::TxnAborted { .. } => Some(Self::Aborted),
            RuntimeError::TxnExpired { .. } => Some(Self::Expired),
            RuntimeError::TxnNotFound { .. } => Some(Self::NotFound),
            _ => None,
        }
    }
}

/// How `open` handles a lost transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum LostPolicy {
    /// Return an error, which stops the job.
    #[default]
    Fail,
    /// Continue without its records. The transaction is counted and listed in the report.
    Skip,
}

/// How `open` handles a transaction that was prepared at or before the restored checkpoint but is in no snapshot. This
/// happens when the engine lost the sink's state or the operator was renamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum UnnamedPolicy {
    /// Fail with [`RuntimeError::Unnamed`], because records of a completed checkpoint would stay invisible. With
    /// several workers the error comes when the first checkpoint completes, since another worker may hold the snapshot.
    #[default]
    Fail,
    /// Commit it with the handle stored at the coordinator. Use this only if the restored checkpoint covers its
    /// records.
    Commit,
    /// Leave it prepared and list it in the report.
    LeaveAlone,
}

/// The purpose of a barrier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum BarrierKind {
    /// For a checkpoint.
    Checkpoint,
    /// For a savepoint. Engines may complete it without a notification; the next completed checkpoint then commits
    /// both.
    Savepoint,
    /// The end of the input. No record may be written after it.
    Final,
}

/// Separates the records of one checkpoint from those of the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Barrier {
    /// The checkpoint id. It must increase with each barrier.
    pub checkpoint: CheckpointId,
    /// The purpose of the barrier.
    pub kind: BarrierKind,
}

impl Barrier {
    /// A barrier for a checkpoint.
    pub const fn checkpoint(id: CheckpointId) -> Self {
        Self { checkpoint: id, kind: BarrierKind::Checkpoint }
    }

    /// A barrier for a savepoint.
    pub const fn savepoint(id: CheckpointId) -> Self {
        Self { checkpoint: id, kind: BarrierKind::Savepoint }
    }

    /// The barrier after the last record.
    pub const fn last(id: CheckpointId) -> Self {
        Self { checkpoint: id, kind: BarrierKind::Final }
    }
}

/// The steps of a transaction at which a test can observe or kill the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Point {
    /// Coordinator and sink have begun it; nothing is written yet.
    Begun,
    /// The sink has flushed. The coordinator has not been notified.
    PreCommitted,
    /// Prepared at the coordinator, but not yet in a snapshot, or not yet committed directly.
    Prepared,
    /// The transaction of a half message or a direct commit is committed; the coordinator does not know yet.
    LocallyCommitted,
    /// The commit is decided, but not yet applied to the sink.
    Decided,
    /// Visible in the sink, but not yet acknowledged.
    Applied,
    /// Acknowledged to the coordinator, but still in the pending store.
    Acked,
}

#[derive(Clone)]
pub(crate) struct Observer(pub(crate) Arc<dyn Fn(Point) + Send + Sync>);

impl Default for Observer {
    fn default() -> Self {
        Self(Arc::new(|_| {}))
    }
}

impl Observer {
    pub(crate) fn pass(&self, point: Point) {
        (self.0)(point);
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

/// The commits that a program may lose: by id (`accept_loss_of`), or all up to an id (`accept_loss_through`).
#[derive(Debug, Clone, Default)]
pub(crate) struct AcceptedLosses {
    pub(crate) named: Vec<TxnId>,
    pub(crate) through: Option<TxnId>,
    /// An engine has rewound to this checkpoint, so it writes the output of later ones again.
    pub(crate) after: Option<CheckpointId>,
}

impl AcceptedLosses {
    pub(crate) fn covers(&self, txn: TxnId) -> bool {
        self.named.contains(&txn) || Some(txn) <= self.through
    }

    pub(crate) fn covers_any(&self) -> bool {
        !self.named.is_empty() || self.through.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_sink_and_slot_in_one_spelling() {
        let sink: SinkName = "orders-job.sink".parse().unwrap();
        assert_eq!(sink.client(Slot::new(3)).unwrap().as_str(), "orders-job.sink.3");
        for (client, slot) in [
            ("orders-job.sink.3", Some(3)),
            ("orders-job.sink.4294967295", Some(u32::MAX)),
            ("orders-job.sink.03", None),
            ("orders-job.sink.", None),
            ("orders-job.sink.3.1", None),
            ("orders-job.sink.x", None),
            ("orders-job.sink2.3", None),
            ("orders-job.sink", None),
        ] {
            assert_eq!(sink.slot_of(&client.parse().unwrap()).map(Slot::as_u32), slot, "{client}");
        }
    }

    #[test]
    fn a_sink_name_is_short_enough_for_every_slot() {
        assert!("s".repeat(190).parse::<SinkName>().is_err());
        let longest: SinkName = "s".repeat(189).parse().unwrap();
        assert!(longest.client(Slot::new(u32::MAX)).is_ok());
    }

    #[test]
    fn every_slot_has_one_owner() {
        for parallelism in 1..5 {
            for slot in 0..20 {
                let owners = (0..parallelism).filter(|i| Worker::new(*i, parallelism).unwrap().owns(Slot::new(slot)));
                assert_eq!(owners.count(), 1);
            }
        }
        assert_eq!(Worker::new(2, 2), None);
    }

    #[test]
    fn a_sink_is_shown_by_its_name() {
        assert_eq!("orders-job.sink".parse::<SinkName>().unwrap().to_string(), "orders-job.sink");
    }

    #[test]
    fn each_error_of_a_lost_transaction_is_of_its_kind() {
        let client: ClientName = "orders-job.sink.0".parse().unwrap();
        let txn_id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
        let aborted = |end_reason| RuntimeError::TxnAborted { client: client.clone(), txn_id, end_reason };
        let fenced =
            RuntimeError::Fenced { client: client.clone(), this: String::new(), current_epoch: None, owner: None };
        for (error, lost) in [
            (aborted(None), Some(Lost::Aborted)),
            (aborted(Some(EndReason::Operator.into())), Some(Lost::Aborted)),
            (aborted(Some(EndReason::Fenced.into())), Some(Lost::Fenced)),
            (fenced, Some(Lost::Fenced)),
            (RuntimeError::TxnExpired { client: client.clone(), txn_id }, Some(Lost::Expired)),
            (RuntimeError::TxnNotFound { client: client.clone(), txn_id }, Some(Lost::NotFound)),
            (RuntimeError::Interrupted, None),
        ] {
            assert_eq!(Lost::from_error(&error), lost, "{error}");
        }
    }
}

//! Why the runtime stopped. Each variant says what the caller must do.

mod kinds;

use ratified_protocol::{CheckpointId, ClientName, EndReason, Epoch, Escaped, IdError, MaybeKnown, TxnId};
use thiserror::Error;

pub(crate) use self::kinds::{Conflict, Loss, WriterCall};
use crate::{
    error::{ApiError, Cause, SinkError},
    pending::PendingError,
};

pub(crate) type Result<T, E = RuntimeError> = std::result::Result<T, E>;

/// Why a runtime failed to open or stopped. Errors of `write`, `pre_commit` and background commits are sticky: every
/// later call returns them. If the error [is temporary](Self::is_temporary), reopen the sink and replay from the last
/// checkpoint.
///
/// Print an error with `{}`: the `Display` text contains the remedy. Control characters from records and servers are
/// escaped.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum RuntimeError {
    /// A coordinator request failed.
    #[error(transparent)]
    Coordinator(#[from] ApiError),
    /// The pending store failed.
    #[error(transparent)]
    Pending(#[from] PendingError),
    /// A sink call failed.
    #[error("{}", sink_failure(error))]
    Sink {
        /// The method.
        call: &'static str,
        /// The sink's error.
        error: SinkError,
    },
    /// A newer owner has opened the client. The caller must stop; two jobs of one name must not run at once.
    #[error("{}; stop this instance{}", takeover(client, this, owner, current_epoch), in_parentheses(&[this]))]
    Fenced {
        /// The client.
        client: ClientName,
        /// The owner name of this runtime.
        this: String,
        /// The current epoch, if known.
        current_epoch: Option<Epoch>,
        /// The current owner, if known.
        owner: Option<String>,
    },
    /// The coordinator has lost an epoch that it issued. Stop the job.
    #[error("the coordinator has lost the epoch of {client}; check whether its store was restored")]
    EpochUnknown {
        /// The client.
        client: ClientName,
    },
    /// The client is unknown. Set `first_start` for a new job; otherwise the coordinator may have lost its store.
    #[error(
        "the coordinator does not know {client}. For a new job, set first_start(true). Otherwise check the \
         coordinator URL and its store: starting over would duplicate output"
    )]
    ClientUnknown {
        /// The client.
        client: ClientName,
    },
    /// A transaction that had to be committed was aborted.
    #[error(
        "{txn_id} of {client} was aborted ({}): replay the source from before this transaction, or its records \
         are lost",
        show(end_reason)
    )]
    TxnAborted {
        /// The client.
        client: ClientName,
        /// The transaction.
        txn_id: TxnId,
        /// The reason for the abort, if known.
        end_reason: Option<MaybeKnown<EndReason>>,
    },
    /// The outcome of a transaction that had to be committed is no longer kept. An operator must check the sink for its
    /// data.
    #[error(
        "the outcome of {txn_id} of {client} is no longer kept; check the sink for its data, then restore a \
         newer checkpoint or set on_lost"
    )]
    TxnExpired {
        /// The client.
        client: ClientName,
        /// The transaction.
        txn_id: TxnId,
    },
    /// A transaction that had to be committed never began as far as the coordinator knows: it may have been restored
    /// from a backup, or be another one.
    #[error(
        "the coordinator does not know {txn_id} of {client}; check the coordinator URL and whether its store \
         was restored"
    )]
    TxnNotFound {
        /// The client.
        client: ClientName,
        /// The transaction.
        txn_id: TxnId,
    },
    /// The job restores an older state than the sink has committed: its records would be written twice. The caller must
    /// restore a newer checkpoint, or accept the duplicates.
    #[error(
        "restoring {} would duplicate the output that {client} has {}; restore a newer checkpoint or set {}",
        restored_checkpoint(restored),
        progress(committed),
        restored.map_or_else(|| "accept_rewind for one run".to_owned(), |id| format!("accept_rewind_to({id})"))
    )]
    Rewound {
        /// The checkpoint the job restores; `None` if it starts without one.
        restored: Option<CheckpointId>,
        /// The client that is ahead.
        client: ClientName,
        /// The checkpoint it has committed; `None` if it has only prepared, or committed without a checkpoint.
        committed: Option<CheckpointId>,
    },
    /// The sink has data of this client that neither the coordinator nor the restored state accounts for. They were
    /// restored or lost, or a job with another coordinator uses the same client and location. Restore matching states,
    /// rename one job, or use [`open_from_destination`](crate::SinkBuilder::open_from_destination).
    #[error(
        "the sink has unknown transactions of {client} ({} visible, {} staged, the newest {}) in {place}: resuming \
         would duplicate records. Either state was restored or lost, or a job other than {this} uses this client name \
         with another coordinator. Restore matching state, or rename one job. A JobSink can continue after the sink's \
         last commit with open_from_destination. Only if its source still has all input, an engine can replay it into \
         an emptied destination, under a new sink name. To accept duplicates instead, set accept_unknown_data_through \
         to the newest id",
        visible.len(), staged.len(), show(&visible.iter().chain(staged).max())
    )]
    SinkAhead {
        /// The client.
        client: ClientName,
        /// The sink's location and the process that wrote there, as far as they are known.
        place: String,
        /// The owner text of this runtime.
        this: String,
        /// Published transactions that are unaccounted for.
        visible: Vec<TxnId>,
        /// Staged transactions of a client that never began one.
        staged: Vec<TxnId>,
    },
    /// Prepared transactions of the restored checkpoint are in no snapshot, so they would never be published. Restore
    /// the sink's state, or set `on_unnamed`.
    #[error(
        "no snapshot names some prepared transactions of {} ({}). If the sink's state was not restored, their records \
         would be lost; restore it, or set on_unnamed. If an abandoned rewind left them, committing them would \
         duplicate records; end each with `ratify resolve abort`",
        restored_checkpoint(restored),
        named(txns)
    )]
    Unnamed {
        /// The checkpoint the job restores.
        restored: Option<CheckpointId>,
        /// The prepared transactions.
        txns: Vec<(ClientName, TxnId)>,
    },
    /// A restored snapshot names a transaction of a later checkpoint than the one passed to `open`.
    #[error("a snapshot of checkpoint {snapshot} cannot belong to {}", restored_checkpoint(restored))]
    SnapshotNotRestored {
        /// The snapshot's checkpoint.
        snapshot: CheckpointId,
        /// The checkpoint that was passed to `open`.
        restored: Option<CheckpointId>,
    },
    /// A snapshot or payload cannot be read. The caller must use the version of this library that wrote it.
    #[error("{what}: {why}")]
    Undecodable {
        /// The kind of data that was being read.
        what: &'static str,
        /// The reason why it cannot be read.
        why: String,
    },
    /// A decided commit cannot be carried out: neither the coordinator nor a snapshot has the sink's handle.
    #[error(
        "{txn_id} of {client} is committed, but its handle is lost; restore a snapshot that lists it, or \
         publish its data manually"
    )]
    HandleLost {
        /// The client.
        client: ClientName,
        /// The transaction.
        txn_id: TxnId,
    },
    /// The handle and the position exceed the payload limit. Store large data elsewhere and refer to it.
    #[error(
        "handle and position take {bytes} bytes, over the limit of 65536; checkpoint more often or shrink the \
         position"
    )]
    PayloadTooLarge {
        /// How many bytes they take.
        bytes: usize,
    },
    /// The deadline of `open` passed. Another `open` continues the recovery.
    #[error("open timed out with {} unfinished transactions: {cause}; retry, or raise open_deadline", left.len())]
    OpenIncomplete {
        /// The unfinished transactions.
        left: Vec<(ClientName, TxnId)>,
        /// The last error.
        cause: Box<RuntimeError>,
    },
    /// `close` discarded records that no barrier or commit covered.
    #[error("closed with {records} uncommitted records, which were discarded")]
    Unflushed {
        /// How many.
        records: u64,
    },
    /// A barrier is not newer than the one before, or than the restored checkpoint.
    #[error("checkpoint {given} is not newer than {last}")]
    BarrierOutOfOrder {
        /// The newest one so far.
        last: CheckpointId,
        /// The one that was given.
        given: CheckpointId,
    },
    /// Something was written after the final barrier.
    #[error("cannot write or checkpoint after the final barrier")]
    AfterFinal,
    /// `max_prepared` transactions are waiting for a completed checkpoint.
    #[error(
        "{prepared} transactions are prepared and no checkpoint completes; check the engine's checkpointing, or \
         raise max_prepared"
    )]
    TooManyPrepared {
        /// How many.
        prepared: usize,
    },
    /// A call was cancelled, so its effect is unknown. Reopen the sink.
    #[error("an earlier call was cancelled; reopen the sink")]
    Interrupted,
    /// Another process repeatedly committed transactions that `open` was about to abort.
    #[error("another process keeps committing transactions of {client}; stop it and retry")]
    Contended {
        /// The client.
        client: ClientName,
    },
    /// An engine opened an [ordered](crate::author::Capabilities::is_ordered) sink.
    #[error(
        "the sink needs each transaction to be visible before the next begins, which an engine cannot guarantee; \
         use Job or JobSink"
    )]
    OrderedSink,
    /// No greater transaction id exists.
    #[error("no transaction id is left above the newest one")]
    IdsExhausted(#[from] IdError),
    /// The client is unknown, and an automatic first start is not provably safe.
    #[error(
        "the coordinator does not know {client}, and this may not be its first start: {reason}. For a new job, run \
         `ratify register {client}`, or set first_start(true) for one run. Otherwise check the coordinator and its \
         store: starting over would duplicate output"
    )]
    #[non_exhaustive]
    NotRegistered {
        /// The client.
        client: ClientName,
        /// Why the proof failed.
        reason: &'static str,
    },
    /// A job's transform returned [`Cause::invalid_record`]. This appears only in a
    /// [`Rejection`](crate::job::Rejection).
    #[error("the transform rejected the record: {}", Escaped(&.0.to_string()))]
    InvalidRecord(Cause),
    /// `close_deadline` passed before every decided commit was published. The next `open` publishes them.
    #[error("closed with {unfinished} commits that are not published yet; open the sink again to finish them")]
    #[non_exhaustive]
    CloseIncomplete {
        /// The number of those commits.
        unfinished: usize,
    },
    /// The configuration of a [named sink](crate::JobSink::named) is invalid, or its embedded coordinator has failed.
    #[error("{0}")]
    Setup(Cause),
    /// The restored checkpoint is not of the history that the sink has committed, so its output may be missing.
    #[error(
        "cannot restore checkpoint {restored} of {client}: {reason}, so the destination may lack its output. Restore \
         the checkpoint that this sink completed last. If the destination has all that output, set \
         accept_rewind_to({restored})"
    )]
    #[non_exhaustive]
    OtherHistory {
        /// The checkpoint that the job restores.
        restored: CheckpointId,
        /// The client that its snapshot names.
        client: ClientName,
        /// How the histories differ.
        reason: &'static str,
    },
    /// The client may not continue in its destination, as when its job was renamed, or
    /// [`open_from_destination`](crate::SinkBuilder::open_from_destination) cannot resolve a disagreement.
    #[error("cannot continue {client} from its destination: {}", Escaped(reason))]
    #[non_exhaustive]
    CannotContinue {
        /// The client.
        client: ClientName,
        /// The cause and its remedy.
        reason: String,
        /// The cause alone, for a job that chooses its own remedies.
        fact: Option<Cause>,
    },
}

fn show<T: ToString>(value: &Option<T>) -> String {
    value.as_ref().map_or_else(|| "unknown".to_owned(), ToString::to_string)
}

/// The name of the call and the certainty matter only to code, so `Debug` has them.
fn sink_failure(error: &SinkError) -> String {
    let text = match error {
        SinkError::Retry { cause, .. } => cause.to_string(),
        SinkError::Rejected(cause) => format!("the sink failed: {cause}"),
    };
    Escaped(&text).to_string()
}

fn takeover(client: &ClientName, this: &str, owner: &Option<String>, epoch: &Option<Epoch>) -> String {
    let owner = owner.as_deref().filter(|owner| *owner != this).unwrap_or_default();
    let epoch = epoch.map(|epoch| format!("epoch {epoch}")).unwrap_or_default();
    format!("{client} was opened by a newer owner{}", in_parentheses(&[owner, &epoch]))
}

/// Leaves out what is unknown. An owner is another process's text, so it is escaped.
fn in_parentheses(details: &[&str]) -> String {
    let known = Vec::from_iter(details.iter().copied().filter(|detail| !detail.is_empty())).join(", ");
    if known.is_empty() { known } else { format!(" ({})", Escaped(&known)) }
}

fn restored_checkpoint(restored: &Option<CheckpointId>) -> String {
    restored.map_or_else(|| "no checkpoint".to_owned(), |id| format!("checkpoint {id}"))
}

fn named(txns: &[(ClientName, TxnId)]) -> String {
    let named: Vec<_> = txns.iter().take(3).map(|(client, id)| format!("{id} of {client}")).collect();
    format!("{}{}", named.join(", "), if txns.len() > named.len() { ", ..." } else { "" })
}

fn progress(committed: &Option<CheckpointId>) -> String {
    committed.map_or_else(|| "prepared or committed".to_owned(), |id| format!("committed with checkpoint {id}"))
}

impl RuntimeError {
    /// Whether the error is an outage or a timeout, so that reopening the sink and replaying its input can succeed.
    /// Any other error needs an operator, and a [fenced](Self::Fenced) process must stop.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::TxnAborted { end_reason, .. } => *end_reason == Some(EndReason::Timeout.into()),
            Self::Coordinator(ApiError::Unavailable { .. })
            | Self::Sink { error: SinkError::Retry { .. }, .. }
            | Self::OpenIncomplete { .. }
            | Self::CloseIncomplete { .. } => true,
            _ => false,
        }
    }

    /// Returns the message without the advice to stop, for the log of a process that recovers by itself.
    pub(crate) fn without_stop_advice(&self) -> String {
        match self {
            Self::Fenced { client, this, current_epoch, owner } => takeover(client, this, owner, current_epoch),
            other => other.to_string(),
        }
    }
}

//! The typed API of a sink that an engine drives.

use std::marker::PhantomData;

use futures_util::future::BoxFuture;
use ratified_protocol::CheckpointId;

use crate::{
    commit::{Barrier, DynEngineSink, OpenReport, RuntimeError, Snapshot},
    connector::TwoPhaseSink,
    warnings::reported,
};

const LOSS_REMEDY: &str = "Connect to a destination that has this output. If it was restored, and the source still has \
    the missing input, restore the checkpoint of its last commit, with accept_rewind_to. Only if the source still has \
    all input, you can also empty it and replay, without a checkpoint and under a new sink name";

fn with_remedy(error: RuntimeError) -> RuntimeError {
    error.with_remedy_for_loss(LOSS_REMEDY)
}

/// Prints the warnings of a call if the program has no tracing subscriber, and adds a remedy to a loss.
async fn explained<T>(call: BoxFuture<'_, Result<T, RuntimeError>>) -> Result<T, RuntimeError> {
    reported(call).await.map_err(with_remedy)
}

/// A sink driven by an engine's checkpoints. Open it with an [`EngineSinkBuilder`](crate::EngineSinkBuilder).
///
/// ```no_run
/// use ratified::{engine::{Barrier, CheckpointId, EngineSinkBuilder, Snapshot}, prelude::*, protocol::CoordinatorApi};
///
/// # fn store_checkpoint(_: CheckpointId, _: Vec<u8>) -> Result<(), BoxError> { Ok(()) }
/// // Before the first checkpoint, `last` is 0 and there is no snapshot.
/// async fn run(last: u64, restored: Option<Snapshot>) -> Result<(), BoxError> {
///     let files = FileSink::<u64>::json("out").build()?;
///     let mut sink = EngineSinkBuilder::new(files, CoordinatorApi::new("http://127.0.0.1:7117")?)
///         .first_start(last == 0)
///         .open("numbers".parse()?, Some(CheckpointId::new(last)), restored)
///         .await?;
///     sink.write(7).await?;
///
///     let id = CheckpointId::new(last + 1);
///     let snapshot = sink.pre_commit(Barrier::checkpoint(id)).await?;
///     // The engine stores the snapshot durably, together with its source's position.
///     store_checkpoint(id, snapshot.to_bytes())?;
///     sink.checkpoint_completed(id)?;
///     Ok(sink.close().await?)
/// }
/// ```
///
/// Keep the sink's name stable across restarts, without a run id or a host name.
///
/// After an error, all calls fail. If it is [temporary](RuntimeError::is_temporary), open the sink again from the last
/// completed checkpoint. Otherwise [`close`](Self::close) it. A copy with another coordinator does not know this one's
/// staged data, and stops if it remains.
///
/// Calls are not cancellation-safe: dropping a call's future stops the runtime. Dropping the runtime leaves prepared
/// transactions prepared.
///
/// If a worker dies while it publishes a file, a consumer must not remove that file before the restart. `open` cannot
/// distinguish it from a lost file, and stops.
///
/// Before you abandon a sink name, remove its staged transactions. In PostgreSQL, they can hold locks.
///
/// # Recovery options
///
/// By default, `open` fails whenever continuing could lose or duplicate records. These options of the builder override
/// that:
///
/// | Error | Option | Consequence |
/// |---|---|---|
/// | `Rewound`: the checkpoint is older than the last commit | `accept_rewind_to(checkpoint)` | The destination's later records are duplicated, whenever this checkpoint is restored |
/// | `OtherHistory`: the checkpoint is from before a rewind, or of another sink name | `accept_rewind_to(checkpoint)` | Any output of that checkpoint that the destination lacks stays missing |
/// | `SinkAhead` | `accept_unknown_data_through(newest_id)` | The records of those transactions are duplicated |
/// | `TxnAborted`, `TxnExpired` or `TxnNotFound` | `accept_loss_of(id)` | That transaction's records may be missing |
/// | `Unnamed`: no snapshot lists a prepared transaction | `on_unnamed(UnnamedPolicy::Commit)` | Commits it. The restored checkpoint must cover its records |
///
/// An option with an id or a checkpoint applies only to that value, so you can leave it configured. After a rewind,
/// number new checkpoints above the old last one. Otherwise a restore can fail with `Rewound` again.
///
/// # Lost output
///
/// When the destination has lost output, choose one of these:
///
/// * Connect to a destination that has the output.
/// * Restore the checkpoint of the destination's last commit, with `accept_rewind_to`. The output is then exact.
/// * Remove the sink's staged transactions, and empty the destination. Then replay all input under a new sink name. The
///   output is exact too.
/// * Pass the id that the error suggests to `accept_loss_through`, on every worker, and keep it configured. The output
///   then has a gap.
///
/// # Reconciling after a restore of the coordinator
///
/// After a restore, `open` fails with `SinkAhead`, `TxnExpired` or `Unnamed`. If the sink has published those
/// transactions, restore the newest checkpoint once with `accept_unknown_data(true)`,
/// `on_lost(Lost::Expired, LostPolicy::Skip)` and `on_unnamed(UnnamedPolicy::Commit)`. Otherwise restore an older
/// checkpoint to write them again.
///
/// If the store is lost and has no backup, `open` fails with `StoreChanged`, and you need a new sink name. If the
/// source still has all input, empty the destination and replay without a checkpoint. Otherwise keep the destination,
/// and start after its last record.
pub struct EngineSink<S: TwoPhaseSink> {
    inner: DynEngineSink,
    sink: PhantomData<fn() -> S>,
}

impl<S: TwoPhaseSink> EngineSink<S> {
    pub(crate) async fn open(
        opening: BoxFuture<'static, Result<DynEngineSink, RuntimeError>>,
    ) -> Result<Self, RuntimeError> {
        Ok(Self { inner: explained(opening).await?, sink: PhantomData })
    }

    /// The recovery that `open` performed.
    pub fn report(&self) -> &OpenReport {
        self.inner.report()
    }

    /// Buffers a record, so its error may surface in a later call. Waits while `max_pending` commits are outstanding.
    ///
    /// # Errors
    /// Sticky: see [`RuntimeError`].
    pub async fn write(&mut self, record: S::Record) -> Result<(), RuntimeError> {
        self.inner.transactions.enter().map_err(with_remedy)?;
        // This fails after the final barrier, and while `max_prepared` transactions wait for their checkpoints.
        if let Err(error) = self.inner.may_write() {
            return explained(self.inner.stop(error)).await;
        }
        match self.inner.transactions.try_buffer(record) {
            Some(records) => explained(self.inner.transactions.write(records)).await,
            None => Ok(()),
        }
    }

    /// Prepares the records since the last barrier, without waiting for commits. Store the snapshot in the checkpoint:
    /// it lists every unfinished transaction.
    ///
    /// # Errors
    /// Sticky: see [`RuntimeError`]. Decline the checkpoint.
    pub async fn pre_commit(&mut self, barrier: Barrier) -> Result<Snapshot, RuntimeError> {
        explained(self.inner.pre_commit(barrier)).await
    }

    /// Commits, in the background and oldest first, every prepared transaction of this checkpoint and of those before
    /// it. Late, repeated and skipped notifications are fine.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped. The next `open` commits the prepared transactions.
    pub fn checkpoint_completed(&mut self, checkpoint: CheckpointId) -> Result<(), RuntimeError> {
        self.inner.checkpoint_completed(checkpoint).map_err(with_remedy)
    }

    /// Reports an aborted checkpoint. Its transactions commit with the next completed one.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped.
    pub fn checkpoint_aborted(&mut self, checkpoint: CheckpointId) -> Result<(), RuntimeError> {
        self.inner.checkpoint_aborted(checkpoint).map_err(with_remedy)
    }

    /// Waits until the commits of all completed checkpoints are visible and acknowledged.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped.
    pub async fn flush_commits(&self) -> Result<(), RuntimeError> {
        explained(self.inner.flush_commits()).await
    }

    /// Aborts the OPEN transaction and waits up to `close_deadline` for outstanding commits. Prepared transactions
    /// remain.
    ///
    /// # Errors
    /// The error of a commit that failed in the background, [`RuntimeError::Unflushed`] if records after the last
    /// barrier were discarded, or [`RuntimeError::CloseIncomplete`].
    pub async fn close(self) -> Result<(), RuntimeError> {
        explained(self.inner.close()).await
    }
}

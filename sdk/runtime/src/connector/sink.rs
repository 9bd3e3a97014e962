//! The traits that a sink implements.
//!
//! As in Flink's two-phase sink, a writer stages data and a committer publishes it. Commits are idempotent: every call
//! carries the transaction id, and a [`TwoPhaseSink::Handle`] lets another process finish the transaction.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use ratified_protocol::{CheckpointId, ClientName, Epoch, Outcome, TxnId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    Capabilities, Claims, CommitRecord, Place, SinkRecordHooks, WriterHooks, WriterRecordHooks, hooks::NoHooks,
};
use crate::error::SinkError;

/// The maximum number of ids that [`SinkCommitter::list_visible`] returns.
pub const MAX_VISIBLE: usize = 1000;

/// The index of the worker that began a transaction. It is stored with the transaction, so a job can be rescaled while
/// transactions are pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Slot(u32);

impl Slot {
    /// The slot with this zero-based index.
    pub const fn new(index: u32) -> Self {
        Self(index)
    }

    /// The index.
    pub const fn as_u32(self) -> u32 {
        self.0
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// How the driver applies the commits of one client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CommitOrder {
    /// Earlier transactions may still be undecided, as under an engine. A writer must not wait for them.
    #[default]
    Unspecified,
    /// Every earlier transaction is decided and is being applied in order, as in a job. A writer may wait for them.
    Sequential,
    /// Many commits are applied at once, and may be repeated in any order, as with half messages. Set in calls to the
    /// committer.
    Concurrent,
}

/// Identifies the transaction of a sink call. (`client`, `txn_id`) is unique; the other fields serve fencing, naming
/// and logging.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TxnContext {
    /// The client that owns the transaction. Stable across restarts and hosts.
    pub client: ClientName,
    /// The transaction id. Never reused.
    pub txn_id: TxnId,
    /// The caller's epoch, which after a restart is greater than the one that began the transaction. A worker that
    /// finishes a transaction of another worker's client passes the original epoch.
    pub epoch: Epoch,
    /// The worker index that began it; 0 in a job without workers.
    pub slot: Slot,
    /// The transaction's checkpoint, if known. Available from `pre_commit` on.
    pub checkpoint: Option<CheckpointId>,
    /// How the client's commits are applied.
    pub commit_order: CommitOrder,
    /// Set in the calls to a writer [with a record](Decider::with_record), if the job relies on it for this
    /// transaction. In [`SinkCommitter::commit`], it means that `decide` has succeeded in this process.
    pub record: Option<Arc<CommitRecord>>,
    /// Set in a write whose batch is the transaction's only one, so that `pre_commit` follows at once.
    pub is_single_batch: bool,
    /// Another sink of the job holds the open transaction that will decide this one.
    pub(crate) is_beside_decider: bool,
    /// Set from `begin` on, if the sink tracks the position.
    pub(crate) committed: Option<Arc<super::direct::CommittedPosition>>,
    /// Set for `decide`, if the sink tracks the position.
    pub(crate) positions: Option<Arc<super::direct::Positions>>,
}

impl TxnContext {
    /// A context of slot 0 and without a checkpoint.
    pub fn new(client: ClientName, txn_id: TxnId, epoch: Epoch) -> Self {
        Self {
            client,
            txn_id,
            epoch,
            slot: Slot::new(0),
            checkpoint: None,
            commit_order: CommitOrder::Unspecified,
            record: None,
            is_single_batch: false,
            is_beside_decider: false,
            committed: None,
            positions: None,
        }
    }

    /// Sets the slot.
    #[must_use]
    pub fn with_slot(mut self, slot: Slot) -> Self {
        self.slot = slot;
        self
    }

    /// Sets the commit order.
    #[must_use]
    pub fn with_commit_order(mut self, commit_order: CommitOrder) -> Self {
        self.commit_order = commit_order;
        self
    }

    /// Sets the checkpoint.
    #[must_use]
    pub fn with_checkpoint(mut self, checkpoint: Option<CheckpointId>) -> Self {
        self.checkpoint = checkpoint;
        self
    }
}

/// The result of [`SinkCommitter::commit`].
#[must_use = "whether a commit was a repetition must be counted"]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Committed {
    /// This call published the data.
    Now,
    /// The data was already published. This requires proof from the sink, such as a marker row or the target file.
    /// Missing staged data is not proof.
    Already,
}

/// A writer whose destination decides each transaction. See [`TwoPhaseSink::direct_writer`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Decider<W> {
    /// The writer.
    pub writer: W,
    /// The destination, as operators name it. It must not contain credentials.
    pub name: String,
    /// The place of the [claims](SinkCommitter::claims) whose [`CommitRecord`] the writer maintains.
    pub record: Option<Place>,
    /// See [`with_commit_row`](Self::with_commit_row).
    pub has_commit_row: bool,
}

impl<W> Decider<W> {
    /// A deciding writer of this destination.
    pub fn new(writer: W, name: impl Into<String>) -> Self {
        Self { writer, name: name.into(), record: None, has_commit_row: false }
    }

    /// Declares that the writer checks and replaces the [`CommitRecord`] in the claims of this place. That saves a job
    /// several calls per checkpoint.
    #[must_use]
    pub fn with_record(mut self, place: Place) -> Self {
        self.record = Some(place);
        self
    }

    /// Declares that the writer keeps a [commit row](crate::spi::commit_row) beside the records. Its commits then stop
    /// earlier releases, which would overlook that row.
    #[must_use]
    pub fn with_commit_row(mut self) -> Self {
        self.has_commit_row = true;
        self
    }

    /// Wraps the writer.
    pub fn map<V>(self, wrap: impl FnOnce(W) -> V) -> Decider<V> {
        Decider { writer: wrap(self.writer), name: self.name, record: self.record, has_commit_row: self.has_commit_row }
    }
}

/// A system that can stage data invisibly, keep it across a crash, and make it visible by id.
///
/// To add behaviour to an existing sink, use [`Wrapped`](super::Wrapped), which forwards every method.
///
/// `docs/guides/custom-sinks.md` has a complete example.
///
/// # Contract
///
/// A handle is a small serializable value with anything that the committer needs, such as a list of files. Three rules
/// prevent lost and duplicated rows:
///
/// 1. **Keep nothing in memory after `pre_commit`.** After a crash, another process commits or aborts. It has only the
///    client name, the transaction id and, for a commit, the handle.
/// 2. **Publish the records and the proof of the commit together.** Rename a file, or insert a marker row in the same
///    transaction.
/// 3. **Return `Already` only with that proof.** If the data is neither staged nor published, return `author::lost`.
///
/// Several writers may work at once on different transactions. Committers may run beside them, in several processes,
/// and their calls may be cancelled or repeated. [`SinkWriter`] and [`SinkCommitter`] state the rule for each method.
///
/// A process can die, and a call can be dropped, between any two steps of a call. The next owner then calls
/// `committer`, `fence` and `list_staged`, and finishes the transaction:
///
/// | Interrupted call | The next owner calls | Required result |
/// |---|---|---|
/// | `begin`, `write`, `pre_commit` | `abort`, without a handle | No record of the transaction is ever visible. |
/// | `commit` | `commit`, with the handle | Every record is visible once. The result is `Now` or `Already`. |
/// | `abort` | `abort`, with or without the handle | Nothing is staged under the id. |
///
/// In each case, earlier commits and their evidence stay intact, and `list_staged` no longer returns the id. A commit
/// may publish its records in several steps, provided that a retry completes the remaining ones.
///
/// # Errors
///
/// | Constructor | Meaning | In `begin`, `pre_commit` | In `commit`, `abort` |
/// |---|---|---|---|
/// | `determinate` | Temporary; had no effect | Retried until a deadline | Retried indefinitely |
/// | `indeterminate` | Temporary; may have had an effect | Stops the writer | Retried indefinitely |
/// | `rejected` | Permanent | Stops the writer | Stops the job |
/// | `lost` | Staged or committed data is missing | Stops the writer | Stops the job until a command resolves it |
///
/// Any error from `write` stops the writer, and `pre_commit` is never called after it. A job may abort a transaction
/// even after `pre_commit`, and then create a new writer in the same epoch.
#[async_trait]
pub trait TwoPhaseSink: Send + Sync + 'static {
    /// The record type.
    type Record: Send + 'static;
    /// The data that another process needs to finish a transaction. It must fit in 64 KiB together with the source
    /// position; store larger data in the sink and refer to it. A handle that does not survive a JSON round trip, such
    /// as one with NaN or `Some(None)`, is an error before the decision.
    type Handle: Serialize + DeserializeOwned + PartialEq + Clone + Send + Sync + 'static;
    /// Stages data.
    type Writer: SinkWriter<Record = Self::Record, Handle = Self::Handle>;
    /// Makes staged data visible, or removes it.
    type Committer: SinkCommitter<Handle = Self::Handle>;

    /// Creates a writer, after older epochs are fenced. A job calls this again after it aborts a transaction, and half
    /// messages call it for each concurrent message.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried until the deadline of `open`.
    async fn writer(&self) -> Result<Self::Writer, SinkError>;

    /// Creates a committer. This is the first call of each `open`. It and the committer's listings should create
    /// nothing in the destination, so that a job that is pointed at the wrong one leaves no trace.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried until the deadline of `open`.
    async fn committer(&self) -> Result<Self::Committer, SinkError>;

    /// Creates a writer that commits directly, in place of [`writer`](Self::writer). It writes to an ordinary
    /// transaction of the destination, whose commit is the decision. The default, `None`, makes the job stage its
    /// output.
    ///
    /// A sink that returns a writer also implements [`SinkWriter::decide`] and [`SinkCommitter::settle`]. For its
    /// handles:
    ///
    /// * `pre_commit` adds a marker to the transaction and runs deferred checks. Nothing needs to be durable.
    /// * Dropping the writer rolls the transaction back.
    /// * `commit` publishes nothing. It returns `Already` if the marker exists, and [`SinkError::lost`] otherwise.
    /// * `abort` succeeds.
    /// * `list_visible` and `verify_committed` use the markers, and must not wait for an open transaction.
    ///   `list_staged` and `claims` must not wait either.
    /// * Between `pre_commit` and `decide`, the job lists the [claims](SinkCommitter::claims) and puts a record,
    ///   unless the writer [maintains that record](Decider::with_record).
    ///
    /// One committer must serve both direct and staged handles. Its `settle` must fail for a handle of another
    /// destination.
    ///
    /// # Errors
    /// As for `writer`.
    async fn direct_writer(&self) -> Result<Option<Decider<Self::Writer>>, SinkError> {
        Ok(None)
    }

    /// The sink's locations, ordering and preferred checkpoint size. The default suits a sink that only appends.
    fn capabilities(&self) -> Capabilities {
        Capabilities::default()
    }

    /// For the built-in sinks. Leave the default, also in a wrapper.
    fn record_hooks(&self) -> Option<&dyn SinkRecordHooks<Self::Record>> {
        None
    }
}

/// Stages one transaction at a time, invisibly to readers. The runtime sets no timeout on these calls, so the sink
/// needs its own. Only `begin`, `write` and `pre_commit` are required.
#[async_trait]
pub trait SinkWriter: Send + 'static {
    /// The record type.
    type Record: Send + 'static;
    /// See [`TwoPhaseSink::Handle`].
    type Handle: Send + Sync + 'static;

    /// Begins staging a new transaction that the coordinator already knows.
    ///
    /// # Errors
    /// A determinate [`SinkError::Retry`] is retried within a deadline. Any other error ends the transaction.
    async fn begin(&mut self, txn: &TxnContext) -> Result<Self::Handle, SinkError>;

    /// Stages a batch, which may be empty. May update the handle.
    ///
    /// # Errors
    /// Any error ends the transaction. Give a permanent error its [scope](crate::ErrorScope).
    async fn write(
        &mut self,
        txn: &TxnContext,
        handle: &mut Self::Handle,
        records: Vec<Self::Record>,
    ) -> Result<(), SinkError>;

    /// Makes the staged data durable while keeping it invisible. Earlier background failures must surface here.
    /// `commit` receives the handle as this call leaves it.
    ///
    /// # Errors
    /// A determinate [`SinkError::Retry`] is retried within a deadline. Any other error ends the transaction.
    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut Self::Handle) -> Result<(), SinkError>;

    /// Commits the transaction of a [direct writer](TwoPhaseSink::direct_writer) durably, with its marker. This is the
    /// decision. It is called at most once per transaction, and must not be retried in a new transaction.
    ///
    /// # Errors
    /// After any error, the job drops the writer and calls [`SinkCommitter::settle`]. If the transaction was aborted,
    /// [`SinkError::Retry`] makes the job read the checkpoint again, and any other error stops it.
    async fn decide(&mut self, txn: &TxnContext, handle: &Self::Handle) -> Result<(), SinkError> {
        let _ = (txn, handle);
        Err(SinkError::unusable("the sink returns a direct writer but does not implement decide"))
    }

    /// The limits of a built-in writer. A wrapper returns `self.inner.hooks()`, and any other writer leaves the
    /// default.
    fn hooks(&self) -> &dyn WriterHooks {
        &NoHooks
    }

    /// The faster ways in which a built-in writer takes records. Leave the default, also in a wrapper, because they
    /// bypass [`write`](Self::write).
    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        None
    }
}

/// Commits and aborts transactions, using only the context and the handle. It runs concurrently with the writer and
/// with other processes, and finishes transactions that they staged.
///
/// The runtime sets no timeout once an outcome is decided; report the sink's own timeouts as [`SinkError::Retry`]. A
/// call may be cancelled at any point, and is then repeated.
#[async_trait]
pub trait SinkCommitter: Clone + Send + Sync + 'static {
    /// See [`TwoPhaseSink::Handle`].
    type Handle: Send + Sync + 'static;

    /// Publishes the staged data after the commit is decided. Must be idempotent, including under concurrent calls.
    ///
    /// Return [`Committed::Already`] only with proof from the sink. Data that is neither staged nor published is lost:
    /// return [`SinkError::lost`].
    ///
    /// That proof must outlive every possible replay. Keep it for at least the client's newest 64 commits, however old
    /// they are.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried indefinitely. [`SinkError::Rejected`] stops the job and leaves the transaction
    /// pending.
    async fn commit(&self, txn: &TxnContext, handle: &Self::Handle) -> Result<Committed, SinkError>;

    /// Removes everything staged under this id. Must succeed without a handle, and when nothing is staged.
    ///
    /// # Errors
    /// As for `commit`.
    async fn abort(&self, txn: &TxnContext, handle: Option<&Self::Handle>) -> Result<(), SinkError>;

    /// Finds the outcome of a [direct writer](TwoPhaseSink::direct_writer)'s transaction. First make the outcome final:
    /// end the transaction or wait for its end, also if a frozen process holds it. Then read the marker. Returns `None`
    /// for the handle of a staged transaction, as the default does.
    ///
    /// The caller has no transaction open. The call may be repeated, also for a transaction that ended long ago.
    ///
    /// # Errors
    /// [`SinkError::Retry`] while the outcome is unknown. Never presume one.
    async fn settle(&self, txn: &TxnContext, handle: &Self::Handle) -> Result<Option<Outcome>, SinkError> {
        let _ = (txn, handle);
        Ok(None)
    }

    /// Lists the client's transactions that have unpublished data, for cleanup at `open`.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried until the deadline of `open`.
    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError>;

    /// Lists the client's newest [`MAX_VISIBLE`] published transactions in ascending order, so that `open` can detect a
    /// job that would duplicate them. Include partly published transactions; empty ones are optional. The default,
    /// `None`, means that the sink cannot list them.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried until the deadline of `open`.
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let _ = client;
        Ok(None)
    }

    /// Checks that the sink still has the client's last applied commit, to detect a destination that was restored, has
    /// failed over or was recreated. The runtime calls this at `open`. A job also calls it before each `commit`, and
    /// while it is idle. The handle is absent if it did not fit beside the position.
    ///
    /// Use only evidence that consumers and retention never remove, such as a commit marker. Succeed if the program now
    /// names another table than the handle. The default checks nothing.
    ///
    /// # Errors
    /// [`SinkError::lost`], naming the missing commit. [`SinkError::Retry`] is retried.
    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&Self::Handle>) -> Result<(), SinkError> {
        let _ = (txn, handle);
        Ok(())
    }

    /// Releases the sessions, locks and uploads of owners older than `epoch`. Prepared data must remain. The default
    /// does nothing.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried until the deadline of `open`.
    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        let _ = (client, epoch);
        Ok(())
    }

    /// The client's records in the destination; one store, unless the sink combines several. With them, a job stops a
    /// second copy that has another coordinator, notices a restored destination, and can recover a lost position.
    /// The default is none.
    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        let _ = client;
        Vec::new()
    }
}

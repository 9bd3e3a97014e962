//! The builder of both sinks.

use std::{sync::Arc, time::Duration};

use ratified_protocol::{CheckpointId, ClientName, Generation, ShortText, TimeoutMs, TxnId};

use super::{
    EngineSink, JobSink,
    own_loop::{OwnLoop, Start},
};
use crate::{
    api::CoordinatorApi,
    commit::{
        Authority, Coordinator, DynEngineSink, DynSinkBuilder, EngineDriven, Lost, LostPolicy, Mode, Observer,
        RuntimeError, Settings, SinkName, Snapshot, UnnamedPolicy, Worker,
    },
    connector::{TwoPhaseSink, erased::erase_sink},
    pending::{MemoryStore, PendingStore},
};

/// Marks a [`JobSinkBuilder`], which has none of the engine's options:
///
/// ```compile_fail
/// # use ratified::{JobSinkBuilder, Mode, TwoPhaseSink};
/// fn loose<S: TwoPhaseSink>(sink: JobSinkBuilder<S>) {
///     let _ = sink.mode(Mode::AtLeastOnce);
/// }
/// ```
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SelfCheckpointing {}

/// Configures an [`EngineSink`], whose checkpoints are taken by a stream engine.
///
/// ```no_run
/// # use ratified::{EngineSinkBuilder, Mode, TwoPhaseSink};
/// fn loose<S: TwoPhaseSink>(sink: EngineSinkBuilder<S>) {
///     let _ = sink.mode(Mode::AtLeastOnce);
/// }
/// ```
pub type EngineSinkBuilder<S> = SinkBuilder<S, EngineDriven>;

/// Configures the sink of a [`Job`](crate::job::Job), or a [`JobSink`]. It always writes exactly once, and uses one
/// client per source split.
pub type JobSinkBuilder<S> = SinkBuilder<S, SelfCheckpointing>;

/// The options common to both drivers. Create one as an [`EngineSinkBuilder`] or a [`JobSinkBuilder`].
pub struct SinkBuilder<S, D = EngineDriven> {
    pub(crate) sink: Arc<S>,
    pub(crate) authority: Arc<dyn Authority>,
    pub(crate) pending: Arc<dyn PendingStore>,
    pub(crate) settings: Settings,
    pub(crate) driver: D,
}

impl<S, D: Clone> Clone for SinkBuilder<S, D> {
    fn clone(&self) -> Self {
        Self {
            sink: self.sink.clone(),
            authority: self.authority.clone(),
            pending: self.pending.clone(),
            settings: self.settings.clone(),
            driver: self.driver.clone(),
        }
    }
}

impl<S: TwoPhaseSink, D: Default> SinkBuilder<S, D> {
    /// A sink whose transactions this coordinator decides.
    pub fn new(sink: S, coordinator: CoordinatorApi) -> Self {
        Self {
            sink: Arc::new(sink),
            settings: Settings { delays: coordinator.retry_delays(), ..Settings::default() },
            authority: Arc::new(Coordinator::new(coordinator, false)),
            pending: Arc::new(MemoryStore::new()),
            driver: D::default(),
        }
    }
}

impl<S: TwoPhaseSink, D> SinkBuilder<S, D> {
    pub(crate) fn erase(self) -> (DynSinkBuilder, D) {
        let Self { sink, authority, pending, settings, driver } = self;
        (DynSinkBuilder { sink: erase_sink(sink), authority, pending, settings }, driver)
    }
}

impl<S, D> SinkBuilder<S, D> {
    /// The store for pending transaction ids. Default: in memory.
    #[must_use]
    pub fn pending(mut self, store: impl PendingStore) -> Self {
        self.pending = Arc::new(store);
        self
    }

    /// The name that fenced owners see in their error. Default: host and process id.
    #[must_use]
    pub fn owner(mut self, owner: ShortText) -> Self {
        self.settings.owner = owner;
        self
    }

    /// An external fencing token, such as an attempt number or a consumer group generation. An `open` with a lower one
    /// than the client has seen changes nothing. It fails with [`RuntimeError::Fenced`], or with
    /// [`RuntimeError::Rewound`] if its checkpoint is outdated too. Without a generation, the last `open` wins.
    #[must_use]
    pub fn generation(mut self, generation: Generation) -> Self {
        self.settings.generation = Some(generation);
        self
    }

    /// How long an OPEN transaction survives without keep-alives. Default: 1 minute. Prepared transactions do not time
    /// out.
    #[must_use]
    pub fn transaction_timeout(mut self, timeout: TimeoutMs) -> Self {
        self.settings.timeout = timeout;
        self
    }

    /// The deadline for `open`, and for retries of `begin` and `pre_commit`. Default: 1 minute.
    #[must_use]
    pub fn open_deadline(mut self, deadline: Duration) -> Self {
        self.settings.open_deadline = deadline;
        self
    }

    /// How long `close` waits for outstanding commits. Default: 30 seconds.
    #[must_use]
    pub fn close_deadline(mut self, deadline: Duration) -> Self {
        self.settings.close_deadline = deadline;
        self
    }

    /// The number of records per call of the sink's `write`. Default: 512; minimum: 1.
    #[must_use]
    pub fn batch_records(mut self, count: usize) -> Self {
        self.settings.batch_records = count.max(1);
        self
    }

    /// The number of outstanding commits at which `write` waits. Default: 16; minimum: 1.
    #[must_use]
    pub fn max_pending(mut self, count: usize) -> Self {
        self.settings.max_pending = count.max(1);
        self
    }

    /// Allows the client to be created. Set this only for a job's first run: later, an unknown client may mean that the
    /// coordinator lost its store.
    ///
    /// An engine can crash after its first barrier and before that checkpoint completes. To let it restart, pass `open`
    /// a checkpoint number below the first one, such as 0. Alternatively, pass `None` and set `run(id)` to a value that
    /// all attempts of this submission share. With `None` and no matching `run`, `open` fails with `Rewound`, because
    /// the prepared transactions could belong to another submission.
    #[must_use]
    pub fn first_start(mut self, is_first: bool) -> Self {
        self.settings.first_start = is_first;
        self
    }

    /// Lets the program name other tables or topics than it had before, as one with dated tables does. They get only
    /// the later output. By default, a job stops if it keeps none of its earlier ones.
    #[must_use]
    pub fn allow_new_targets(mut self, is_allowed: bool) -> Self {
        self.settings.allows_new_targets = is_allowed;
        self
    }

    /// Declares that the client only stores positions, so that its sink needs no claims.
    #[doc(hidden)]
    #[must_use]
    pub fn without_output(mut self) -> Self {
        self.settings.has_warned_of_claims = Arc::new(true.into());
        self
    }

    /// Continues despite [`RuntimeError::SinkAhead`]. The records that are already in the sink will be duplicated.
    ///
    /// `accept_unknown_data(true)` accepts every such incident, so set it for one run only.
    #[must_use]
    pub fn accept_unknown_data(mut self, is_accepted: bool) -> Self {
        self.settings.accept_unknown_data = is_accepted;
        self
    }

    /// Like [`accept_unknown_data`](Self::accept_unknown_data), but only up to the newest transaction that the error
    /// names. It is safe to leave configured: a later loss is reported again.
    #[must_use]
    pub fn accept_unknown_data_through(mut self, newest: TxnId) -> Self {
        self.settings.accepted_through = Some(newest);
        self
    }

    /// Continues without this transaction if the destination has lost it, or if an engine's checkpoint lists it and it
    /// is [lost](Lost) at the coordinator. Call it once per transaction; any other loss still fails.
    #[must_use]
    pub fn accept_loss_of(mut self, txn_id: TxnId) -> Self {
        self.settings.accepted_losses.named.push(txn_id);
        self
    }

    /// Continues although the destination has lost commits up to this id. An error about lost output names an id that
    /// covers all commits before it. It is safe to leave configured: the loss of a later commit is reported again.
    ///
    /// Copy the id from the error that an operator has read, and convert it with
    /// `"...".parse::<ratified::protocol::TxnId>()`. Do not extract it from the message in code, because message texts
    /// may change.
    #[must_use]
    pub fn accept_loss_through(mut self, newest: TxnId) -> Self {
        self.settings.accepted_losses.through = Some(newest);
        self
    }

    /// A test hook, called synchronously whenever a transaction passes a [`Point`](crate::spi::Point).
    #[must_use]
    pub fn on_point(mut self, hook: impl Fn(crate::commit::Point) + Send + Sync + 'static) -> Self {
        self.settings.observer = Observer(Arc::new(hook));
        self
    }
}

impl<S: TwoPhaseSink> SinkBuilder<S, EngineDriven> {
    /// Which of the job's parallel workers this is; by default the only one.
    #[must_use]
    pub fn worker(mut self, worker: Worker) -> Self {
        self.driver.worker = worker;
        self
    }

    /// The delivery guarantee. Default: exactly once.
    ///
    /// `mode(Mode::AtLeastOnce)` publishes at the barrier, without a coordinator transaction. Give it a durable pending
    /// store, with `pending(ratified::client::pending::FileStore::new(dir))`. Otherwise data that was staged before a
    /// crash is never removed.
    ///
    /// That mode takes no claim. It checks the destination only when it opens, against the last exactly-once commit. To
    /// switch back to exactly once, set `accept_unknown_data(true)` for one run.
    #[must_use]
    pub fn mode(mut self, mode: Mode) -> Self {
        self.driver.mode = mode;
        self
    }

    /// The number of prepared transactions without a completed checkpoint at which `write` fails. Default: 1,000;
    /// minimum: 1.
    #[must_use]
    pub fn max_prepared(mut self, count: usize) -> Self {
        self.driver.max_prepared = count.max(1);
        self
    }

    /// Allows restoring a checkpoint older than the last commit, which duplicates records. Also skips the check for a
    /// restored sink.
    ///
    /// `accept_rewind(true)` accepts every such incident, so set it for one run only.
    #[must_use]
    pub fn accept_rewind(mut self, is_accepted: bool) -> Self {
        self.driver.accept_rewind = is_accepted;
        self
    }

    /// Allows restoring this checkpoint although later ones are committed. Their records are duplicated, unless the
    /// destination has lost them. It must still have the output of this checkpoint.
    ///
    /// After a restore of the destination, name the checkpoint of its last commit. `open` rejects a later checkpoint,
    /// and an earlier one duplicates records.
    #[must_use]
    pub fn accept_rewind_to(mut self, checkpoint: CheckpointId) -> Self {
        self.driver.accepted_rewind = Some(checkpoint);
        self
    }

    /// How `open` handles this kind of lost transaction. Default: fail.
    ///
    /// `on_lost(reason, LostPolicy::Skip)` accepts every such incident, so set it for one run only.
    #[must_use]
    pub fn on_lost(mut self, lost: Lost, policy: LostPolicy) -> Self {
        self.driver.lost.insert(lost, policy);
        self
    }

    /// How `open` handles prepared transactions of the restored checkpoint that are in no snapshot. Default: fail.
    ///
    /// If an abandoned rewind left the transaction, use `ratify resolve abort` instead of committing it.
    #[must_use]
    pub fn on_unnamed(mut self, policy: UnnamedPolicy) -> Self {
        self.driver.unnamed = policy;
        self
    }

    /// Identifies one submission of the job across its attempts; stored as the transaction label `run`. A job that
    /// restarts before its first completed checkpoint aborts the prepared transactions of its own run, and fails on
    /// those of another.
    #[must_use]
    pub fn run(mut self, run: ShortText) -> Self {
        self.driver.run = Some(run);
        self
    }

    /// Rejects a rewind, fences older owners and finishes their transactions.
    ///
    /// `restored` is the checkpoint being restored, and `snapshots` is this worker's share of it. Pass `None` when
    /// starting without state. If no checkpoint has ever completed, a number below the first checkpoint is also valid.
    ///
    /// Without a [`generation`](Self::generation), the engine must ensure that no abandoned attempt is still in `open`
    /// when a newer one completes a checkpoint. The late attempt would abort that checkpoint's transactions, and
    /// restoring it would fail with [`RuntimeError::TxnAborted`].
    ///
    /// # Errors
    /// See [`RuntimeError`]. Retrying is always safe.
    pub async fn open(
        mut self,
        name: SinkName,
        restored: Option<CheckpointId>,
        snapshots: impl IntoIterator<Item = Snapshot>,
    ) -> Result<EngineSink<S>, RuntimeError> {
        if !self.driver.accept_rewind && restored.is_some() && restored == self.driver.accepted_rewind {
            self.driver.accept_rewind = true;
            self.settings.accepted_losses.after = restored;
        }
        let (builder, driver) = self.erase();
        EngineSink::open(DynEngineSink::open(builder, driver, name, restored, snapshots.into_iter().collect())).await
    }
}

impl<S> SinkBuilder<S, SelfCheckpointing> {
    /// Lets a sink that [supports it](TwoPhaseSink::direct_writer) decide each transaction with its own commit, instead
    /// of staging the output. If that commit fails, the input must be read again from the last position. Default:
    /// `true` for `Job::named` and `JobSink::named`, otherwise `false`.
    #[must_use]
    pub fn direct_commit(mut self, is_allowed: bool) -> Self {
        self.settings.commits_directly = is_allowed;
        self
    }
}

impl<S: TwoPhaseSink> SinkBuilder<S, SelfCheckpointing> {
    /// Opens the sink for a job that checkpoints itself: one client per source split, named after the split.
    ///
    /// # Errors
    /// See [`RuntimeError`]. Opening again is always safe.
    pub async fn open(self, client: ClientName) -> Result<JobSink<S>, RuntimeError> {
        OwnLoop::open(self.erase().0, client, Start::Agreed, None).await.map(JobSink::new)
    }

    /// Like [`open`](Self::open), but continues after the destination's last commit if the coordinator disagrees with
    /// it: after the coordinator's store was lost, or after either was restored. The [position](JobSink::position) is
    /// then that commit's, so the output stays exact if the source can still replay from there.
    ///
    /// It is safe to use at every start. A copy of the program on another host and with another coordinator is fenced
    /// instead of reported.
    ///
    /// It needs a sink with claims, which all built-in sinks have. If the two agree, it does the same as `open`.
    ///
    /// # Errors
    /// As `open`. The disagreement remains an error if the destination cannot tell its last commit, or if a copy of the
    /// program is running on this host.
    pub async fn open_from_destination(self, client: ClientName) -> Result<JobSink<S>, RuntimeError> {
        OwnLoop::open(self.erase().0, client, Start::FromDestination, None).await.map(JobSink::new)
    }
}

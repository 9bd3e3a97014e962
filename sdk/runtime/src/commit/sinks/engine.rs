//! Engine commit: the engine draws the barriers, stores the snapshots, and reports which checkpoints are complete.
//!
//! 1. At a barrier, the transaction is sealed and prepared at the coordinator. Its id and handle go into the snapshot.
//! 2. The engine completes the checkpoint. This is the decision.
//! 3. The background task commits at the coordinator, and publishes.
//!
//! A worker that restores the snapshot repeats step 3. The coordinator has preserved the outcome, so it can tell a
//! finished commit from a lost one.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use ratified_protocol::{CheckpointId, ShortText};

use super::{unnamed::Unnamed, worker::WorkerOpen};
use crate::{
    boxed::boxed,
    commit::{
        claims::Chain,
        error::{Result, RuntimeError},
        formats::{Lineage, Snapshot, SnapshotElement},
        metrics::PendingTimer,
        policy::{Barrier, Lost, LostPolicy, Mode, Point, SinkName, UnnamedPolicy, Worker},
        recover::{OpenReport, Recovery},
        rules::{Barriers, CommitStep, RUN_LABEL, RecoveryRules, SnapshotShare},
        takeover::{DynSinkBuilder, OpenContext},
        write::{Deciding, Drive, QueuedCommit, Sealed, Transactions},
    },
};

/// The engine-specific settings of an [`EngineSinkBuilder`](crate::EngineSinkBuilder).
#[derive(Debug, Clone)]
pub struct EngineDriven {
    pub(crate) worker: Worker,
    pub(crate) mode: Mode,
    pub(crate) max_prepared: usize,
    pub(crate) accept_rewind: bool,
    pub(crate) accepted_rewind: Option<CheckpointId>,
    pub(crate) lost: BTreeMap<Lost, LostPolicy>,
    pub(crate) unnamed: UnnamedPolicy,
    pub(crate) run: Option<ShortText>,
}

impl EngineDriven {
    fn may_accept_loss(&self) -> bool {
        self.mode == Mode::AtLeastOnce || self.accept_rewind || self.accepted_rewind.is_some() || !self.lost.is_empty()
    }
}

impl Default for EngineDriven {
    fn default() -> Self {
        Self {
            worker: Worker::ONLY,
            mode: Mode::default(),
            max_prepared: 1000,
            accept_rewind: false,
            accepted_rewind: None,
            lost: BTreeMap::new(),
            unnamed: UnnamedPolicy::default(),
            run: None,
        }
    }
}

/// The implementation of [`EngineSink`](crate::EngineSink), which documents its methods.
pub(crate) struct DynEngineSink {
    pub(crate) transactions: Transactions,
    mode: Mode,
    /// The record of earlier transactions that the next one will carry.
    lineage: Lineage,
    barriers: Barriers<QueuedCommit>, // Holds each prepared transaction until a completed checkpoint covers it.
    unnamed: Option<Unnamed>,         // A task that settles prepared transactions which no worker's snapshot names.
    report: OpenReport,
}

impl DynEngineSink {
    pub(crate) fn open(
        mut builder: DynSinkBuilder,
        driver: EngineDriven,
        name: SinkName,
        restored: Option<CheckpointId>,
        snapshots: Vec<Snapshot>,
    ) -> BoxFuture<'static, Result<Self>> {
        boxed(async move {
            let elements = snapshots.into_iter().flat_map(Snapshot::into_elements);
            let named = Snapshot::from_elements(elements).into_elements();
            if let Some(element) = named.iter().find(|element| restored.is_none_or(|r| element.checkpoint > r)) {
                return Err(RuntimeError::SnapshotNotRestored { snapshot: element.checkpoint, restored });
            }
            if builder.sink.capabilities().is_ordered {
                return Err(RuntimeError::OrderedSink); // An engine cannot publish each commit before the next begins.
            }
            // The coordinator does not know the output of at-least-once mode.
            builder.settings.accept_unknown_data |= driver.mode == Mode::AtLeastOnce;
            let client = name.client(driver.worker.slot())?;
            let mut checker = builder.clone();
            checker.settings.inspects_engine = true;
            match boxed(checker.check_before_takeover(&client)).await {
                // Recovery decides whether the settings cover this particular loss.
                Err(error) if error.is_loss() && driver.may_accept_loss() => {}
                checked => drop(checked?),
            }
            let restore = Restore { driver, name, checkpoint: restored, named };
            let error = match boxed(restore.clone().open(builder.clone())).await {
                // With empty snapshots, the sink may start over in a new destination, if an earlier run has left only
                // *traces*: dead letters and markers. The second `open` accepts those (`inspect/first_start.rs`).
                Err(error) if restore.named.is_empty() => error,
                opened => return opened,
            };
            let Some(found) = boxed(builder.only_traces(&client, &error)).await? else { return Err(error) };
            builder.settings.accepted_through = builder.settings.accepted_through.max(found.newest_trace());
            boxed(restore.open(builder)).await
        })
    }

    pub(crate) fn report(&self) -> &OpenReport {
        &self.report
    }

    pub(crate) fn may_write(&self) -> Result<()> {
        self.barriers.check_write()
    }

    pub(crate) fn stop(&mut self, error: RuntimeError) -> BoxFuture<'_, Result<()>> {
        boxed(self.transactions.leave(Err(error)))
    }

    pub(crate) fn pre_commit(&mut self, barrier: Barrier) -> BoxFuture<'_, Result<Snapshot>> {
        boxed(async move {
            self.transactions.enter()?; // With `leave`, this makes an error or a cancelled call stop the sink.
            let result = self.prepare(barrier).await;
            self.transactions.leave(result).await
        })
    }

    async fn prepare(&mut self, barrier: Barrier) -> Result<Snapshot> {
        self.barriers.check_barrier(barrier)?;
        if let Some(sealed) = self.transactions.seal(Some(barrier.checkpoint)).await? {
            match self.mode {
                Mode::ExactlyOnce => self.prepare_sealed(sealed, barrier.checkpoint).await?,
                Mode::AtLeastOnce => {
                    // This mode publishes before the checkpoint is complete.
                    let limit = self.transactions.settings.open_limit();
                    let _ = self.transactions.session.publish(limit, &sealed.txn, &sealed.handle).await?;
                    self.transactions.keep_sealed();
                    self.transactions.owner.pending.remove(sealed.txn.txn_id).await?;
                }
            }
        }
        self.barriers.record_barrier(barrier);
        self.snapshot()
    }

    async fn prepare_sealed(&mut self, sealed: Sealed, checkpoint: CheckpointId) -> Result<()> {
        let Sealed { txn, handle, encoded } = sealed;
        let payload = self.lineage.engine_payload(txn.slot, checkpoint, encoded.clone())?;
        let session = &self.transactions.session;
        let claim = session.required_claim()?;
        // This process must still be the only writer, and the destination must have the last published commit.
        boxed(Chain::new(&claim, self.transactions.settings.open_limit()).confirm()).await?;
        if let Err(error) = session.authority.prepare(&txn, &payload).await {
            return Err(session.explain_failed_prepare(&txn, error).await);
        }
        // The engine decides later, but the ledger must account for the transaction and keep its payload for
        // publishing.
        claim.ledger().note_decided(&txn, payload);
        self.lineage.wrote(txn.txn_id, &encoded);
        self.transactions.keep_sealed(); // From here on, closing does not abort the transaction.
        self.transactions.session.observer.pass(Point::Prepared);
        let handle = Some(handle);
        let commit = QueuedCommit { txn, handle, encoded, step: CommitStep::Decide, timer: PendingTimer::start() };
        self.barriers.record_prepared(commit.txn.txn_id, checkpoint, commit);
        Ok(())
    }

    fn snapshot(&self) -> Result<Snapshot> {
        let queued = self.transactions.queue.unfinished();
        let unfinished = queued.iter().map(|commit| &**commit).chain(self.barriers.uncovered());
        let store = self.transactions.session.authority.require_coordinator()?.known_store();
        let element = |commit: &QueuedCommit| {
            Some(SnapshotElement {
                store: store.clone()?,
                client: commit.txn.client.clone(),
                slot: commit.txn.slot,
                txn_id: commit.txn.txn_id,
                epoch: commit.txn.epoch,
                checkpoint: commit.txn.checkpoint?,
                handle: commit.encoded.clone(),
            })
        };
        // A prepared transaction has a checkpoint, and the coordinator's response has identified its store.
        let elements: Option<Vec<_>> = unfinished.map(element).collect();
        let undecodable =
            || RuntimeError::Undecodable { what: "snapshot", why: "a transaction without checkpoint".into() };
        elements.map(Snapshot::from_elements).ok_or_else(undecodable)
    }

    pub(crate) fn checkpoint_completed(&mut self, checkpoint: CheckpointId) -> Result<()> {
        self.transactions.session.status.check()?;
        self.transactions.queue.enqueue(self.barriers.take_covered(checkpoint));
        if let Some(unnamed) = &mut self.unnamed {
            unnamed.completed();
        }
        Ok(())
    }

    pub(crate) fn checkpoint_aborted(&mut self, checkpoint: CheckpointId) -> Result<()> {
        tracing::debug!(%checkpoint, "a checkpoint was aborted");
        self.transactions.session.status.check()
    }

    pub(crate) fn flush_commits(&self) -> BoxFuture<'_, Result<()>> {
        boxed(self.transactions.session.status.until_all_published())
    }

    pub(crate) fn close(mut self) -> BoxFuture<'static, Result<()>> {
        boxed(async move { self.transactions.close().await })
    }
}

fn drive(driver: &EngineDriven) -> Drive {
    let deciding = match driver.mode {
        Mode::ExactlyOnce => Deciding::WhenPrepared,
        Mode::AtLeastOnce => Deciding::Never,
    };
    let run = driver.run.iter().map(|run| (RUN_LABEL.to_owned(), run.to_string()));
    // One short label is always within the limits.
    Drive { deciding, labels: run.collect::<BTreeMap<_, _>>().try_into().unwrap_or_default() }
}

#[derive(Clone)]
struct Restore {
    driver: EngineDriven,
    name: SinkName,
    checkpoint: Option<CheckpointId>,
    /// The transactions in its snapshots.
    named: Vec<SnapshotElement>,
}

impl Restore {
    async fn open(self, builder: DynSinkBuilder) -> Result<DynEngineSink> {
        let context = OpenContext::connect(builder, &self.name.client(self.driver.worker.slot())?).await?;
        let rules = RecoveryRules::Engine {
            restored: self.checkpoint,
            named: self.named.iter().map(|element| (element.txn_id, element.client.clone())).collect(),
            share: SnapshotShare::of(self.driver.worker),
            unnamed: self.driver.unnamed,
            run: self.driver.run.as_ref().map(ToString::to_string),
            accept_rewind: self.driver.accept_rewind,
        };
        Recovery::run(context, rules, |recovery| boxed(self.recover(recovery))).await
    }

    async fn recover(self, mut recovery: Recovery) -> Result<DynEngineSink> {
        let Self { driver, name, checkpoint, named } = self;
        recovery.takes_claim = driver.mode == Mode::ExactlyOnce;
        recovery.finisher.on_lost = driver.lost.clone();
        let session = recovery.context.session.clone();
        let coordinator = session.authority.require_coordinator()?.with_retry_limit(recovery.context.limit);
        let open =
            WorkerOpen { recovery: &mut recovery, coordinator, name: &name, worker: driver.worker, named: &named };
        let own = open.run().await?;

        let own_elements = named.iter().filter(|element| element.client == own.owner.client);
        let own_ids: Vec<_> = own_elements.map(|element| element.txn_id).collect();
        let left_alone = std::mem::take(&mut recovery.finisher.left_alone);
        let unnamed = Unnamed::watch(session, driver.unnamed, checkpoint, left_alone);
        let barriers = Barriers::restored(checkpoint, driver.max_prepared);
        let lineage = std::mem::take(&mut recovery.check.lineage);
        let (transactions, report) = recovery.into_transactions(own, own_ids, drive(&driver)).await?;
        Ok(DynEngineSink { transactions, mode: driver.mode, lineage, barriers, unnamed, report })
    }
}

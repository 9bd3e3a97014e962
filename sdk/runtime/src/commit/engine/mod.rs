//! Driven by an engine: it draws the barriers, stores the snapshots, and says which checkpoints are complete.

pub(crate) mod snapshot;
pub(crate) mod unnamed;

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use ratified_protocol::{CheckpointId, PrepareRequest};
use tokio::time::Instant;

use self::{
    snapshot::{Snapshot, SnapshotElement},
    unnamed::Unnamed,
};
use super::{
    claims::Lineage,
    decide::{Barriers, Course, MAX_LOOKS, RUN_LABEL, Rules, Share, of_txn, to_raise},
    error::RuntimeError,
    metrics::PendingTimer,
    policy::{Barrier, Mode, Point, SinkName, Worker},
    queue::Ending,
    recover::{OpenReport, Opening, Raised, clients_of, finish::Finished},
    transaction::{Deciding, Drive, Intervals, Sealed},
};
use crate::{
    boxed::boxed,
    client::retry::Limit,
    sink::builder::{DynSinkBuilder, EngineDriven},
};

/// The implementation of [`EngineSink`](super::EngineSink), which documents its methods.
pub(crate) struct DynEngineSink {
    pub(crate) intervals: Intervals,
    mode: Mode,
    /// What the next transaction says about earlier ones.
    lineage: Lineage,
    barriers: Barriers<Ending>,
    unnamed: Option<Unnamed>,
    report: OpenReport,
}

impl DynEngineSink {
    pub(crate) async fn open(
        builder: DynSinkBuilder,
        driver: EngineDriven,
        name: SinkName,
        restored: Option<CheckpointId>,
        snapshots: Vec<Snapshot>,
    ) -> Result<Self, RuntimeError> {
        let named = Snapshot::from_elements(snapshots.into_iter().flat_map(Snapshot::into_elements)).into_elements();
        if let Some(element) = named.iter().find(|element| restored.is_none_or(|r| element.checkpoint > r)) {
            return Err(RuntimeError::SnapshotNotRestored { snapshot: element.checkpoint, restored });
        }
        if builder.sink.capabilities().is_ordered {
            return Err(RuntimeError::OrderedSink);
        }
        let opening = Opening::start(builder, rules(&driver, restored, &named)).await?;
        opening.run(|opening| boxed(async move { Self::recover(opening, driver, &name, restored, named).await })).await
    }

    async fn recover(
        mut opening: Opening,
        driver: EngineDriven,
        name: &SinkName,
        restored: Option<CheckpointId>,
        named: Vec<SnapshotElement>,
    ) -> Result<Self, RuntimeError> {
        // This mode writes what the coordinator never hears of, and some of it twice.
        opening.settings.accept_unknown_data |= driver.mode == Mode::AtLeastOnce;
        opening.takes_claim = driver.mode == Mode::ExactlyOnce;
        opening.lost = driver.lost.clone();
        for element in &named {
            opening.env.coordinator.expect_store(&element.store)?;
        }
        opening.check_before_fencing(name, driver.worker.slot(), &named).await?;
        opening.meet_again(name.client(driver.worker.slot())?, driver.worker.slot()).await?;
        let mut looks = 0;
        let own = loop {
            looks += 1;
            match open_once(&mut opening, driver.worker, name, &named).await {
                Ok(Some(own)) => break own,
                Ok(None) if looks < MAX_LOOKS => {}
                Ok(None) => {
                    return Err(RuntimeError::Contended { client: name.client(driver.worker.slot())? });
                }
                Err(error) => return Err(opening.explain(error)),
            }
        };
        let own_ids = named.iter().filter(|element| element.client == own.owned.client).map(|element| element.txn_id);
        let own_ids = own_ids.collect::<Vec<_>>();
        let left_alone = std::mem::take(&mut opening.left_alone);
        let unnamed = Unnamed::watch(opening.env.clone(), driver.unnamed, restored, left_alone);
        let barriers = Barriers::restored(restored, driver.max_prepared);
        let lineage = std::mem::take(&mut opening.lineage);
        let (intervals, report) = opening.into_intervals(own, own_ids, drive(&driver)).await?;
        Ok(Self { intervals, mode: driver.mode, lineage, barriers, unnamed, report })
    }

    pub(crate) fn report(&self) -> &OpenReport {
        &self.report
    }

    pub(crate) fn may_write(&self) -> Result<(), RuntimeError> {
        self.barriers.may_write()
    }

    /// Ends a call with an error that stops the runtime.
    pub(crate) fn stop(&mut self, error: RuntimeError) -> BoxFuture<'_, Result<(), RuntimeError>> {
        boxed(self.intervals.leave(Err(error)))
    }

    pub(crate) fn pre_commit(&mut self, barrier: Barrier) -> BoxFuture<'_, Result<Snapshot, RuntimeError>> {
        boxed(async move {
            self.intervals.enter()?;
            let result = self.prepare(barrier).await;
            self.intervals.leave(result).await
        })
    }

    async fn prepare(&mut self, barrier: Barrier) -> Result<Snapshot, RuntimeError> {
        self.barriers.may_draw(barrier)?;
        if let Some(sealed) = self.intervals.seal(Some(barrier.checkpoint)).await? {
            match self.mode {
                Mode::ExactlyOnce => self.prepare_sealed(sealed, barrier.checkpoint).await?,
                Mode::AtLeastOnce => {
                    // Visible before the checkpoint is complete: that is what this mode gives up.
                    let limit = Limit::Until(Instant::now() + self.intervals.settings.open_deadline);
                    let _ = self.intervals.env.sink_commit(limit, &sealed.txn, &sealed.handle).await?;
                    self.intervals.sealed_is_safe();
                    self.intervals.owned.log.remove(sealed.txn.txn_id).await?;
                }
            }
        }
        self.barriers.drawn(barrier);
        self.snapshot()
    }

    async fn prepare_sealed(&mut self, sealed: Sealed, checkpoint: CheckpointId) -> Result<(), RuntimeError> {
        let Sealed { txn, handle, encoded } = sealed;
        let payload = self.lineage.engine_payload(txn.slot, checkpoint, encoded.clone())?;
        let env = &self.intervals.env;
        let guard = env.guard().ok_or(RuntimeError::Interrupted)?;
        boxed(guard.confirm(env, self.intervals.open_limit())).await?;
        let request = PrepareRequest {
            epoch: Some(txn.epoch),
            checkpoint_id: Some(checkpoint),
            payload: Some(payload.clone()),
            prepared_timeout_ms: None,
            check_back: None,
        };
        of_txn(&txn.client, txn.txn_id, env.coordinator.prepare(&txn.client, txn.txn_id, &request).await)?;
        guard.decided(txn.txn_id, payload, false);
        self.lineage.wrote(txn.txn_id, &encoded);
        self.intervals.sealed_is_safe();
        self.intervals.env.observer.pass(Point::Prepared);
        let handle = Some(handle);
        let ending = Ending { txn, handle, encoded, course: Course::Decide, timer: PendingTimer::start() };
        self.barriers.prepared(ending.txn.txn_id, checkpoint, ending);
        Ok(())
    }

    fn snapshot(&self) -> Result<Snapshot, RuntimeError> {
        let ending = self.intervals.committer.unfinished();
        let unfinished = ending.iter().map(|ending| &**ending).chain(self.barriers.uncovered());
        let store = self.intervals.env.coordinator.known_store();
        let element = |ending: &Ending| {
            Some(SnapshotElement {
                store: store.clone()?,
                client: ending.txn.client.clone(),
                slot: ending.txn.slot,
                txn_id: ending.txn.txn_id,
                epoch: ending.txn.epoch,
                checkpoint: ending.txn.checkpoint?,
                handle: ending.encoded.clone(),
            })
        };
        // What was prepared has a checkpoint, and the store that said so is known.
        let elements: Option<Vec<_>> = unfinished.map(element).collect();
        let undecodable =
            || RuntimeError::Undecodable { what: "snapshot", why: "a transaction without checkpoint".into() };
        elements.map(Snapshot::from_elements).ok_or_else(undecodable)
    }

    pub(crate) fn checkpoint_completed(&mut self, checkpoint: CheckpointId) -> Result<(), RuntimeError> {
        self.intervals.env.status.check()?;
        self.intervals.committer.enqueue(self.barriers.completed(checkpoint));
        if let Some(unnamed) = &mut self.unnamed {
            unnamed.completed();
        }
        Ok(())
    }

    pub(crate) fn checkpoint_aborted(&mut self, checkpoint: CheckpointId) -> Result<(), RuntimeError> {
        tracing::debug!(%checkpoint, "a checkpoint was aborted");
        self.intervals.env.status.check()
    }

    pub(crate) fn flush_commits(&self) -> BoxFuture<'_, Result<(), RuntimeError>> {
        boxed(self.intervals.env.status.until_fewer_than(1))
    }

    pub(crate) fn close(mut self) -> BoxFuture<'static, Result<(), RuntimeError>> {
        boxed(async move { self.intervals.close().await })
    }
}

/// One look: `None` if somebody committed what was to be aborted, and everything must be looked at again.
async fn open_once(
    opening: &mut Opening,
    worker: Worker,
    name: &SinkName,
    named: &[SnapshotElement],
) -> Result<Option<Raised>, RuntimeError> {
    let coordinator = opening.env.limited(opening.limit);
    let known = clients_of(&coordinator, name).await?;
    let mut raised = Vec::new();
    for one in to_raise(name, worker, &known, opening.settings.first_start)? {
        raised.push(opening.raise(one).await?);
    }
    // Listed again: with the epochs raised, nothing an older owner begins can be missed.
    let findings = opening.survey(&coordinator, name).await?;
    match opening.check_and_finish(&mut raised, named, findings).await? {
        Finished::Done => Ok(Some(raised.swap_remove(0))),
        Finished::LookAgain => Ok(None),
    }
}

fn rules(driver: &EngineDriven, restored: Option<CheckpointId>, named: &[SnapshotElement]) -> Rules {
    Rules::Engine {
        restored,
        named: named.iter().map(|element| (element.txn_id, element.client.clone())).collect(),
        share: Share::of(driver.worker),
        unnamed: driver.unnamed,
        run: driver.run.as_ref().map(ToString::to_string),
        accept_rewind: driver.accept_rewind,
    }
}

fn drive(driver: &EngineDriven) -> Drive {
    let deciding = match driver.mode {
        Mode::ExactlyOnce => Deciding::WhenPrepared,
        Mode::AtLeastOnce => Deciding::Never,
    };
    let run = driver.run.iter().map(|run| (RUN_LABEL.to_owned(), run.to_string()));
    // One label, and as short as any text may be.
    Drive { deciding, labels: run.collect::<BTreeMap<_, _>>().try_into().unwrap_or_default() }
}

//! Driven by an engine: it draws the barriers, stores the snapshots, and says which checkpoints are complete.

use std::collections::BTreeMap;

use ratified_protocol::{CheckpointId, PrepareRequest};
use tokio::time::Instant;

use super::{
    builder::{EngineDriven, EngineSinkBuilder},
    committer::Ending,
    decide::{Barriers, Course, MAX_LOOKS, RUN_LABEL, Rules, Share, of_txn, to_raise},
    error::RuntimeError,
    finish::Finished,
    interval::{Deciding, Drive, Intervals, Sealed},
    metrics::PendingTimer,
    open::{OpenReport, Opening, Raised, clients_of},
    payload::Envelope,
    policy::{Barrier, Mode, Point, SinkName, Worker},
    snapshot::{Snapshot, SnapshotElement},
    unnamed::Unnamed,
};
use crate::{connector::TwoPhaseSink, retry::Limit};

/// A sink driven by an engine's checkpoints.
///
/// Calls are not cancellation-safe: dropping a call's future stops the runtime. Dropping the runtime leaves prepared
/// transactions prepared.
pub struct EngineSink<S: TwoPhaseSink> {
    intervals: Intervals<S>,
    mode: Mode,
    barriers: Barriers<Ending<S::Handle>>,
    unnamed: Option<Unnamed>,
    report: OpenReport,
}

impl<S: TwoPhaseSink> EngineSink<S> {
    pub(super) async fn open(
        builder: EngineSinkBuilder<S>,
        name: &SinkName,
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
        let driver = builder.driver.clone();
        let mut opening = Opening::start(builder, rules(&driver, restored, &named)).await?;
        // This mode writes what the coordinator never hears of, and some of it twice.
        opening.settings.accept_unknown_data |= driver.mode == Mode::AtLeastOnce;
        opening.lost = driver.lost.clone();
        for element in &named {
            opening.env.coordinator.expect_store(&element.store)?;
        }
        opening.check_before_fencing(name, driver.worker.slot()).await?;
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
        let (intervals, report) = opening.into_intervals(own, own_ids, drive(&driver)).await?;
        Ok(Self { intervals, mode: driver.mode, barriers, unnamed, report })
    }

    /// The recovery that `open` performed.
    pub fn report(&self) -> &OpenReport {
        &self.report
    }

    /// Buffers a record, so its error may surface in a later call. Waits while `max_pending` commits are outstanding.
    ///
    /// # Errors
    /// Sticky: see [`RuntimeError`].
    pub async fn write(&mut self, record: S::Record) -> Result<(), RuntimeError> {
        self.intervals.enter()?;
        let gathered = if self.barriers.may_write().is_ok() { self.intervals.gather(record) } else { Err(record) };
        match gathered {
            Ok(()) => Ok(()),
            Err(record) => Box::pin(self.write_and_wait(record)).await,
        }
    }

    async fn write_and_wait(&mut self, record: S::Record) -> Result<(), RuntimeError> {
        let result = self.write_one(record).await;
        self.intervals.leave(result).await
    }

    async fn write_one(&mut self, record: S::Record) -> Result<(), RuntimeError> {
        self.barriers.may_write()?;
        self.intervals.write(record).await
    }

    /// Prepares the records since the last barrier, without waiting for commits. Store the snapshot in the checkpoint:
    /// it lists every unfinished transaction.
    ///
    /// # Errors
    /// Sticky: see [`RuntimeError`]. Decline the checkpoint.
    pub async fn pre_commit(&mut self, barrier: Barrier) -> Result<Snapshot, RuntimeError> {
        self.intervals.enter()?;
        let result = self.prepare(barrier).await;
        self.intervals.leave(result).await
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

    async fn prepare_sealed(
        &mut self,
        sealed: Sealed<S::Handle>,
        checkpoint: CheckpointId,
    ) -> Result<(), RuntimeError> {
        let Sealed { txn, handle, encoded } = sealed;
        let envelope = Envelope::new(txn.slot, Some(encoded.clone()), None);
        let request = PrepareRequest {
            epoch: Some(txn.epoch),
            checkpoint_id: Some(checkpoint),
            payload: Some(envelope.to_payload()?),
            prepared_timeout_ms: None,
            check_back: None,
        };
        let env = &self.intervals.env;
        of_txn(&txn.client, txn.txn_id, env.coordinator.prepare(&txn.client, txn.txn_id, &request).await)?;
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
        let element = |ending: &Ending<S::Handle>| {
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

    /// Commits, in the background and oldest first, every prepared transaction of this checkpoint and of those before it.
    /// Late, repeated and skipped notifications are fine.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped. What is prepared is committed by the next `open`.
    pub fn checkpoint_completed(&mut self, checkpoint: CheckpointId) -> Result<(), RuntimeError> {
        self.intervals.env.status.check()?;
        self.intervals.committer.enqueue(self.barriers.completed(checkpoint));
        if let Some(unnamed) = &mut self.unnamed {
            unnamed.completed();
        }
        Ok(())
    }

    /// Reports an aborted checkpoint. Its transactions commit with the next completed one.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped.
    pub fn checkpoint_aborted(&mut self, checkpoint: CheckpointId) -> Result<(), RuntimeError> {
        tracing::debug!(%checkpoint, "a checkpoint was aborted");
        self.intervals.env.status.check()
    }

    /// Waits until the commits of all completed checkpoints are visible and acknowledged.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped.
    pub async fn flush_commits(&self) -> Result<(), RuntimeError> {
        self.intervals.env.status.until_fewer_than(1).await
    }

    /// Aborts the OPEN transaction and waits up to `close_deadline` for outstanding commits. Prepared transactions
    /// remain.
    ///
    /// # Errors
    /// [`RuntimeError::Unflushed`] if records after the last barrier were discarded.
    pub async fn close(self) -> Result<(), RuntimeError> {
        self.intervals.close().await
    }
}

/// One look: `None` if somebody committed what was to be aborted, and everything must be looked at again.
async fn open_once<S: TwoPhaseSink>(
    opening: &mut Opening<S>,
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

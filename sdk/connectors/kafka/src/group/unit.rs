//! Runs one job for a *unit*, a set of assigned partitions that are committed together. It takes them back if another
//! copy fences it. [`turns`](super::turns) describes how partitions share a commit.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use ratified_protocol::ShortText;
use ratified_runtime::{
    RuntimeError,
    job::{JobError, Source, StopHandle},
    spi::{Runner, SourceHooks as _, Split},
};
use tokio::time::{sleep, timeout};

use super::{
    errors::{invalid, is_fenced},
    plan::Plans,
    slots::Slots,
    turns::{self, Clients, Stored},
};
use crate::{
    attempts::jittered,
    events::until_closed,
    source::{
        KafkaPosition, KafkaSource, Partition, Settings, Wrap,
        readers::{ReaderIds, is_recorded},
    },
};

/// Long enough for a stale copy to learn that it has lost its partitions.
const RECLAIM_DELAY: Duration = Duration::from_secs(2);
/// The pause of two copies that end the same turn.
const CONTENTION_DELAY: Duration = Duration::from_millis(500);
/// The next owners can end a turn too, so this must not delay a stop for long.
const END_TIMEOUT: Duration = Duration::from_secs(20);

/// The state that the jobs of one copy share.
pub(super) struct Instance<S: Source> {
    pub(super) job: Runner<S>,
    pub(super) settings: Settings,
    pub(super) plans: Plans,
    pub(super) wrap: Wrap<S>, // Gives a partition's source the job's record type.
    pub(super) owner: ShortText,
    pub(super) slots: Slots, // Limits how many partitions run as separate jobs at once.
}

impl<S: Source> Instance<S> {
    pub(super) fn clients(&self) -> Clients {
        Clients { group: self.settings.group.clone(), positions: self.job.positions(self.owner.clone()) }
    }

    /// A copy that was paused can open a client after its successor did, and so fence the assigned owner. The owner
    /// therefore takes the partitions back for as long as they are assigned to it. The stale copy gives up when it sees
    /// that its session has expired.
    ///
    /// The group's generation is not used as a fencing token: it restarts when an empty group expires, which would lock
    /// every copy out.
    pub(super) async fn run(&self, partitions: &[Partition], stop: &StopHandle) -> Result<(), JobError> {
        while !stop.is_stopped() {
            let result = match partitions {
                [partition] => self.run_alone(partition, stop).await,
                _ => self.run_together(partitions, stop).await,
            };
            match result {
                Err(JobError::Runtime(RuntimeError::Fenced { client, .. } | RuntimeError::Contended { client })) => {
                    // The error's text advises stopping this copy, which is wrong here.
                    tracing::warn!(%client, "another copy opened a partition; reopening it unless it is revoked");
                    let _ = timeout(jittered(RECLAIM_DELAY), stop.stopped()).await;
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Repeats `work` after a temporary failure or a race with another copy. `None` after a stop.
    pub(super) async fn retrying<T, F: Future<Output = Result<T, JobError>>>(
        &self,
        stop: &StopHandle,
        work: impl Fn() -> F,
    ) -> Result<Option<T>, JobError> {
        let attempts = async {
            let mut failures = 0;
            loop {
                let delay = match work().await {
                    Err(error) if is_fenced(&error) => jittered(CONTENTION_DELAY),
                    Err(error) => {
                        let Some(delay) = self.job.retry_delay(&error, failures) else { return Err(error) };
                        tracing::warn!(%error, "cannot take over the partitions; retrying in {delay:.1?}");
                        failures += 1;
                        delay
                    }
                    Ok(done) => return Ok(Some(done)),
                };
                sleep(delay).await;
            }
        };
        tokio::select! {
            biased;
            () = stop.stopped() => Ok(None),
            result = attempts => result,
        }
    }

    fn start_of(&self, (topic, number): &Partition) -> Result<Option<KafkaPosition>, JobError> {
        let plan =
            self.plans.get(topic).ok_or_else(|| invalid(format!("the group assigned the unknown topic {topic}")))?;
        Ok(plan.start_of(*number))
    }

    /// An added partition reads Avro as its topic's first one does. An added topic reads values as earlier ones do.
    async fn inherited_schemas(&self, topic: &Arc<str>) -> Result<Option<Arc<ReaderIds>>, JobError> {
        let clients = self.clients();
        if let Some(own) = clients.first_schemas(topic).await? {
            return Ok(Some(own));
        }
        let earlier = self.plans.iter().find(|(other, plan)| *other != topic && plan.start.schemas.is_some());
        let Some((earlier, _)) = earlier else { return Ok(None) };
        Ok(clients.first_schemas(earlier).await?.map(|ids| ReaderIds::without_ids(ids.values)))
    }

    fn split(&self, stored: &Stored, stop: StopHandle) -> Split {
        Split::continuing(stored, stop).owner(self.owner.clone())
    }

    /// Runs a partition under its own client, until it is stopped or must give its slot to another partition.
    async fn run_alone(&self, partition: &Partition, stop: &StopHandle) -> Result<(), JobError> {
        let start = self.start_of(partition)?;
        let mut source = KafkaSource::partition(&self.settings, partition.0.clone(), partition.1, start.clone());
        let probe = source.lag_probe();
        let is_caught_up = source.is_caught_up.clone();
        let slot = tokio::select! {
            () = stop.stopped() => return Ok(()),
            slot = self.slots.acquire() => slot,
        };
        // `free` ends any turn that the partition is still part of, and returns its own position.
        let free = async || self.clients().free(partition.clone(), self.clients().read(partition.clone()).await?).await;
        let Some(stored) = self.retrying(stop, free).await? else { return Ok(()) };
        source.first_schemas = start.and_then(|start| start.schemas);
        if stored.position.is_none() {
            let first = async || self.inherited_schemas(&partition.0).await;
            let Some(schemas) = self.retrying(stop, first).await? else { return Ok(()) };
            source.first_schemas = schemas.or(source.first_schemas);
        }
        let slice = StopHandle::default();
        let mut running = std::pin::pin!(self.job.run_split((self.wrap)(source), self.split(&stored, slice.clone())));
        tokio::select! {
            result = &mut running => return result,
            () = stop.stopped() => {}
            () = self.slots.until_wanted(|| is_caught_up.load(Relaxed)) => {}
        }
        slice.stop();
        running.await?;
        until_closed().await;
        drop(slot);
        let read = async || self.clients().read(partition.clone()).await;
        // Without a slot, the partition waits until it has input again.
        if let Some(stored) = self.retrying(stop, read).await?
            && let Some(probe) = probe
        {
            tokio::select! {
                () = stop.stopped() => {}
                () = self.slots.until_behind(&*probe, stored.position.as_ref()) => {}
            }
        }
        Ok(())
    }

    /// Runs one turn, in which the first partition leads the others.
    async fn run_together(&self, partitions: &[Partition], stop: &StopHandle) -> Result<(), JobError> {
        let settings = self.settings.only(partitions);
        let Some((stored, writers)) = self.retrying(stop, || self.begin_turn(&settings)).await? else {
            return Ok(());
        };
        let Some(lead) = partitions.first() else { return Ok(()) };
        let Some(begun) = &stored.position else { return Ok(()) };
        let source = (self.wrap)(KafkaSource::with_settings(settings));
        let is_temporary = |error: &JobError| is_fenced(error) || self.job.retry_delay(error, 0).is_some();
        // Until the lead has output too, this keeps checking that the destination has the output of `writers`.
        let watch = turns::watch(|| self.clients(), lead, &stored, writers, is_temporary);
        tokio::select! {
            result = self.job.run_split(source, self.split(&stored, stop.clone())) => result?,
            error = watch => return Err(error),
        }
        let ended = timeout(END_TIMEOUT, self.clients().end_turn(lead.clone(), begun.turn())).await;
        if let Ok(Err(error)) = &ended {
            tracing::info!(%error, "leaving the partitions' positions with their lead for the next owner");
        }
        Ok(())
    }

    /// Returns the lead's position, and the followers whose clients have output of their own.
    async fn begin_turn(&self, settings: &Settings) -> Result<(Stored, Vec<Partition>), JobError> {
        let clients = self.clients();
        let all = clients.take_over(&settings.assigned).await?; // Also ends their earlier turns and transactions.
        let mut starts = BTreeMap::new();
        for (partition, stored) in &all {
            starts.insert(partition.clone(), stored.position.clone().or(self.start_of(partition)?));
        }
        let offsets = crate::source::join(settings, &starts).await.map_err(JobError::Source)?;
        let mut schemas = BTreeMap::new();
        for topic in &settings.topics {
            let mut found = ReaderIds::oldest(starts.values().flatten().filter_map(|start| start.schemas_of(topic)));
            if !is_recorded(found.as_ref()) {
                found = self.inherited_schemas(topic).await?.or(found);
            }
            schemas.insert(&**topic, found);
        }
        let offsets = offsets.with_schemas(|topic| schemas.get(topic)?.clone());
        let writers = all.iter().skip(1).filter(|(_, stored)| stored.last_write.is_some());
        let writers: Vec<_> = writers.map(|(partition, _)| partition.clone()).collect();
        let stored = clients.begin_turn(all, offsets).await?;
        clients.verify(writers.clone()).await?;
        Ok((stored, writers))
    }
}

/// The partitions of one job, in ascending order.
pub(super) type Unit = Arc<[Partition]>;

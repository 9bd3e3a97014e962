//! Divides the copy's assigned partitions into jobs, and replaces those jobs when the assignment changes. A `Unit` is
//! the partitions of one job.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic,
    sync::{Arc, mpsc},
};

use ratified_runtime::{
    author::traced,
    job::{JobError, Source, StopHandle},
};
use tokio::task::JoinSet;

use super::{
    errors::invalid,
    identity::Identity,
    member::{Event, Member},
    unit::{Instance, Unit},
};
use crate::source::Partition;

/// Keeps a lead's position within a transaction's payload.
const MAX_UNIT_PARTITIONS: usize = 512;

#[derive(Default)]
struct Running {
    /// Commits the records read so far, then ends.
    stop: StopHandle,
    /// Ends at once, because another copy may own the partitions.
    cancel: StopHandle,
    /// Delay the rebalance until the job has ended.
    holds: Vec<mpsc::Sender<()>>,
    /// Whether the assignment has changed since it started.
    is_replaced: bool,
}

struct Worker<S: Source> {
    copy: Arc<Instance<S>>,
    assigned: BTreeSet<Partition>,
    running: BTreeMap<Unit, Running>,
    tasks: JoinSet<(Unit, Result<(), JobError>)>,
}

/// Joins the group and runs the assigned partitions. After a stop or the first error, it waits for all jobs and leaves.
pub(super) async fn run<S: Source>(copy: Instance<S>, identity: Identity) -> Result<(), JobError> {
    let mut member = Member::join(&copy.settings, identity).map_err(JobError::Source)?;
    let stop = copy.job.stop_handle();
    let mut worker =
        Worker { copy: Arc::new(copy), assigned: BTreeSet::new(), running: BTreeMap::new(), tasks: JoinSet::new() };
    let mut result = Ok(());
    loop {
        let is_ending = stop.is_stopped() || result.is_err();
        if is_ending && worker.tasks.is_empty() {
            member.leave().await;
            return result;
        } else if is_ending {
            worker.running.values().for_each(|running| running.stop.stop());
        } else {
            worker.follow_assignment();
        }
        tokio::select! {
            () = stop.stopped(), if !is_ending => {}
            event = member.next(), if !is_ending => result = worker.apply(event),
            Some(joined) = worker.tasks.join_next() => {
                let (unit, ended) = joined.map_err(|error| match error.try_into_panic() {
                    Ok(payload) => panic::resume_unwind(payload),
                    Err(cancelled) => invalid(cancelled.to_string()),
                })?;
                let is_replaced = worker.running.remove(&unit).is_some_and(|running| running.is_replaced);
                match ended {
                    // The next owner of the partitions finishes their commits, and reports an error that persists.
                    Err(error) if is_replaced => tracing::warn!(%error, "a job failed during a rebalance"),
                    ended => result = result.and(ended),
                }
            }
        }
    }
}

impl<S: Source> Worker<S> {
    fn apply(&mut self, event: Event) -> Result<(), JobError> {
        match event {
            Event::Assigned(partitions) => {
                tracing::info!(?partitions, "partitions assigned");
                self.assigned.extend(partitions);
            }
            Event::Revoked { partitions, is_lost, hold } => {
                tracing::info!(?partitions, is_lost, "partitions revoked");
                let revoked = BTreeSet::from_iter(partitions);
                self.assigned.retain(|partition| !revoked.contains(partition));
                let is_affected = |unit: &Unit| unit.iter().any(|partition| revoked.contains(partition));
                for (_, running) in self.running.iter_mut().filter(|(unit, _)| is_affected(unit)) {
                    running.holds.push(hold.clone());
                    if is_lost {
                        running.cancel.stop();
                    }
                }
            }
            Event::Failed(cause) => return Err(JobError::Source(cause)),
        }
        Ok(())
    }

    /// Stops the jobs that no longer match the assignment, and starts those whose partitions are free.
    fn follow_assignment(&mut self) {
        // Transform state belongs to one partition, and moves with it.
        let size = if self.copy.job.is_stateful() { 1 } else { MAX_UNIT_PARTITIONS };
        let wanted: BTreeSet<Unit> =
            Vec::from_iter(self.assigned.iter().cloned()).chunks(size).map(Unit::from).collect();
        self.copy.slots.set_assigned(wanted.len()); // `slots` limits how many of the jobs run at once.
        for (_, running) in self.running.iter_mut().filter(|(unit, _)| !wanted.contains(*unit)) {
            running.is_replaced = true;
            running.stop.stop();
        }
        let busy: BTreeSet<_> = self.running.keys().flat_map(|unit| unit.iter().cloned()).collect();
        for unit in wanted.into_iter().filter(|unit| unit.iter().all(|partition| !busy.contains(partition))) {
            self.spawn(unit);
        }
    }

    fn spawn(&mut self, unit: Unit) {
        let copy = self.copy.clone();
        let running = self.running.entry(unit.clone()).or_default();
        let stop = running.stop.clone();
        let cancel = running.cancel.clone();
        let task = async move {
            let ended = tokio::select! {
                biased;
                () = cancel.stopped() => Ok(()),
                ended = copy.run(&unit, &stop) => ended,
            };
            (unit, ended)
        };
        self.tasks.spawn(traced(task));
    }
}

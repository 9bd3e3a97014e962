//! Runs one job for each partition that the group assigns to this process.

use std::{
    collections::BTreeMap,
    fs, panic, process,
    sync::{Arc, mpsc},
    time::Duration,
};

use ratified_runtime::{
    job::{JobError, Runner, Source, Split, StopHandle},
    protocol::ShortText,
};
use tokio::task::JoinSet;
use tracing::instrument::WithSubscriber as _;

use super::{
    identity::Identity,
    invalid,
    member::{Event, Member},
    parse_client,
    plan::{Plans, client_name},
};
use crate::{
    KafkaSource,
    source::{Settings, offsets::Partition},
};

/// Long enough for a stale worker to learn that it has lost the partition.
const RECLAIM_DELAY: Duration = Duration::from_secs(2);

struct Worker<S: Source> {
    job: Runner<S>,
    settings: Settings,
    plans: Plans,
    wrap: fn(KafkaSource) -> S,
    owner: ShortText,
}

#[derive(Default)]
struct Assignment {
    /// Commits the records read so far, then ends.
    stop: StopHandle,
    /// Ends at once, because another worker may own the partition.
    cancel: StopHandle,
    /// Delays the rebalance until the partition's job has ended.
    hold: Option<mpsc::Sender<()>>,
}

pub(super) async fn run<S: Source>(
    job: Runner<S>,
    settings: Settings,
    identity: Identity,
    plans: Plans,
    wrap: fn(KafkaSource) -> S,
) -> Result<(), JobError> {
    let mut member = Member::join(&settings, identity).map_err(JobError::Source)?;
    let stop = job.stop_handle();
    let worker = Arc::new(Worker { job, settings, plans, wrap, owner: owner() });
    let (mut tasks, mut assigned) = (JoinSet::new(), BTreeMap::<Partition, Assignment>::new());
    let mut result = Ok(());
    loop {
        let is_ending = stop.is_stopped() || result.is_err();
        if is_ending && tasks.is_empty() {
            member.leave().await;
            return result;
        } else if is_ending {
            assigned.values().for_each(|assignment| assignment.stop.stop());
        }
        tokio::select! {
            () = stop.stopped(), if !is_ending => {}
            event = member.next(), if !is_ending => match event {
                Event::Assigned(partitions) => for partition in partitions {
                    assigned.entry(partition.clone()).or_insert_with(|| worker.clone().spawn(partition, &mut tasks));
                },
                Event::Revoked { partitions, is_lost, hold } => {
                    tracing::info!(?partitions, is_lost, "partitions revoked");
                    for (_, assignment) in assigned.iter_mut().filter(|(partition, _)| partitions.contains(partition)) {
                        assignment.hold = Some(hold.clone());
                        if is_lost { assignment.cancel.stop() } else { assignment.stop.stop() }
                    }
                }
                Event::Failed(cause) => result = Err(JobError::Source(cause)),
            },
            Some(joined) = tasks.join_next() => {
                let (partition, ended) = joined.map_err(|error| match error.try_into_panic() {
                    Ok(payload) => panic::resume_unwind(payload),
                    Err(cancelled) => invalid(cancelled.to_string()),
                })?;
                if let Err(error) = &ended {
                    tracing::warn!(topic = %partition.0, partition = partition.1, %error, "the job of a partition failed");
                }
                // The next owner of a revoked partition finishes its commits, and reports an error that persists.
                if assigned.remove(&partition).is_some_and(|assignment| assignment.hold.is_none()) {
                    result = result.and(ended);
                }
            }
        }
    }
}

impl<S: Source> Worker<S> {
    fn spawn(
        self: Arc<Self>,
        partition: Partition,
        tasks: &mut JoinSet<(Partition, Result<(), JobError>)>,
    ) -> Assignment {
        tracing::info!(topic = %partition.0, partition = partition.1, "partition assigned");
        let assignment = Assignment::default();
        let (stop, cancel) = (assignment.stop.clone(), assignment.cancel.clone());
        let task = async move {
            let ended = tokio::select! {
                biased;
                () = cancel.stopped() => Ok(()),
                ended = self.run_partition(&partition, &stop) => ended,
            };
            (partition, ended)
        };
        tasks.spawn(task.with_current_subscriber());
        assignment
    }

    /// A worker that was paused can open a client after its successor did, and so fence the assigned owner. The owner
    /// therefore reopens for as long as the partition is assigned to it. The stale worker gives up when it sees that its
    /// session has expired.
    ///
    /// The group's generation is not used as a fencing token: it restarts when an empty group expires, which would lock
    /// every worker out.
    async fn run_partition(&self, (topic, number): &Partition, stop: &StopHandle) -> Result<(), JobError> {
        let client = parse_client(&client_name(&self.settings.group, topic, number))?;
        let plan =
            self.plans.get(topic).ok_or_else(|| invalid(format!("the group assigned the unknown topic {topic}")))?;
        let source = KafkaSource::partition(&self.settings, topic.clone(), *number, plan.start_of(*number));
        let split = Split::new(client, stop.clone()).owner(self.owner.clone()).reclaim_after(RECLAIM_DELAY);
        self.job.run_split((self.wrap)(source), split).await
    }
}

/// The host and process, with a random suffix because containers can share both.
fn owner() -> ShortText {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_else(|_| "host".to_owned());
    let suffix = uuid::Uuid::new_v4().as_fields().0;
    ShortText::try_from(format!("{}:{}:{suffix:08x}", host.trim(), process::id())).unwrap_or_default()
}

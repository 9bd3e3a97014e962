//! Membership in the consumer group. The member fetches no records, and polls on its own thread, so a slow sink cannot
//! cause a rebalance.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use ratified_runtime::Cause;
use rdkafka::{
    ClientContext, Offset, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext},
    error::{KafkaError as DriverError, KafkaResult, RDKafkaErrorCode as Code},
    types::RDKafkaRespErr,
};
use tokio::sync::{
    mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    oneshot,
};

use crate::{
    ends::partitions_of,
    events::Events,
    failure::{code_of, told},
    source::{
        Settings,
        cluster::{Rarely, cannot, consumer_config, missing},
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Unchanged offsets are committed again, because a commit fails during a rebalance.
const COMMIT_INTERVAL: Duration = Duration::from_secs(2);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// A broker that has just started may not know a topic yet, so a missing topic is checked again after this time.
const MISSING_GRACE: Duration = Duration::from_secs(5);

/// A topic and a partition number.
pub(super) type Partition = (Arc<str>, i32);

pub(super) enum Event {
    Assigned(Vec<Partition>),
    /// The rebalance continues once all clones of `hold` are dropped. Lost partitions may already have a new owner.
    Revoked {
        partitions: Vec<Partition>,
        is_lost: bool,
        hold: mpsc::Sender<()>,
    },
    Failed(Cause),
}

/// The offsets whose output is visible, which the member commits for lag monitoring.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupOffsets(Arc<Mutex<BTreeMap<Partition, i64>>>);

impl GroupOffsets {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Partition, i64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set(&self, topic: &Arc<str>, partition: i32, next: i64) {
        self.lock().insert((topic.clone(), partition), next);
    }

    /// Commits the offsets of the assigned partitions, without waiting.
    fn commit(&self, consumer: &BaseConsumer<Context>) -> KafkaResult<()> {
        let mut list = TopicPartitionList::new();
        for partition in partitions_in(&consumer.assignment()?) {
            if let Some(next) = self.lock().get(&partition) {
                list.add_partition_offset(&partition.0, partition.1, Offset::Offset(*next))?;
            }
        }
        if list.count() == 0 { Ok(()) } else { consumer.commit(&list, CommitMode::Async) }
    }
}

fn partitions_in(list: &TopicPartitionList) -> Vec<Partition> {
    list.elements().iter().map(|element| (element.topic().into(), element.partition())).collect()
}

struct Context {
    events: UnboundedSender<Event>,
    offsets: GroupOffsets,
    has_revoked: AtomicBool,
}

impl Context {
    fn send(&self, event: Event) {
        // The worker stops listening when it leaves.
        let _ = self.events.send(event);
    }
}

impl ClientContext for Context {
    fn log(&self, level: RDKafkaLogLevel, what: &str, message: &str) {
        Events.log(level, what, message);
    }

    fn error(&self, error: DriverError, reason: &str) {
        Events.error(error, reason);
    }
}

impl ConsumerContext for Context {
    fn rebalance(&self, consumer: &BaseConsumer<Self>, kind: RDKafkaRespErr, list: &mut TopicPartitionList) {
        let partitions = partitions_in(list);
        let result = if kind == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS {
            self.offsets.lock().retain(|partition, _| !partitions.contains(partition));
            self.send(Event::Assigned(partitions));
            list.set_all_offsets(Offset::End)
                .and_then(|()| consumer.incremental_assign(list))
                .and_then(|()| consumer.pause(list))
        } else {
            let (hold, released) = mpsc::channel();
            self.send(Event::Revoked { partitions, is_lost: consumer.assignment_lost(), hold });
            let _ = released.recv();
            self.has_revoked.store(true, Ordering::Relaxed);
            consumer.incremental_unassign(list)
        };
        if let Err(error) = result {
            self.send(Event::Failed(cannot("apply a partition assignment", &error)));
        }
    }
}

/// Leaves the group when dropped.
pub(super) struct Member {
    events: UnboundedReceiver<Event>,
    left: oneshot::Receiver<()>,
}

impl Member {
    pub(super) fn join(settings: &Settings, offsets: GroupOffsets) -> Result<Self, Cause> {
        let discovery_ms = settings.discovery.as_millis().to_string();
        let brokers =
            settings.brokers.with_defaults(&[("session.timeout.ms", "20000"), ("heartbeat.interval.ms", "1000")]);
        let mut config = consumer_config(&brokers, &settings.group);
        config
            .set("group.protocol", "classic")
            .set("partition.assignment.strategy", "cooperative-sticky")
            .set("topic.metadata.refresh.interval.ms", discovery_ms)
            .set("metadata.max.age.ms", "86400000")
            .set("auto.offset.reset", "latest")
            .set("enable.partition.eof", "false");
        let ((sender, events), (has_left, left)) = (unbounded_channel(), oneshot::channel());
        let topics: Vec<_> = settings.topics.iter().map(AsRef::as_ref).collect();
        let consumer = brokers
            .connect(
                &config,
                Context { events: sender, offsets, has_revoked: AtomicBool::new(false) },
                BaseConsumer::client,
            )
            .and_then(|consumer| consumer.subscribe(&topics).map(|()| consumer))
            .map_err(|error| join_error(settings, &error))?;
        let (settings, subscriber) = (settings.clone(), tracing::dispatcher::get_default(Clone::clone));
        let run = move || {
            tracing::dispatcher::with_default(&subscriber, || poll(&consumer, &settings));
            drop(consumer);
            drop(has_left);
        };
        thread::Builder::new().name("ratified-kafka-group".to_owned()).spawn(run).map_err(Cause::new)?;
        Ok(Self { events, left })
    }

    pub(super) async fn next(&mut self) -> Event {
        self.events
            .recv()
            .await
            .unwrap_or_else(|| Event::Failed(Cause::new("the consumer group's thread has panicked")))
    }

    /// Notifies the group, so that the other workers need not wait for the session timeout.
    pub(super) async fn leave(self) {
        drop(self.events);
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, self.left).await;
    }
}

fn poll(consumer: &BaseConsumer<Context>, settings: &Settings) {
    let (context, warnings, topics) = (consumer.context(), Rarely::default(), settings.topics.join(","));
    let commit = || {
        if let Err(error) = context.offsets.commit(consumer) {
            warnings.warn(&topics, "cannot commit group offsets; lag monitoring is out of date", &told(&error));
        }
    };
    let (mut committed_at, mut missing_since) = (Instant::now(), None);
    while !context.events.is_closed() {
        match consumer.poll(Duration::ZERO) {
            Some(Err(error)) if code_of(&error) == Some(Code::UnknownTopicOrPartition) => {
                missing_since.get_or_insert_with(Instant::now);
            }
            Some(Err(error)) => match join_error(settings, &error) {
                cause if cause.is_temporary() => {
                    warnings.warn(&topics, "consumer group error; retrying", &told(&error))
                }
                cause => context.send(Event::Failed(cause)),
            },
            Some(Ok(_)) => {}
            None => thread::sleep(POLL_INTERVAL),
        }
        // The group revokes a deleted topic's partitions, so their sources may not report it.
        if context.has_revoked.swap(false, Ordering::Relaxed) {
            missing_since.get_or_insert_with(Instant::now);
        }
        if missing_since.take_if(|since| since.elapsed() >= MISSING_GRACE).is_some() {
            let is_missing = |topic: &&Arc<str>| partitions_of(consumer.client(), topic, MISSING_GRACE) == Ok(None);
            settings.topics.iter().filter(is_missing).for_each(|topic| context.send(Event::Failed(missing(topic))));
        }
        if committed_at.elapsed() >= COMMIT_INTERVAL {
            committed_at = Instant::now();
            commit();
        }
    }
    commit();
}

fn join_error(settings: &Settings, error: &DriverError) -> Cause {
    let doing = format!("join the consumer group {}", settings.group);
    let remedy = match code_of(error) {
        Some(Code::InconsistentGroupProtocol) => "stop the group's other consumers, or rename the job",
        Some(Code::InvalidSessionTimeout) => "set session.timeout.ms within the brokers' limits",
        Some(Code::GroupMaxSizeReached) => "run fewer copies, or raise the brokers' group.max.size",
        // The credentials worked at startup. A broker that restarts during a login causes this error too.
        Some(Code::Authentication) => return Cause::temporary(told(error)),
        _ => return cannot(&doing, error),
    };
    Cause::new(format!("cannot {doing}: {}; {remedy}", told(error)))
}

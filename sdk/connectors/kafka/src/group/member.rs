//! Membership in the consumer group. The member fetches no records, and polls on its own thread, so a slow sink cannot
//! cause a rebalance.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use metrics::Gauge;
use ratified_runtime::{Cause, author::traced_blocking};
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

use super::identity::{self, Identity};
use crate::{
    ends::partitions_of,
    events::Events,
    failure::{code_of, error_text, shown},
    members::group_members,
    mutex::Mutex,
    source::{
        GroupOffsets, Partition, Settings,
        consumer::{COMMIT_FAILED, LogLimiter, cannot, consumer_config, missing},
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Unchanged offsets are committed again, because a commit fails during a rebalance.
const COMMIT_INTERVAL: Duration = Duration::from_secs(2);
/// The members change only in a rebalance. They are checked then, again shortly after it, and at this interval.
const INSPECT_INTERVAL: Duration = Duration::from_secs(60);
const INSPECT_AGAIN: Duration = Duration::from_secs(3);
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(3);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// A broker that has just started may not know a topic yet, so a missing topic is checked again after this time.
const MISSING_GRACE: Duration = Duration::from_secs(5);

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

fn partitions_in(list: &TopicPartitionList) -> Vec<Partition> {
    list.elements().iter().map(|element| (element.topic().into(), element.partition())).collect()
}

struct Context {
    events: UnboundedSender<Event>,
    offsets: GroupOffsets, // Those whose output is visible. They are committed to the group only for lag monitoring.
    has_revoked: AtomicBool,
    group: Arc<str>,
    identity: Identity, // The job's coordinator store and destination, which distinguish it from another job.
    foreign: Gauge,     // Counts the members that hold partitions and are not Ratified jobs.
    foreign_warning: LogLimiter,
    inspect_at: Mutex<Instant>,
}

impl Context {
    fn send(&self, event: Event) {
        // The worker stops listening when it leaves.
        let _ = self.events.send(event);
    }

    /// Commits the offsets of the assigned partitions, without waiting.
    fn commit_offsets(&self, consumer: &BaseConsumer<Self>) -> KafkaResult<()> {
        let mut list = TopicPartitionList::new();
        for partition in partitions_in(&consumer.assignment()?) {
            if let Some(next) = self.offsets.published.lock().get(&partition) {
                list.add_partition_offset(&partition.0, partition.1, Offset::Offset(*next))?;
            }
        }
        let stamp = self.identity.stamp(); // Shows whose offsets these are, also while the job is stopped.
        list.elements().iter_mut().for_each(|element| element.set_metadata(&stamp));
        if list.count() == 0 { Ok(()) } else { consumer.commit(&list, CommitMode::Async) }
    }

    /// Checks the other members. Returns an error if this job must leave the group to another. Blocks.
    fn inspect(&self, consumer: &BaseConsumer<Self>) -> Result<(), Cause> {
        let group = &*self.group;
        let members = group_members(consumer.client(), group, DESCRIBE_TIMEOUT);
        *self.inspect_at.lock() = Instant::now() + if members.is_ok() { INSPECT_INTERVAL } else { INSPECT_AGAIN * 3 };
        // The brokers' failure is reported elsewhere.
        let Ok(members) = members else { return Ok(()) };
        let foreign = identity::foreign(&members);
        // A rebalance hides the assignments.
        if members.iter().any(|member| member.partitions > 0) {
            self.foreign.set(u32::try_from(foreign.len()).unwrap_or(u32::MAX));
        }
        if let Some(first) = foreign.first() {
            let count = foreign.len();
            let held = foreign.iter().map(|member| member.partitions).sum::<usize>();
            self.foreign_warning.log(|| {
                tracing::warn!(
                    group, client_id = %shown(&first.client_id), host = %shown(&first.host),
                    "{count} foreign consumers hold {held} partitions, which this job does not read until they leave; \
                     give them another group.id"
                );
            });
        }
        self.identity.check_joined(group, &members).map_err(Cause::new)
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
        let result = if kind == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS {
            let partitions = partitions_in(list);
            self.offsets.published.lock().retain(|partition, _| !partitions.contains(partition));
            match self.inspect(consumer) {
                Ok(()) => self.send(Event::Assigned(partitions)),
                Err(conflict) => self.send(Event::Failed(conflict)),
            }
            // The member fetches nothing, so its partitions are assigned at their end and paused. That needs a copy of
            // the list, because librdkafka keeps using the offsets of its own.
            let mut list = list.clone();
            list.set_all_offsets(Offset::End)
                .and_then(|()| consumer.incremental_assign(&list))
                .and_then(|()| consumer.pause(&list))
        } else {
            // Any other kind is a failed rebalance, which takes the whole assignment.
            let has_failed = kind != RDKafkaRespErr::RD_KAFKA_RESP_ERR__REVOKE_PARTITIONS;
            let all = consumer.assignment().ok().filter(|_| has_failed);
            let list = all.as_ref().unwrap_or(list);
            let (hold, released) = mpsc::channel();
            let partitions = partitions_in(list);
            let is_lost = has_failed || consumer.assignment_lost();
            self.send(Event::Revoked { partitions, is_lost, hold });
            // Nothing is ever sent. This returns when the partitions' jobs have ended and dropped `hold`.
            let _ = released.recv();
            self.has_revoked.store(true, Ordering::Relaxed);
            consumer.incremental_unassign(list)
        };
        *self.inspect_at.lock() = Instant::now() + INSPECT_AGAIN;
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
    pub(super) fn join(settings: &Settings, identity: Identity) -> Result<Self, Cause> {
        let discovery_ms = settings.discovery.as_millis().to_string();
        let brokers =
            settings.brokers.with_defaults(&[("session.timeout.ms", "20000"), ("heartbeat.interval.ms", "1000")]);
        let mut config = consumer_config(&brokers, &settings.group);
        let client_id = identity.client_id(config.get("client.id").unwrap_or_default());
        config
            .set("client.id", client_id)
            .set("group.protocol", "classic")
            .set("partition.assignment.strategy", "cooperative-sticky")
            .set("topic.metadata.refresh.interval.ms", discovery_ms)
            .set("metadata.max.age.ms", "86400000")
            .set("auto.offset.reset", "latest")
            .set("enable.partition.eof", "false");
        let (sender, events) = unbounded_channel();
        let (has_left, left) = oneshot::channel();
        let topics: Vec<_> = settings.topics.iter().map(AsRef::as_ref).collect();
        let context = Context {
            events: sender,
            offsets: settings.group_offsets.clone().unwrap_or_default(),
            has_revoked: AtomicBool::new(false),
            group: settings.group.clone(),
            identity,
            foreign: foreign_gauge(settings.group.to_string()),
            foreign_warning: LogLimiter::default(),
            inspect_at: Mutex::new(Instant::now() + INSPECT_INTERVAL),
        };
        let consumer = brokers
            .connect(&config, context, BaseConsumer::client)
            .and_then(|consumer| consumer.subscribe(&topics).map(|()| consumer))
            .map_err(|error| join_error(settings, &error))?;
        let settings = settings.clone();
        let run = traced_blocking(move || {
            poll(&consumer, &settings);
            drop(consumer);
            drop(has_left);
        });
        thread::Builder::new().name("ratified-kafka-group".to_owned()).spawn(run).map_err(Cause::new)?;
        Ok(Self { events, left })
    }

    pub(super) async fn next(&mut self) -> Event {
        let event = self.events.recv().await;
        event.unwrap_or_else(|| Event::Failed(Cause::new("the consumer group's thread has panicked")))
    }

    /// Notifies the group, so that the other workers need not wait for the session timeout.
    pub(super) async fn leave(self) {
        drop(self.events);
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, self.left).await;
    }
}

fn poll(consumer: &BaseConsumer<Context>, settings: &Settings) {
    let context = consumer.context();
    let warnings = LogLimiter::default();
    let topics = settings.topics.join(",");
    let commit = || {
        if let Err(error) = context.commit_offsets(consumer) {
            warnings.warn(&topics, COMMIT_FAILED, &error_text(&error));
        }
    };
    let mut committed_at = Instant::now();
    let mut missing_since = None;
    while !context.events.is_closed() {
        match consumer.poll(Duration::ZERO) {
            Some(Err(error)) if code_of(&error) == Some(Code::UnknownTopicOrPartition) => {
                missing_since.get_or_insert_with(Instant::now);
            }
            Some(Err(error)) => match join_error(settings, &error) {
                cause if cause.is_temporary() => {
                    warnings.warn(&topics, "consumer group error; retrying", &error_text(&error))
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
        let is_due = Instant::now() >= *context.inspect_at.lock();
        if is_due && let Err(conflict) = context.inspect(consumer) {
            context.send(Event::Failed(conflict));
        }
    }
    context.foreign.set(0);
    commit();
}

fn foreign_gauge(group: String) -> metrics::Gauge {
    let name = "ratified_kafka_foreign_consumers";
    metrics::describe_gauge!(name, "Consumers of other programs that hold partitions in the job's group.");
    metrics::gauge!(name, "group" => group)
}

fn join_error(settings: &Settings, error: &DriverError) -> Cause {
    let doing = format!("join the consumer group {}", settings.group);
    let remedy = match code_of(error) {
        Some(Code::InconsistentGroupProtocol) => "stop the group's other consumers, or rename the job",
        Some(Code::InvalidSessionTimeout) => "set session.timeout.ms within the brokers' limits",
        Some(Code::GroupMaxSizeReached) => "run fewer copies, or raise the brokers' group.max.size",
        _ => return cannot(&doing, error),
    };
    Cause::new(format!("cannot {doing}: {}; {remedy}", error_text(error)))
}

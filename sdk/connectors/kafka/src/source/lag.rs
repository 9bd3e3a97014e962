//! Measures the lag from a committed position, on a consumer that does not depend on the readers.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant, UNIX_EPOCH},
};

use async_trait::async_trait;
use ratified_runtime::{Cause, job::SourceProgress, spi::LagProbe};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    error::KafkaResult,
};

use super::{
    KafkaPosition, Settings,
    consumer::{cannot, consumer_config, off_thread},
};
use crate::{
    ends::{list_offsets, offsets_of, partitions_of},
    events::{AutoClose, Events},
    mutex::Mutex,
};

/// All partitions of a job share a response for this long.
const MAX_AGE: Duration = Duration::from_secs(2);
/// Short, because a job that ends waits for a request.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The timestamp of the last record that a source has read, in milliseconds; negative before the first.
pub(super) type LastTimestamp = Arc<AtomicI64>;

pub(super) fn progress(lag: u64, last_timestamp: &AtomicI64) -> SourceProgress {
    let read_at = u64::try_from(last_timestamp.load(Ordering::Relaxed)).ok().map(Duration::from_millis);
    let age = read_at.and_then(|at| Some(UNIX_EPOCH.elapsed().ok()?.saturating_sub(at)));
    SourceProgress::default().lag_records(lag).lag_time(if lag == 0 { Some(Duration::ZERO) } else { age })
}

/// The offsets of a job's topics, shared by the probes of its partitions.
#[derive(Clone, Default)]
pub(crate) struct SharedOffsets(Arc<Mutex<Cache>>);

impl fmt::Debug for SharedOffsets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedOffsets")
    }
}

type Consumer = BaseConsumer<Events>;

#[derive(Default)]
struct Cache {
    consumer: Option<AutoClose<Consumer>>,
    topics: BTreeMap<Arc<str>, (Instant, KafkaResult<Offsets>)>,
}

struct Offsets {
    ends: BTreeMap<i32, i64>,
    /// Stands in for a position that is not known: the group's offset, or else the first one. Fetched on demand.
    assumed: Option<BTreeMap<i32, i64>>,
}

/// All calls block.
impl Cache {
    fn lag(&mut self, settings: &Settings, topic: &Arc<str>, committed: Option<&KafkaPosition>) -> KafkaResult<u64> {
        let consumer = match &mut self.consumer {
            Some(consumer) => consumer,
            none => {
                let config = consumer_config(&settings.brokers, &settings.group);
                none.insert(AutoClose::new(settings.brokers.connect(&config, Events, BaseConsumer::client)?))
            }
        };
        self.topics.retain(|_, (fetched_at, _)| fetched_at.elapsed() < MAX_AGE);
        let (_, offsets) = self.topics.entry(topic.clone()).or_insert_with(|| {
            let offsets = fetch_ends(consumer, topic).map(|ends| Offsets { ends, assumed: None });
            (Instant::now(), offsets)
        });
        let Offsets { ends, assumed } = offsets.as_mut().map_err(|error| error.clone())?;
        let from = match (committed, assumed) {
            (Some(position), _) => &position.partitions,
            (None, Some(assumed)) => &*assumed,
            (None, none) => &*none.insert(fetch_assumed(consumer, topic, ends)?),
        };
        let lag = |(partition, end): (&i32, &i64)| u64::try_from(end - from.get(partition).unwrap_or(&0)).ok();
        Ok(ends.iter().filter(|(partition, _)| settings.reads(topic, **partition)).filter_map(lag).sum())
    }
}

fn fetch_ends(consumer: &Consumer, topic: &str) -> KafkaResult<BTreeMap<i32, i64>> {
    // Nothing is assigned, so this only discards connection errors.
    while consumer.poll(Duration::ZERO).is_some() {}
    let count = partitions_of(consumer.client(), topic, TIMEOUT)?.unwrap_or(0);
    list_offsets(consumer, topic, 0..count, Offset::End, TIMEOUT)
}

fn fetch_assumed(consumer: &Consumer, topic: &str, ends: &BTreeMap<i32, i64>) -> KafkaResult<BTreeMap<i32, i64>> {
    let mut offsets = list_offsets(consumer, topic, ends.keys().copied(), Offset::Beginning, TIMEOUT)?;
    let mut list = TopicPartitionList::new();
    for partition in ends.keys() {
        list.add_partition(topic, *partition);
    }
    // The job may have no permission on its group.
    offsets.extend(consumer.committed_offsets(list, TIMEOUT / 2).iter().flat_map(offsets_of));
    Ok(offsets)
}

pub(super) struct Probe {
    pub(super) settings: Arc<Settings>,
    pub(super) last_timestamp: LastTimestamp,
}

#[async_trait]
impl LagProbe<KafkaPosition> for Probe {
    async fn lag(&self, committed: Option<&KafkaPosition>) -> Result<SourceProgress, Cause> {
        let settings = self.settings.clone();
        let committed = committed.cloned();
        let lag = off_thread(move || {
            let mut cache = settings.shared_offsets.0.lock();
            let mut total = 0;
            for topic in &settings.topics {
                let position = committed.as_ref().and_then(|position| position.topic(topic));
                total += cache.lag(&settings, topic, position).map_err(|error| {
                    cannot(&format!("list the offsets of {topic} at {}", settings.brokers.sorted_servers()), &error)
                })?;
            }
            Ok(total)
        });
        Ok(progress(lag.await?, &self.last_timestamp))
    }
}

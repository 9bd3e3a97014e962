//! Measures pauses: the times between two committed rows of a key. The brokers' append timestamps make them independent
//! of this reader's own delays, and of the neighbour's open transactions.

use std::{collections::BTreeMap, mem, path::Path, time::Duration};

use ratified_crash::job::Row;
use rdkafka::{
    Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
};

use super::{
    BASELINE, KEYS, PARTITIONS,
    cluster::quick_client,
    log::{Log, now_ms},
    producers::VALID,
};

/// A topic's longest pause.
#[derive(Clone, Copy, Default)]
pub(super) struct Longest {
    pub(super) seconds: f64,
    pub(super) event: usize,
}

/// The newest row of a key.
#[derive(Clone, Copy, Default)]
struct Newest {
    n: u64,
    appended_ms: i64,
}

#[derive(Default)]
struct Topic {
    keys: [Newest; KEYS as usize],
    /// The time for which the harness has stopped a job is no pause.
    started_ms: i64,
    /// The longest pause of the current event.
    pause_ms: i64,
    longest: Longest,
}

pub(super) struct Pauses {
    consumer: BaseConsumer,
    topics: BTreeMap<String, Topic>,
    rows: Log,
}

impl Pauses {
    pub(super) fn watch(brokers: &str, topics: Vec<String>, rows_file: &Path) -> Self {
        let mut config = quick_client(brokers);
        config.set("group.id", "pauses").set("enable.auto.commit", "false").set("isolation.level", "read_committed");
        // A few fetches a second cost less than one for each commit.
        config.set("fetch.min.bytes", "100000").set("fetch.wait.max.ms", "300");
        let consumer: BaseConsumer = config.create().unwrap();
        let mut partitions = TopicPartitionList::new();
        topics.iter().for_each(|topic| partitions.add_partition_range(topic, 0, PARTITIONS - 1));
        partitions.set_all_offsets(Offset::Beginning).unwrap();
        consumer.assign(&partitions).unwrap();
        let topics = topics.into_iter().map(|name| (name, Topic::default())).collect();
        Self { consumer, topics, rows: Log::create(rows_file) }
    }

    /// Waits briefly for one row. The consumer recovers from errors by itself.
    pub(super) fn poll(&mut self) {
        let Some(Ok(message)) = self.consumer.poll(Duration::from_millis(200)) else { return };
        let Row { n, value } = serde_json::from_slice(message.payload().unwrap()).unwrap();
        let appended_ms = message.timestamp().to_millis().unwrap();
        let place = format!("{}:{} offset={}", message.topic(), message.partition(), message.offset());
        self.rows.write_at(appended_ms, &format!("{place} n={n} value={value}"));
        if value == VALID {
            let topic = self.topics.get_mut(message.topic()).unwrap();
            let previous = mem::replace(&mut topic.keys[(n % KEYS) as usize], Newest { n, appended_ms });
            topic.pause_ms = topic.pause_ms.max(appended_ms - previous.appended_ms.max(topic.started_ms));
        }
    }

    /// Discards the pauses before the first event.
    pub(super) fn reset(&mut self) {
        self.topics.values_mut().for_each(|topic| topic.pause_ms = 0);
    }

    /// Counts the topic's current pause from now.
    pub(super) fn restart(&mut self, topic: &str) {
        self.topics.get_mut(topic).unwrap().started_ms = now_ms();
    }

    /// The topics in which a key has had no row since this time.
    pub(super) fn without_rows_since(&self, ms: i64) -> Vec<&str> {
        self.with_key(|newest| newest.appended_ms < ms).collect()
    }

    /// The topics in which a key has not reached this input.
    pub(super) fn without_rows_from(&self, n: u64) -> Vec<&str> {
        self.with_key(|newest| newest.n < n).filter(|name| *name != BASELINE).collect()
    }

    fn with_key(&self, matches: impl Fn(&Newest) -> bool) -> impl Iterator<Item = &str> {
        self.topics.iter().filter(move |(_, topic)| topic.keys.iter().any(&matches)).map(|(name, _)| name.as_str())
    }

    /// Returns each topic's pause in the event, for the progress line.
    pub(super) fn end_event(&mut self, event: usize) -> String {
        let mut pauses = Vec::new();
        for (name, topic) in &mut self.topics {
            let seconds = mem::take(&mut topic.pause_ms) as f64 / 1000.0;
            if seconds > topic.longest.seconds {
                topic.longest = Longest { seconds, event };
            }
            pauses.push(format!("{} {seconds:.1}", name.trim_end_matches("-out")));
        }
        pauses.join(", ")
    }

    pub(super) fn longest(&self, topic: &str) -> Longest {
        self.topics[topic].longest
    }
}

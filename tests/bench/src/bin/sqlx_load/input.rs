//! The input of the hand-written loops: a JSON Lines file, or a Kafka topic.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufRead as _, BufReader},
    mem,
    time::Duration,
};

use ratified::BoxError;
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
};

use crate::work;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_READY_LINES: usize = 5000;
const TIMEOUT: Duration = Duration::from_secs(30);

/// The next offset of each partition that has moved. A file is partition 0.
pub(crate) type Offsets = BTreeMap<i32, i64>;

pub(crate) struct Line {
    pub(crate) text: String,
    pub(crate) partition: i32,
    pub(crate) next_offset: i64,
}

/// As an iterator, it ends at the end that the input had when it was opened.
pub(crate) enum Input {
    File { reader: BufReader<File>, partial: String, offset: i64 },
    Topic { consumer: BaseConsumer, unread: i64 },
}

/// The brokers and the topic of `kafka://BROKERS/TOPIC`.
pub(crate) fn topic_of(input: &str) -> Option<(&str, &str)> {
    input.strip_prefix("kafka://")?.split_once('/')
}

impl Input {
    pub(crate) fn open(input: &str) -> Result<Self, BoxError> {
        let Some((brokers, topic)) = topic_of(input) else {
            return Ok(Self::File { reader: BufReader::new(File::open(input)?), partial: String::new(), offset: 0 });
        };
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", brokers)
            .set("group.id", topic)
            .set("enable.auto.commit", "false")
            // By default, librdkafka pauses for a second once its queue is full.
            .set("fetch.queue.backoff.ms", "3")
            .create()?;
        let mut assigned = TopicPartitionList::new();
        let mut unread = 0;
        let metadata = consumer.fetch_metadata(Some(topic), TIMEOUT)?;
        for partition in metadata.topics().iter().flat_map(|topic| topic.partitions()) {
            assigned.add_partition_offset(topic, partition.id(), Offset::Offset(0))?;
            unread += consumer.fetch_watermarks(topic, partition.id(), TIMEOUT)?.1;
        }
        consumer.assign(&assigned)?;
        Ok(Self::Topic { consumer, unread })
    }

    /// Returns the lines that are ready, and polls until there is one.
    pub(crate) async fn wait_for_lines(&mut self) -> Result<Vec<Line>, BoxError> {
        let mut lines = Vec::new();
        while lines.len() < MAX_READY_LINES {
            match self.poll(Duration::ZERO)? {
                Some(line) => lines.push(line),
                None if lines.is_empty() => tokio::time::sleep(POLL_INTERVAL).await,
                None => break,
            }
        }
        Ok(lines)
    }

    fn poll(&mut self, timeout: Duration) -> Result<Option<Line>, BoxError> {
        let line = match self {
            Self::File { reader, partial, offset } => {
                *offset += i64::try_from(reader.read_line(partial)?)?;
                if !partial.ends_with('\n') {
                    return Ok(None);
                }
                Line { text: mem::take(partial), partition: 0, next_offset: *offset }
            }
            Self::Topic { consumer, unread } => {
                let Some(message) = consumer.poll(timeout).transpose()? else { return Ok(None) };
                *unread -= 1;
                let text = String::from_utf8(message.payload().unwrap_or_default().to_vec())?;
                Line { text, partition: message.partition(), next_offset: message.offset() + 1 }
            }
        };
        work::begin();
        Ok(Some(line))
    }
}

impl Iterator for Input {
    type Item = Result<Line, BoxError>;

    fn next(&mut self) -> Option<Self::Item> {
        if matches!(self, Self::Topic { unread: 0, .. }) { None } else { self.poll(TIMEOUT).transpose() }
    }
}

//! Reads a topic's committed records with Kafka's own console consumer, as a check that is independent of the SDK.
//!
//! The consumer never exits by itself. Its debug log of fetches shows when it has reached the end of every partition,
//! so no idle timeout has to guess that.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use crate::process::terminate;

/// How long the consumer may make no progress. It is longer than the timeout of an abandoned transaction.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);
// The consumer's output uses control characters that no test writes.
const FIELD_SEPARATOR: char = '\u{1f}';
const RECORD_SEPARATOR: char = '\u{1e}';
const NULL_LITERAL: &str = "\u{1d}";
const LOG_OPTIONS: [&str; 3] = [
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    "-Dorg.slf4j.simpleLogger.log.org.apache.kafka.clients.consumer.internals.AbstractFetch=debug",
    "-Dorg.slf4j.simpleLogger.log.org.apache.kafka.clients.consumer.internals.ConsumerRebalanceListenerInvoker=info",
];

/// A record as the consumer read it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// The number of its partition.
    pub partition: u32,
    /// Its offset in that partition.
    pub offset: u64,
    /// Milliseconds since 1970.
    pub timestamp_ms: i64,
    /// Comma-separated `name:value` pairs. Empty if it has no headers.
    pub headers: String,
    /// Its key, if it has one.
    pub key: Option<String>,
    /// Its value. `None` is a tombstone.
    pub value: Option<String>,
}

/// Runs the consumer until it has read the whole topic.
pub(super) fn consume(mut java: Command, brokers: &str, topic: &str) -> Vec<Record> {
    java.args(LOG_OPTIONS).arg("org.apache.kafka.tools.consumer.ConsoleConsumer");
    java.args(["--bootstrap-server", brokers, "--topic", topic, "--from-beginning"]);
    java.args(["--isolation-level", "read_committed"]);
    for field in ["timestamp", "partition", "offset", "headers", "key"] {
        java.args(["--formatter-property", &format!("print.{field}=true")]);
    }
    java.args(["--formatter-property", &format!("key.separator={FIELD_SEPARATOR}")]);
    java.args(["--formatter-property", &format!("line.separator={RECORD_SEPARATOR}")]);
    java.args(["--formatter-property", &format!("null.literal={NULL_LITERAL}")]);
    let mut child = java.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdout = child.stdout.take().unwrap();
    let printed = thread::spawn(move || {
        let mut printed = Vec::new();
        stdout.read_to_end(&mut printed).unwrap();
        printed
    });
    let mut progress = Progress::default();
    let mut last_progress = Instant::now();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    while !progress.is_complete() {
        let Some(Ok(line)) = lines.next() else {
            panic!("the consumer of {topic} exited early: {:?}", progress.last_line)
        };
        if progress.update(&line) {
            last_progress = Instant::now();
        }
        if last_progress.elapsed() > STALL_TIMEOUT {
            child.kill().unwrap();
            panic!("the consumer of {topic} stalled before the end: {progress:?}");
        }
    }
    // On SIGTERM the consumer prints the records that it has read. Draining its log keeps it from blocking.
    terminate(child.id());
    lines.for_each(drop);
    child.wait().unwrap();
    let printed = String::from_utf8_lossy(&printed.join().unwrap()).into_owned();
    let mut records: Vec<_> = printed.split_terminator(RECORD_SEPARATOR).map(parse).collect();
    records.sort_by_key(|record| (record.partition, record.offset));
    records
}

/// The consumer's progress, parsed from its log.
#[derive(Debug, Default)]
struct Progress {
    /// The number of assigned partitions. `None` before the assignment.
    partitions: Option<usize>,
    /// The next offset to fetch from each partition.
    positions: BTreeMap<String, u64>,
    /// The end of each partition, including open transactions.
    high_watermarks: BTreeMap<String, u64>,
    last_line: String,
}

impl Progress {
    /// Parses a log line, and returns whether it shows progress.
    fn update(&mut self, line: &str) -> bool {
        line.clone_into(&mut self.last_line);
        if let Some(assigned) = after(line, "Adding newly assigned partitions: [") {
            self.partitions = Some(assigned.split(", ").count());
            return true;
        }
        let Some(partition) = after(line, " for partition ").and_then(|rest| rest.split(' ').next()) else {
            return false;
        };
        let number = |name| after(line, name)?.split([',', '}']).next()?.parse().ok();
        let (offsets, offset) = if let Some(position) = number("at position FetchPosition{offset=") {
            (&mut self.positions, position)
        } else if let Some(high_watermark) = number("highWatermark=") {
            (&mut self.high_watermarks, high_watermark)
        } else {
            return false;
        };
        let previous = offsets.insert(partition.to_owned(), offset);
        previous != Some(offset)
    }

    fn is_complete(&self) -> bool {
        self.partitions == Some(self.high_watermarks.len()) && self.high_watermarks == self.positions
    }
}

fn after<'a>(line: &'a str, marker: &str) -> Option<&'a str> {
    line.split_once(marker).map(|(_, rest)| rest)
}

/// Parses `CreateTime:17|Partition:0|Offset:3|NO_HEADERS|key|value`, where `|` stands for the field separator.
fn parse(printed: &str) -> Record {
    let fields: Vec<_> = printed.splitn(6, FIELD_SEPARATOR).collect();
    let [timestamp, partition, offset, headers, key, value] = fields[..] else { panic!("not a record: {printed:?}") };
    let number = |field: &str| field.rsplit_once(':').unwrap().1.to_owned();
    let text = |field: &str| (field != NULL_LITERAL).then(|| field.to_owned());
    Record {
        partition: number(partition).parse().unwrap(),
        offset: number(offset).parse().unwrap(),
        timestamp_ms: number(timestamp).parse().unwrap(),
        headers: if headers == "NO_HEADERS" { String::new() } else { headers.to_owned() },
        key: text(key),
        value: text(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_is_done_when_it_fetches_at_every_high_watermark() {
        let mut progress = Progress::default();
        assert!(!progress.is_complete());
        let mut update = |line: &str| {
            progress.update(line);
            progress.is_complete()
        };
        assert!(!update("[main] INFO C - [Consumer groupId=g] Adding newly assigned partitions: [t-0, t-1]"));
        let fetch_request = |partition, offset| {
            format!(
                "Added read_committed fetch request for partition t-{partition} at position \
                 FetchPosition{{offset={offset}, offsetEpoch=Optional[0]"
            )
        };
        let fetch_response = |partition, end| {
            format!(
                "Fetch read_committed at offset 0 for partition t-{partition} returned fetch data \
                 PartitionData(partitionIndex=0, errorCode=0, highWatermark={end}, lastStableOffset=0"
            )
        };
        assert!(!update(&fetch_request(0, 0)));
        assert!(!update(&fetch_request(1, 0)));
        assert!(!update(&fetch_response(0, 10)));
        assert!(!update(&fetch_response(1, 0)));
        assert!(!update(&fetch_request(0, 9)));
        assert!(update(&fetch_request(0, 10)));
        assert!(!update(&fetch_response(1, 2)));
    }

    #[test]
    fn printed_record_parses_without_headers_or_key() {
        let record = parse("CreateTime:17\u{1f}Partition:1\u{1f}Offset:3\u{1f}NO_HEADERS\u{1f}\u{1d}\u{1f}a\u{1f}b");
        let expected = Record {
            partition: 1,
            offset: 3,
            timestamp_ms: 17,
            headers: String::new(),
            key: None,
            value: Some("a\u{1f}b".to_owned()),
        };
        assert_eq!(record, expected);
    }
}

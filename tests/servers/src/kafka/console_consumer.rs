//! Kafka's own console consumer as the judge of what is visible.
//!
//! It reads for ever. What it logs of its fetches tells when it has read everything, so nothing is guessed from silence.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use crate::process::terminate;

/// How long it may read without getting any further: longer than a transaction stays open that nobody ends.
const PATIENCE: Duration = Duration::from_secs(180);
/// Separators that no test writes: of what is told of a record, of records, and in the place of nothing.
const FIELD: char = '\u{1f}';
const RECORD: char = '\u{1e}';
const NONE: &str = "\u{1d}";
const LOGGED: [&str; 3] = [
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    "-Dorg.slf4j.simpleLogger.log.org.apache.kafka.clients.consumer.internals.AbstractFetch=debug",
    "-Dorg.slf4j.simpleLogger.log.org.apache.kafka.clients.consumer.internals.ConsumerRebalanceListenerInvoker=info",
];

/// What a consumer sees of a record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// The number of its partition.
    pub partition: u32,
    /// Its place there.
    pub offset: u64,
    /// Milliseconds since 1970.
    pub timestamp_ms: i64,
    /// `name:value`, with commas between them; empty without any.
    pub headers: String,
    /// Its key, if it has one.
    pub key: Option<String>,
    /// Its value; none is a tombstone.
    pub value: Option<String>,
}

/// Runs it to the end of a topic.
pub(super) fn consume(mut java: Command, brokers: &str, topic: &str) -> Vec<Record> {
    java.args(LOGGED).arg("org.apache.kafka.tools.consumer.ConsoleConsumer");
    java.args(["--bootstrap-server", brokers, "--topic", topic, "--from-beginning"]);
    java.args(["--isolation-level", "read_committed"]);
    for shown in ["timestamp", "partition", "offset", "headers", "key"] {
        java.args(["--formatter-property", &format!("print.{shown}=true")]);
    }
    java.args(["--formatter-property", &format!("key.separator={FIELD}")]);
    java.args(["--formatter-property", &format!("line.separator={RECORD}")]);
    java.args(["--formatter-property", &format!("null.literal={NONE}")]);
    let mut child = java.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdout = child.stdout.take().unwrap();
    let printed = thread::spawn(move || {
        let mut printed = Vec::new();
        stdout.read_to_end(&mut printed).unwrap();
        printed
    });
    let (mut progress, mut since) = (Progress::default(), Instant::now());
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    while !progress.is_complete() {
        let Some(Ok(line)) = lines.next() else {
            panic!("the consumer of {topic} ended by itself: {:?}", progress.last)
        };
        if progress.learn(&line) {
            since = Instant::now();
        }
        if since.elapsed() > PATIENCE {
            child.kill().unwrap();
            panic!("the consumer of {topic} does not get to its end: {progress:?}");
        }
    }
    // Asked to end, it prints what it has read first.
    terminate(child.id());
    lines.for_each(drop);
    child.wait().unwrap();
    let printed = String::from_utf8_lossy(&printed.join().unwrap()).into_owned();
    let mut records: Vec<_> = printed.split_terminator(RECORD).map(parse).collect();
    records.sort_by_key(|record| (record.partition, record.offset));
    records
}

/// How far it is, by what it logs.
#[derive(Debug, Default)]
struct Progress {
    partitions: Option<usize>,
    /// Where it reads on, by partition.
    positions: BTreeMap<String, u64>,
    /// Where the log ends, transactions that are still open included.
    ends: BTreeMap<String, u64>,
    last: String,
}

impl Progress {
    /// Whether a line says something new.
    fn learn(&mut self, line: &str) -> bool {
        line.clone_into(&mut self.last);
        if let Some(assigned) = after(line, "Adding newly assigned partitions: [") {
            self.partitions = Some(assigned.split(", ").count());
            return true;
        }
        let Some(partition) = after(line, " for partition ").and_then(|rest| rest.split(' ').next()) else {
            return false;
        };
        let number = |name| after(line, name)?.split([',', '}']).next()?.parse().ok();
        let of_positions = number("at position FetchPosition{offset=").map(|offset| (&mut self.positions, offset));
        let known = of_positions.or_else(|| number("highWatermark=").map(|end| (&mut self.ends, end)));
        known.is_some_and(|(known, offset)| known.insert(partition.to_owned(), offset) != Some(offset))
    }

    fn is_complete(&self) -> bool {
        self.partitions == Some(self.ends.len()) && self.ends == self.positions
    }
}

fn after<'a>(line: &'a str, words: &str) -> Option<&'a str> {
    line.split_once(words).map(|(_, rest)| rest)
}

/// `CreateTime:17|Partition:0|Offset:3|NO_HEADERS|key|value`
fn parse(printed: &str) -> Record {
    let fields: Vec<_> = printed.splitn(6, FIELD).collect();
    let [timestamp, partition, offset, headers, key, value] = fields[..] else { panic!("not a record: {printed:?}") };
    let number = |field: &str| field.rsplit_once(':').unwrap().1.to_owned();
    let text = |field: &str| (field != NONE).then(|| field.to_owned());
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
    fn a_consumer_is_done_when_it_asks_for_the_end_of_every_partition() {
        let mut progress = Progress::default();
        assert!(!progress.is_complete());
        let mut learn = |line: &str| {
            progress.learn(line);
            progress.is_complete()
        };
        assert!(!learn("[main] INFO C - [Consumer groupId=g] Adding newly assigned partitions: [t-0, t-1]"));
        let asks = |partition, offset| {
            format!(
                "Added read_committed fetch request for partition t-{partition} at position FetchPosition{{offset={offset}, offsetEpoch=Optional[0]"
            )
        };
        let gets = |partition, end| {
            format!(
                "Fetch read_committed at offset 0 for partition t-{partition} returned fetch data PartitionData(partitionIndex=0, errorCode=0, highWatermark={end}, lastStableOffset=0"
            )
        };
        assert!(!learn(&asks(0, 0)));
        assert!(!learn(&asks(1, 0)));
        assert!(!learn(&gets(0, 10)));
        assert!(!learn(&gets(1, 0)));
        assert!(!learn(&asks(0, 9)));
        assert!(learn(&asks(0, 10)));
        assert!(!learn(&gets(1, 2)));
    }

    #[test]
    fn a_printed_record_is_read_with_what_it_lacks() {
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

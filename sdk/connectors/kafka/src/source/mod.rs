//! [`KafkaSource`], which reads Kafka topics as the input of a job, and its options. The job stores the next offsets as
//! a [`KafkaPosition`] in each commit, and the consumer group's offsets only serve lag monitoring.
//!
//! A *split* is the set of partitions that one source reads. An *anchor* identifies a partition's last record read, so
//! that a truncation is noticed. A `KafkaGroup` reads through this source too, with `Settings::group_offsets` set.
//!
//! `reading` implements the source with one `TopicReader` (`topic`) for each topic, whose requests go through
//! `cluster`. `json` and `typed` decode values. `relocate` computes the positions of an operator's commands.

mod anchor;
mod batch;
mod caught_up;
mod cluster;
pub(crate) mod consumer;
mod context;
mod event;
mod joined;
mod json;
mod lag;
mod letters;
mod message;
mod offset_committer;
pub(crate) mod offsets;
pub(crate) mod position;
mod probe;
mod progress;
pub(crate) mod readers;
mod reading;
mod relocate;
mod replay;
mod settings;
pub(crate) mod sharing;
mod start;
mod tombstones;
mod topic;
pub(crate) mod topics;
mod trail;
pub(crate) mod typed;

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64},
    },
    time::Duration,
};

use ratified_runtime::{
    job::{DeadLetter, JobInput, JobSource, Source},
    spi::JobHooks as _,
};
use serde::de::DeserializeOwned;

pub(crate) use self::{
    cluster::{Cluster, Release},
    joined::join,
    message::LACKS_HEADERS,
    offsets::{GroupOffsets, parse_offsets, seek_command, unreleased},
    position::{Partition, TopicInfo},
    relocate::COMMITTED,
    settings::Settings,
    start::Start,
    typed::{Needed, Undecoded},
};
pub use self::{
    event::KafkaEvent,
    json::{JsonMessage, KafkaJson},
    message::KafkaMessage,
    position::{KafkaPosition, MAX_SPLIT_PARTITIONS},
    start::StartAt,
    typed::{KafkaTyped, TypedMessage},
};
use self::{
    lag::{LastTimestamp, SharedOffsets},
    letters::Originals,
    position::Split,
    settings::Retentions,
    sharing::Sharing,
    topic::TopicReader,
};
use crate::{
    connection::{Brokers, KafkaError},
    group::{GroupCheck, Handover},
    sink::is_topic,
};

/// The default interval between checks for new partitions: 30 seconds.
pub const DEFAULT_DISCOVERY: Duration = Duration::from_secs(30);
/// The maximum interval between checks for new partitions: one hour.
pub const MAX_DISCOVERY: Duration = Duration::from_secs(60 * 60);
/// The longest name of a group, in characters.
pub const MAX_GROUP_CHARS: usize = 249;

const MIN_DISCOVERY: Duration = Duration::from_millis(100);
const MAX_SOURCE_TOPICS: usize = 64;
/// Read-ahead for each consumer of a job that has several.
const SMALL_BUFFERS: [(&str, &str); 3] =
    [("queued.min.messages", "5000"), ("queued.max.messages.kbytes", "1024"), ("fetch.wait.max.ms", "500")];

/// Reads the committed records of Kafka topics.
///
/// Needs the feature `kafka`.
///
/// The position is stored in the job's commits. Partitions are assigned by number, and group offsets are written only
/// for lag monitoring.
///
/// The source stops with an error if unread records have expired, a partition was truncated (even if it has grown
/// again), or the topic was recreated. The command `accept` continues from these. Brokers before Kafka
/// 2.8 have no topic ids, so there a recreated topic is recognised only by its offsets and records.
///
/// It also stops at a corrupt batch, a missing permission, or a position from another topic, cluster or split.
///
/// Aborted records are skipped, and records after an open transaction wait for it. Order is kept within each partition.
///
/// # Several workers
///
/// For replicas without a coordinator, give the job `state_in_destination()` and `standby(true)`. One replica then
/// reads all partitions, and the others wait.
///
/// To share the work, use a [`KafkaGroup`](crate::KafkaGroup). To assign partitions yourself, divide the topic into a
/// fixed number of [splits](Self::split), and run each as a job with its own client name.
///
/// ```no_run
/// # use ratified_kafka::{Brokers, KafkaError, KafkaSource};
/// # fn main() -> Result<(), KafkaError> {
/// # let worker = 0;
/// # let workers = 2;
/// const SPLITS: u32 = 8;
/// let brokers = Brokers::new("kafka-1:9092,kafka-2:9092")?;
/// for split in (worker..SPLITS).step_by(workers) {
///     let source = KafkaSource::new(brokers.clone(), "orders", "shop")?.split(split, SPLITS)?;
///     let client = format!("orders.{split}");
///     // ... a `Job` of this client, source and a sink
/// #   let _ = (source, client);
/// }
/// # Ok(()) }
/// ```
///
/// # Checks
///
/// The source verifies batch checksums. At startup, it compares each partition's last processed record and leader epoch
/// with the log. Records that expire unread stop the job even in a partition that was empty at the first start.
///
/// A job that resumes a compacted topic after more than `delete.retention.ms` stops at a gap in the old offsets,
/// because a tombstone may have expired there. This check needs `DescribeConfigs` on the topic.
///
/// A job without a position stops if its group has offsets, unless its destination is known to be empty. Any job stops
/// if another consumer has moved the group beyond it. Both errors have the `seek` commands to continue.
///
/// # Dead letters
///
/// A dead letter's position has the form `orders-3@120`, and its content is the record's value. Its reason ends with
/// the record's other parts, which `DeadLetter::metadata` returns. Bytes that are not text start with `base64:`.
///
/// ```text
///  | metadata: {"key":"k7","headers":[["trace","abc"]],"timestamp_ms":1718000000000}
/// ```
///
/// # Commands
///
/// - `seek --to start`, `end` or a time moves every partition. It also replaces a position from another topic, cluster
///   or split.
/// - `seek --to orders:0=120,orders:1=98` sets the next offsets of these partitions, and leaves the others.
/// - `seek --to committed` continues after a [`KafkaGroup`](crate::KafkaGroup) job of the same name.
/// - `accept` continues after expired records, or at the start of a recreated topic. A truncated partition stays at its
///   offset, or moves to its end if that is earlier. Records that were produced after the truncation and lie before
///   that point are not read.
/// - `redrive` restores the key, headers and timestamp from the letter's reason. If the reason lacks them, it reads
///   them from the topic, and reports a record that has expired.
/// - `reset` also deletes the group's offsets. Without that permission, it marks them as obsolete.
///
/// `kafka-consumer-groups.sh --reset-offsets` does not move a job. Later offsets stop it. It overwrites earlier ones,
/// and logs a warning with the `seek` command that applies them.
///
/// # Lag
///
/// `ratified_sdk_source_lag_records` counts the offsets after the last published commit, including transaction markers.
/// It is measured on a separate connection, so it rises while the sink is blocked. While there is lag,
/// `ratified_sdk_source_lag_seconds` is the age of the last record read.
///
/// A running job commits its group offsets at least every five minutes, so they do not expire while a topic is quiet.
///
/// # Reading from followers
///
/// With `client.rack`, the source may read from a follower that lags. `until_end` waits for the leader's end offset,
/// and only the leader proves a truncation.
pub struct KafkaSource {
    pub(crate) settings: Settings,
    readers: Vec<TopicReader>,
    /// The positions of topics that the job no longer reads. They are kept in case a topic is added back.
    removed: Vec<KafkaPosition>,
    /// The index of the reader that was polled last.
    turn: usize,
    /// Whether the last read returned no records.
    was_idle: bool,
    last_timestamp: LastTimestamp,
    /// Set by a job, until the first seek has checked that no `KafkaGroup` of its name has newer output.
    pub(crate) unchecked_job: Option<GroupCheck>,
    pub(crate) handover: Handover, // Carries positions to or from a `KafkaGroup` of the same name in a command.
    originals: Originals,          // Consumers that fetch the original records of dead letters.
    /// The role (see `sharing`) in the position from which a group's source has resumed. Later positions keep it.
    sharing: Option<Arc<Sharing>>,
    /// The reader schemas of a group's partition that has no position yet.
    pub(crate) first_schemas: Option<Arc<readers::ReaderIds>>,
    /// Whether the last read found nothing, and nothing remains.
    pub(crate) is_caught_up: Arc<AtomicBool>,
}

impl fmt::Debug for KafkaSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSource")
            .field("settings", &self.settings)
            .field("position", &self.position())
            .finish_non_exhaustive()
    }
}

impl KafkaSource {
    /// Reads all partitions of a topic, including those added later. `group` receives offsets for lag monitoring; no
    /// other consumer should use it.
    ///
    /// # Errors
    /// [`KafkaError::Topic`], and [`KafkaError::OutOfBounds`] for the group.
    pub fn new(brokers: Brokers, topic: &str, group: &str) -> Result<Self, KafkaError> {
        Self::topics(brokers, [topic], group)
    }

    /// Like [`new`](Self::new), for up to 64 topics. A topic that is added to an existing job starts at
    /// [`start_at`](Self::start_at); one that is removed keeps its position.
    ///
    /// Topics interleave differently in each read, so a wrapping source must forward [`Source::copy_record`].
    ///
    /// # Errors
    /// [`KafkaError::Topic`], and [`KafkaError::OutOfBounds`] for the group or the number of topics.
    pub fn topics(
        brokers: Brokers,
        topics: impl IntoIterator<Item: AsRef<str>>,
        group: &str,
    ) -> Result<Self, KafkaError> {
        let topics: BTreeSet<Arc<str>> = topics.into_iter().map(|topic| topic.as_ref().into()).collect();
        if let Some(topic) = topics.iter().find(|topic| !is_topic(topic)) {
            return Err(KafkaError::Topic(topic.to_string()));
        }
        if !(1..=MAX_SOURCE_TOPICS).contains(&topics.len()) {
            return Err(KafkaError::OutOfBounds { key: "the number of topics", bounds: "1..=64" });
        }
        if !(1..=MAX_GROUP_CHARS).contains(&group.chars().count()) || group.chars().any(char::is_control) {
            return Err(KafkaError::OutOfBounds { key: "the group", bounds: "1..=249 characters" });
        }
        let settings = Settings {
            brokers: if topics.len() > 1 { brokers.with_defaults(&SMALL_BUFFERS) } else { brokers },
            topics: topics.into_iter().collect(),
            group: group.into(),
            split: Split::default(),
            assigned: Arc::default(),
            discovery: DEFAULT_DISCOVERY,
            is_bounded: false,
            adopts_group: false,
            checks_group: true,
            repeats_order: true,
            start: Start::Earliest,
            accepts_loss: false,
            group_offsets: None,
            shared_offsets: SharedOffsets::default(),
            retentions: Retentions::default(),
            wakeup: None,
        };
        Ok(Self::with_settings(settings))
    }

    pub(crate) fn with_settings(settings: Settings) -> Self {
        let readers = settings.topics.iter().map(|topic| TopicReader::new(topic.clone(), settings.clone())).collect();
        Self {
            settings,
            readers,
            removed: Vec::new(),
            turn: 0,
            was_idle: false,
            last_timestamp: Arc::new(AtomicI64::new(-1)),
            unchecked_job: None,
            handover: Handover::default(),
            originals: Originals::default(),
            sharing: None,
            first_schemas: None,
            is_caught_up: Arc::default(),
        }
    }

    /// One partition of a consumer group. Without a stored position, it starts at `pinned` or else its earliest offset.
    pub(crate) fn partition(group: &Settings, topic: Arc<str>, partition: i32, pinned: Option<KafkaPosition>) -> Self {
        let mut source = Self::with_settings(Settings {
            brokers: group.brokers.with_defaults(&SMALL_BUFFERS),
            topics: vec![topic],
            split: Split::only(partition),
            start: Start::Earliest,
            ..group.clone()
        });
        if let Some(reader) = source.readers.first_mut() {
            reader.pinned = pinned;
        }
        source
    }

    /// Deserializes each value from JSON.
    pub fn json<T: DeserializeOwned>(self) -> KafkaJson<T> {
        KafkaJson::new(self)
    }

    /// Sets where a new job starts. The job commits the chosen offsets before it reads, so a restart skips nothing.
    /// Partitions that are added later are read from their beginning. Default: [`StartAt::Earliest`].
    ///
    /// Without a [`Job`](ratified_runtime::job::Job), store the position yourself when the source
    /// [commits its start](ratified_runtime::job::SourceCapabilities::commits_start).
    #[must_use]
    pub fn start_at(mut self, start: StartAt) -> Self {
        self.settings.start = start.into();
        self
    }

    /// Reads only the partitions where `partition % splits == split`. After a change of `splits`, each job stops
    /// and names the `seek` command that continues at the earlier offsets.
    ///
    /// A split has at most 1,000 partitions. Run each split under its own client name.
    ///
    /// # Errors
    /// [`KafkaError::OutOfBounds`] if there is no such split.
    pub fn split(mut self, split: u32, splits: u32) -> Result<Self, KafkaError> {
        let bounds = "less than the number of splits";
        self.settings.split = Split::new(split, splits).ok_or(KafkaError::OutOfBounds { key: "the split", bounds })?;
        Ok(self)
    }

    /// Sets the interval between checks for new partitions, from 100 ms to [`MAX_DISCOVERY`]. Default: 30 seconds.
    ///
    /// A quiet source commits its group's offsets again after ten intervals or five minutes, whichever is shorter, so
    /// that they do not expire.
    ///
    /// # Errors
    /// [`KafkaError::OutOfBounds`].
    pub fn discovery(mut self, interval: Duration) -> Result<Self, KafkaError> {
        if !(MIN_DISCOVERY..=MAX_DISCOVERY).contains(&interval) {
            return Err(KafkaError::OutOfBounds { key: "discovery", bounds: "100 ms..=1 h" });
        }
        self.settings.discovery = interval;
        Ok(self)
    }

    /// Stops at the end offsets found when the source opens. By default, the source waits for more records.
    #[must_use]
    pub fn until_end(mut self) -> Self {
        self.settings.is_bounded = true;
        self
    }

    /// Starts a new job at the group's committed offsets, to replace a consumer that has stopped. Partitions without an
    /// offset are read from the beginning. Later starts use the job's own position.
    #[must_use]
    pub fn continue_group(mut self) -> Self {
        self.settings.start = Start::GroupOffsets;
        self
    }

    /// Like [`continue_group`](Self::continue_group), but a new job stops if the group has no offset for a topic that
    /// has records. That catches a mistyped group.
    #[must_use]
    pub fn adopt_group(mut self) -> Self {
        self.settings.adopts_group = true;
        self.continue_group()
    }
}

impl JobSource for KafkaSource {
    type Source = Self;
    type Value = KafkaMessage;

    fn value(record: KafkaMessage) -> Result<KafkaMessage, DeadLetter> {
        if record.lacks_headers { Err(Self::dead_letter(&record, LACKS_HEADERS.to_owned())) } else { Ok(record) }
    }

    fn value_ref(record: &KafkaMessage) -> Option<&KafkaMessage> {
        (!record.lacks_headers).then_some(record)
    }

    fn dead_letter(record: &KafkaMessage, reason: String) -> DeadLetter {
        letters::letter(record, reason, None)
    }

    fn into_input(self) -> JobInput<Self::Source> {
        self.hooked()
    }
}

/// Gives a partition's source the record type of the job.
pub(crate) type Wrap<S> = Arc<dyn Fn(KafkaSource) -> S + Send + Sync>;

#[cfg(test)]
mod tests {
    use super::*;

    fn source(topic: &str, group: &str) -> Result<KafkaSource, KafkaError> {
        KafkaSource::new(Brokers::new("b:9092").unwrap(), topic, group)
    }

    #[test]
    fn settings_are_accepted_within_their_bounds() {
        assert_eq!(source("a b", "g").unwrap_err(), KafkaError::Topic("a b".to_owned()));
        for (group, is_accepted) in [("", false), ("g\n", false), (&*"g".repeat(249), true), (&*"g".repeat(250), false)]
        {
            assert_eq!(source("t", group).is_ok(), is_accepted, "{group}");
        }
        for (split, splits, is_accepted) in [(0, 1, true), (1, 1, false), (0, 0, false), (6, 7, true), (7, 7, false)] {
            assert_eq!(source("t", "g").unwrap().split(split, splits).is_ok(), is_accepted, "{split} of {splits}");
        }
        let ms = Duration::from_millis;
        for (interval, is_accepted) in
            [(ms(99), false), (ms(100), true), (MAX_DISCOVERY, true), (MAX_DISCOVERY + ms(1), false)]
        {
            assert_eq!(source("t", "g").unwrap().discovery(interval).is_ok(), is_accepted, "{interval:?}");
        }
    }

    #[tokio::test]
    async fn a_read_before_the_first_seek_is_an_error() {
        let error = source("t", "g").unwrap().read(1).await.unwrap_err();
        assert_eq!(error.to_string(), "the source is not open; call seek first");
    }
}

//! The settings of the internal topics, and the validation of records against those of an output topic.

use std::{collections::BTreeMap, fmt, time::Duration};

use rdkafka::ClientConfig;

use super::{
    codec::{Codec, MAX_UNCOMPRESSED_BYTES},
    markers::PARTITIONS,
    partition,
    record::{KafkaRecord, MAX_HEADERS},
};

/// Kafka's default for `max.message.bytes`, assumed if a topic reports none.
const DEFAULT_MAX_MESSAGE_BYTES: usize = 1_048_588;
const CLEANUP: &str = "cleanup.policy";
const DELETE_RETENTION_MS: &str = "delete.retention.ms";
pub(super) const MIN_DELETE_RETENTION_MS: i64 = 3_600_000;
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";
const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
const MIN_IN_SYNC: &str = "min.insync.replicas";

pub(super) type Settings = BTreeMap<String, String>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) partitions: i32,
    pub(super) replicas: i32,
    pub(super) settings: Vec<(&'static str, String)>,
}

impl Plan {
    /// Plans the marker topic. It keeps the newest record of each key forever. Its segments are small, so that
    /// compaction keeps it short: a job reads its whole partition when it starts.
    pub(super) fn markers(brokers: usize) -> Self {
        let configs = [
            (CLEANUP, "compact"),
            ("segment.bytes", "16777216"),
            ("segment.ms", "3600000"),
            ("min.cleanable.dirty.ratio", "0.1"),
            (DELETE_RETENTION_MS, "3600000"),
        ];
        Self::new(brokers, configs.map(|(key, value)| (key, value.to_owned())))
    }

    /// Plans the staging topic. Retention counts from the broker's append time, so the clocks of jobs do not matter.
    pub(super) fn staging(brokers: usize, min_retention: Duration) -> Self {
        let configs = [
            (CLEANUP, "delete".to_owned()),
            (RETENTION_MS, min_retention.as_millis().to_string()),
            (RETENTION_BYTES, "-1".to_owned()),
            ("message.timestamp.type", "LogAppendTime".to_owned()),
            // Small segments, because deleted rows free disk space only a whole segment at a time.
            ("segment.bytes", "134217728".to_owned()),
            (MAX_MESSAGE_BYTES, DEFAULT_MAX_MESSAGE_BYTES.to_string()),
        ];
        Self::new(brokers, configs)
    }

    /// `brokers` is the replication factor to try.
    fn new<const N: usize>(brokers: usize, configs: [(&'static str, String); N]) -> Self {
        let replicas = i32::try_from(brokers.clamp(1, 3)).unwrap_or(1);
        let mut settings = configs.to_vec();
        // With three replicas, writes continue while one is down.
        settings.insert(0, (MIN_IN_SYNC, if replicas > 2 { "2" } else { "1" }.to_owned()));
        Self { partitions: PARTITIONS, replicas, settings }
    }

    /// For clusters that allow only their own replication factor, which -1 selects.
    pub(super) fn with_default_replicas(mut self) -> Self {
        self.settings.retain(|(key, _)| *key != MIN_IN_SYNC);
        Self { replicas: -1, ..self }
    }

    /// Removes the settings whose defaults may do. The topic is checked after it is created.
    pub(super) fn take_tuning(&mut self) -> Vec<(&'static str, String)> {
        self.settings.extract_if(.., |(key, _)| *key != CLEANUP).collect()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} partitions", self.partitions)?;
        self.settings.iter().try_for_each(|(key, value)| write!(f, ", {key}={value}"))
    }
}

const UNLIMITED: i64 = i64::MAX;

/// A numeric setting. Brokers report no limit as a negative number, or as the largest one of some integer type.
fn limit(settings: &Settings, key: &str) -> Option<i64> {
    let value: i128 = settings.get(key)?.trim().parse().ok()?;
    Some(i64::try_from(value).ok().filter(|value| *value >= 0).unwrap_or(UNLIMITED))
}

/// Whether `cleanup.policy` lists this policy. The list may be empty, which Redpanda reports as `none`.
fn has_policy(settings: &Settings, policy: &str) -> bool {
    settings.get(CLEANUP).is_some_and(|policies| policies.to_ascii_lowercase().contains(policy))
}

/// Whether retention may remove records.
fn expires(settings: &Settings) -> bool {
    let is_limited = |key: &str| limit(settings, key) != Some(UNLIMITED);
    has_policy(settings, "delete") && (is_limited(RETENTION_MS) || is_limited(RETENTION_BYTES))
}

/// Fails if an internal topic has too few partitions. Additional ones are never used.
fn check_partitions(partitions: i32) -> Result<(), String> {
    if partitions >= PARTITIONS {
        return Ok(());
    }
    Err(format!("it has {partitions} partitions, not {PARTITIONS}; add partitions"))
}

pub(super) fn check_markers(partitions: i32, settings: &Settings) -> Result<(), String> {
    check_partitions(partitions)?;
    if !has_policy(settings, "compact") || expires(settings) {
        return Err(format!(
            "its {CLEANUP} is {}, not compact; change it, or commit markers will expire",
            settings.get(CLEANUP).map_or("unknown", String::as_str)
        ));
    }
    match limit(settings, DELETE_RETENTION_MS) {
        Some(tombstone_ms) if tombstone_ms < MIN_DELETE_RETENTION_MS => Err(format!(
            "its {DELETE_RETENTION_MS} is {tombstone_ms}; raise it to {MIN_DELETE_RETENTION_MS}, or a starting job may \
             miss that a marker was removed"
        )),
        _ => Ok(()),
    }
}

/// Checks that the staging topic keeps rows for at least `min_retention`, the longest expected outage of a job.
pub(super) fn check_staging(partitions: i32, settings: &Settings, min_retention: Duration) -> Result<(), String> {
    check_partitions(partitions)?;
    if !settings.contains_key(CLEANUP) || has_policy(settings, "compact") {
        return Err(format!("its {CLEANUP} must be delete, or staged rows are lost"));
    }
    let needed = i64::try_from(min_retention.as_millis()).unwrap_or(i64::MAX);
    let kept = limit(settings, RETENTION_MS).unwrap_or_default();
    if expires(settings) && kept < needed {
        return Err(format!(
            "its {RETENTION_MS} is {kept}, less than the {needed} that staged rows may have to wait for a decision: \
             raise it, or lower the sink's min_retention"
        ));
    }
    if expires(settings) && limit(settings, RETENTION_BYTES).is_some_and(|bytes| bytes != UNLIMITED) {
        return Err(format!("its {RETENTION_BYTES} must be -1, or rows are lost when many are staged"));
    }
    if max_message_bytes(settings) < DEFAULT_MAX_MESSAGE_BYTES {
        return Err(format!("its {MAX_MESSAGE_BYTES} must be at least {DEFAULT_MAX_MESSAGE_BYTES}"));
    }
    Ok(())
}

/// The protocol limits a batch to a 32-bit length.
fn max_message_bytes(settings: &Settings) -> usize {
    limit(settings, MAX_MESSAGE_BYTES).map_or(DEFAULT_MAX_MESSAGE_BYTES, |bytes| bytes.min(i32::MAX.into()) as usize)
}

/// Returns whether `min.insync.replicas` is 1, so that losing one broker can lose acknowledged records.
pub(super) fn has_one_required_replica(settings: &Settings) -> bool {
    limit(settings, MIN_IN_SYNC) == Some(1)
}

/// An output topic, with the settings that limit which records it accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) name: String,
    pub(super) partitions: i32,
    pub(super) max_message_bytes: usize,
    /// The topic is compacted.
    pub(super) needs_keys: bool,
    /// How long compaction keeps a tombstone.
    pub(super) tombstone_ms: Option<u64>,
    codec: Option<Codec>,
    /// How far a timestamp may lie before and after the brokers' clock. `UNLIMITED` if they use their append time.
    pub(super) before_ms: i64,
    after_ms: i64,
}

impl Target {
    pub(super) fn new(name: &str, partitions: i32, settings: &Settings, producer: &ClientConfig) -> Self {
        let uses_append_time = settings.get("message.timestamp.type").is_some_and(|kind| kind == "LogAppendTime");
        // Brokers before 3.6 have one limit for both directions.
        let both = limit(settings, "message.timestamp.difference.max.ms").unwrap_or(UNLIMITED);
        let bound = |key| {
            if uses_append_time { UNLIMITED } else { limit(settings, key).filter(|ms| *ms < UNLIMITED).unwrap_or(both) }
        };
        Self {
            name: name.to_owned(),
            partitions,
            max_message_bytes: max_message_bytes(settings),
            needs_keys: has_policy(settings, "compact"),
            tombstone_ms: limit(settings, DELETE_RETENTION_MS).map(i64::unsigned_abs),
            codec: Codec::of(producer, settings.get("compression.type").map(String::as_str)),
            before_ms: bound("message.timestamp.before.max.ms"),
            after_ms: bound("message.timestamp.after.max.ms"),
        }
    }

    /// The size before compression of the largest record that can pass `check`.
    pub(super) fn max_record_bytes(&self) -> usize {
        self.max_message_bytes + self.codec.map_or(0, |_| MAX_UNCOMPRESSED_BYTES)
    }

    /// Checks a record's own content, which the broker would otherwise reject after the decision.
    pub(super) fn check(&self, record: &KafkaRecord, now_ms: i64) -> Result<(), String> {
        let bytes = record.wire_bytes();
        let max = self.max_message_bytes;
        if bytes > max && self.codec.and_then(|codec| record.compressed_bytes(codec)).is_none_or(|bytes| bytes > max) {
            return Err(format!(
                "the record needs up to {bytes} bytes, but {MAX_MESSAGE_BYTES} is {max}; shorten it or raise the limit"
            ));
        }
        if self.needs_keys && record.key.is_none() && !record.is_broadcast {
            let remedy = "give it one, or call all_partitions() if it is a truncation";
            return Err(format!("the record has no key, which a compacted topic requires; {remedy}"));
        }
        if record.headers.len() > MAX_HEADERS {
            return Err(format!("the record has {} headers; the limit is {MAX_HEADERS}", record.headers.len()));
        }
        if let Some(partition @ ..0) = record.partition {
            return Err(format!("the record's partition is {partition}; it must not be negative"));
        }
        let (at, side, limit) = match record.timestamp_ms {
            Some(at @ ..=0) => return Err(format!("the record's timestamp is {at} ms; it must be positive")),
            Some(at) if now_ms - at > self.before_ms => (at, "before", self.before_ms),
            Some(at) if at - now_ms > self.after_ms => (at, "after", self.after_ms),
            _ => return Ok(()),
        };
        Err(format!(
            "the record's timestamp {at} is outside message.timestamp.{side}.max.ms={limit}; correct it or raise the \
             limit"
        ))
    }

    /// The record with a key, if it has passed `check` without one that the topic needs.
    pub(super) fn keyed(&self, record: &KafkaRecord) -> Option<KafkaRecord> {
        (self.needs_keys && record.key.is_none()).then(|| record.clone().key("{}"))
    }

    /// Returns the partition of a record. `round_robin` supplies the next number for a record without a key.
    pub(super) fn place(&self, record: &KafkaRecord, round_robin: impl FnOnce() -> u32) -> Result<i32, String> {
        match (record.partition, &record.key) {
            (Some(partition), _) if partition < self.partitions => Ok(partition),
            (Some(partition), _) => {
                Err(format!("partition {partition} does not exist (the topic has {}); add partitions", self.partitions))
            }
            (None, Some(key)) => Ok(partition::of_key(key, self.partitions)),
            (None, None) => Ok((round_robin() % self.partitions.unsigned_abs().max(1)).cast_signed()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

    fn settings(settings: &[(&str, &str)]) -> Settings {
        settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn the_marker_topic_must_keep_its_tombstones_for_an_hour() {
        let check = |ms| check_markers(PARTITIONS, &settings(&[(CLEANUP, "compact"), (DELETE_RETENTION_MS, ms)]));
        assert!(check("3599999").unwrap_err().contains("delete.retention.ms is 3599999; raise it"));
        assert_eq!(check("3600000"), Ok(()));
    }

    #[test]
    fn each_spelling_of_no_limit_is_accepted() {
        for none in ["-1", "9223372036854775807", "18446744073709551615"] {
            let limits = [DELETE_RETENTION_MS, RETENTION_MS, RETENTION_BYTES, MAX_MESSAGE_BYTES];
            let times = ["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"];
            let with = |policy: &str| {
                let mut all = settings(&[(CLEANUP, policy), ("message.timestamp.difference.max.ms", none)]);
                all.extend(limits.iter().chain(&times).map(|key| ((*key).to_owned(), none.to_owned())));
                all
            };
            for policy in ["compact", "Compact", "compact, delete"] {
                assert_eq!(check_markers(PARTITIONS, &with(policy)), Ok(()), "{policy}, {none}");
            }
            assert_eq!(check_staging(PARTITIONS, &with("Delete"), WEEK), Ok(()), "{none}");
            let target = Target::new("t", 1, &with("Compact"), &ClientConfig::new());
            assert!(target.needs_keys && target.tombstone_ms == Some(UNLIMITED.unsigned_abs()), "{target:?}");
            for at in [1, 2_000_000] {
                let record = KafkaRecord::new("t", vec![0; 2 << 20]).key("k").timestamp_ms(at);
                assert_eq!(target.check(&record, 1_000_000), Ok(()), "{none}");
            }
        }
        for policy in ["none", ""] {
            let uncleaned = settings(&[(CLEANUP, policy), (RETENTION_MS, "1"), (RETENTION_BYTES, "1")]);
            assert_eq!(check_staging(PARTITIONS, &uncleaned, WEEK), Ok(()), "{policy}");
        }
    }

    fn planned(plan: Plan) -> Settings {
        plan.settings.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }

    #[test]
    fn planned_topics_pass_their_own_checks() {
        for brokers in [1, 2, 3, 9] {
            let markers = Plan::markers(brokers);
            let staging = Plan::staging(brokers, WEEK);
            assert_eq!(markers.replicas, i32::try_from(brokers.min(3)).unwrap());
            assert_eq!((markers.partitions, staging.partitions), (16, 16));
            assert_eq!(check_markers(16, &planned(markers.clone())), Ok(()));
            assert_eq!(check_staging(16, &planned(staging), WEEK), Ok(()));
            assert_eq!(has_one_required_replica(&planned(markers)), brokers < 3);
        }
        assert_eq!(planned(Plan::staging(1, WEEK))["retention.ms"], "604800000");
    }

    #[test]
    fn topics_that_could_lose_records_are_rejected() {
        let good = planned(Plan::staging(1, WEEK));
        for (key, value, message) in [
            ("cleanup.policy", "compact", "its cleanup.policy must be delete"),
            ("cleanup.policy", "compact,delete", "its cleanup.policy must be delete"),
            ("retention.ms", "604799999", "its retention.ms is 604799999, less than the 604800000"),
            ("retention.bytes", "1000", "its retention.bytes must be -1"),
            ("max.message.bytes", "1048587", "its max.message.bytes must be at least 1048588"),
        ] {
            let mut invalid = good.clone();
            invalid.insert(key.to_owned(), value.to_owned());
            assert!(check_staging(16, &invalid, WEEK).unwrap_err().starts_with(message), "{key}={value}");
        }
        let mut unlimited = good;
        unlimited.insert("retention.ms".to_owned(), "-1".to_owned());
        assert_eq!(check_staging(16, &unlimited, WEEK), Ok(()));
        assert!(check_staging(15, &unlimited, WEEK).unwrap_err().starts_with("it has 15 partitions, not 16"));
        assert!(check_markers(15, &settings(&[("cleanup.policy", "compact")])).unwrap_err().starts_with("it has 15"));
        for invalid in ["delete", "compact,delete"] {
            let message =
                format!("its cleanup.policy is {invalid}, not compact; change it, or commit markers will expire");
            assert_eq!(check_markers(16, &settings(&[("cleanup.policy", invalid)])), Err(message));
        }
    }

    #[test]
    fn a_record_that_its_topic_would_reject_fails_the_check() {
        let target = |configs: &[(&str, &str)]| Target::new("t", 3, &settings(configs), &ClientConfig::new());
        let record = || KafkaRecord::new("t", vec![0; 100]);
        let check_record = |target: &Target, record: &KafkaRecord| target.check(record, 1_000_000);
        // The overhead adds 128 bytes to the value's 100.
        assert_eq!(check_record(&target(&[("max.message.bytes", "228")]), &record()), Ok(()));
        let message = check_record(&target(&[("max.message.bytes", "227")]), &record()).unwrap_err();
        assert!(message.starts_with("the record needs up to 228 bytes, but max.message.bytes is 227"), "{message}");

        let compacted = target(&[("cleanup.policy", "compact")]);
        assert_eq!(
            check_record(&compacted, &record()).unwrap_err(),
            "the record has no key, which a compacted topic requires; give it one, or call all_partitions() if it is a \
             truncation"
        );
        assert!(check_record(&compacted, &record().key("k")).is_ok());

        let times = [("message.timestamp.before.max.ms", "10"), ("message.timestamp.after.max.ms", "20")];
        for (at, is_accepted) in [(999_989, false), (999_990, true), (1_000_020, true), (1_000_021, false), (0, false)]
        {
            assert_eq!(check_record(&target(&times), &record().timestamp_ms(at)).is_ok(), is_accepted, "{at}");
        }
        assert!(
            check_record(&target(&[("message.timestamp.difference.max.ms", "10")]), &record().timestamp_ms(1)).is_err()
        );
        let append_time = target(&[times[0], times[1], ("message.timestamp.type", "LogAppendTime")]);
        assert!(check_record(&append_time, &record().timestamp_ms(1)).is_ok());
    }

    #[test]
    fn the_partition_is_explicit_or_hashed_from_the_key_or_round_robin() {
        let target = Target::new("t", 3, &Settings::new(), &ClientConfig::new());
        let record = KafkaRecord::new("t", "v");
        assert_eq!([0, 1, 2, 3].map(|round_robin| target.place(&record, || round_robin)), [Ok(0), Ok(1), Ok(2), Ok(0)]);
        assert_eq!(target.place(&record.clone().key("abc"), || 0), Ok(479_470_107 % 3));
        assert_eq!(target.place(&record.clone().key("abc").partition(2), || 0), Ok(2));
        assert!(target.place(&record.partition(3), || 0).unwrap_err().starts_with("partition 3 does not exist"));
    }
}

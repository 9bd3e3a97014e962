//! The consumer group's offsets, which a job writes only for lag monitoring.
//!
//! A job puts a stamp in the metadata of each offset. An offset without one was written by someone else, usually by
//! `kafka-consumer-groups.sh --reset-offsets`.

use std::{collections::BTreeMap, mem, sync::Arc};

use super::{KafkaPosition, Partition, TopicInfo};
use crate::mutex::Mutex;

/// The stamp of a `KafkaSource`. That of a `KafkaGroup` continues with its store and destination.
pub(crate) const STAMP: &str = "ratified";
/// Marks an offset that a command has made obsolete.
pub(crate) const RELEASED: &str = "ratified released";
const STORE: &str = "ratified store ";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupOffset {
    pub(crate) next: i64,
    pub(crate) stamp: String,
}

/// The group's offsets in one topic, by partition.
pub(crate) type Committed = BTreeMap<i32, GroupOffset>;

impl GroupOffset {
    /// Whether a program other than Ratified has written this offset.
    pub(crate) fn is_foreign(&self) -> bool {
        self.stamp.split(' ').next() != Some(STAMP)
    }

    /// Whether a `KafkaSource` has written this offset.
    pub(crate) fn is_of_source(&self) -> bool {
        self.stamp == STAMP
    }

    /// The coordinator store and the destination of the `KafkaGroup` that wrote this offset.
    pub(crate) fn writer(&self) -> Option<(&str, &str)> {
        self.stamp.strip_prefix(STORE)?.split_once(' ')
    }
}

pub(crate) fn group_stamp(store: &str, destination: &str) -> String {
    format!("{STORE}{store} {destination}")
}

pub(crate) fn seek_command<'a>(offsets: impl IntoIterator<Item = (&'a str, i32, i64)>) -> String {
    let offsets = offsets.into_iter().map(|(topic, partition, next)| format!("{topic}:{partition}={next}"));
    format!("`seek --to {}`", offsets.collect::<Vec<_>>().join(","))
}

pub(crate) fn parse_offsets(text: &str) -> Result<BTreeMap<Partition, i64>, String> {
    let parse = |entry: &str| {
        let (topic, rest) = entry.trim().split_once(':')?;
        let (partition, next) = rest.split_once('=')?;
        Some(((topic.into(), partition.parse().ok()?), next.parse().ok()?))
    };
    let invalid = |entry| {
        format!(
            "invalid Kafka position {entry:?}; use start, end, a time, committed, or offsets such as \
             orders:0=120,orders:1=98"
        )
    };
    text.split(',').map(|entry| parse(entry).ok_or_else(|| invalid(entry))).collect()
}

/// The offsets of other consumers that are ahead of the job, unless the operator has overridden them.
pub(super) fn foreign_ahead(offsets: &Committed, position: &KafkaPosition) -> BTreeMap<i32, i64> {
    let is_source = position.origin.split.is_fixed(); // A `KafkaGroup` has no fixed split.
    let mut ahead = BTreeMap::new();
    for (&partition, offset) in offsets {
        // A `KafkaSource` and a `KafkaGroup` have separate positions, so each is another consumer to the other.
        let is_of_other_kind = if is_source { offset.writer().is_some() } else { offset.is_of_source() };
        if (offset.is_foreign() || is_of_other_kind)
            && position.offset(partition).is_some_and(|next| next < offset.next)
            && position.overridden.get(&partition) != Some(&offset.next)
        {
            ahead.insert(partition, offset.next);
        }
    }
    ahead
}

/// The offsets that no command has made obsolete.
pub(crate) fn unreleased(offsets: &Committed) -> BTreeMap<i32, i64> {
    let current = offsets.iter().filter(|(_, offset)| offset.stamp != RELEASED);
    current.map(|(partition, offset)| (*partition, offset.next)).collect()
}

/// The offsets that differ from a new job's start. They include those of an earlier Ratified job.
pub(super) fn other_start(offsets: &Committed, start: &KafkaPosition) -> BTreeMap<i32, i64> {
    let mut offsets = unreleased(offsets);
    offsets.retain(|partition, next| start.offset(*partition) != Some(*next));
    offsets
}

/// Offsets in the group that contradict where a source would start.
#[derive(Debug, Default)]
pub(super) struct Disagreement {
    group: BTreeMap<Partition, i64>,
    own: BTreeMap<Partition, i64>,
}

impl Disagreement {
    pub(super) fn add(&mut self, topic: &Arc<str>, offsets: &BTreeMap<i32, i64>, position: &KafkaPosition) {
        for (partition, next) in offsets {
            self.group.insert((topic.clone(), *partition), *next);
            self.own.insert((topic.clone(), *partition), position.offset(*partition).unwrap_or_default());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.group.is_empty()
    }

    /// The error of a job that has no position. `command` starts it where its program says.
    pub(super) fn at_first_start(&self, group: &str, command: &str) -> String {
        format!(
            "consumer group {group} has offsets, but the job has no position, and its destination may have the output \
             of the records before them. If their consumer was stopped gracefully, continue after it with {}, or call \
             adopt_group(). To ignore them, use `{command}`, or give the source another group",
            command_for(&self.group)
        )
    }

    pub(super) fn with_position(&self, group: &str) -> String {
        format!(
            "another consumer has moved group {group} beyond the job's position. Stop it, and continue after its \
             records with {}. To read those records too, use {}, or give the source another group",
            command_for(&self.group),
            command_for(&self.own)
        )
    }
}

fn command_for(offsets: &BTreeMap<Partition, i64>) -> String {
    seek_command(offsets.iter().map(|((topic, partition), next)| (&**topic, *partition, *next)))
}

/// The error of a job whose number of splits has changed. Its own offsets are exact, and the group has those of the
/// other splits.
pub(super) fn other_split(stored: &KafkaPosition, info: &TopicInfo, group: &Committed) -> String {
    let mut offsets = unreleased(group);
    offsets.extend(stored.offsets());
    let fact = format!(
        "the stored position belongs to {}: restore the setting, or stop all the earlier splits gracefully and",
        stored.origin.split.versus(info.origin.split)
    );
    let command = seek_command(offsets.iter().map(|(partition, next)| (&*info.origin.topic, *partition, *next)));
    if info.ends.keys().all(|partition| offsets.contains_key(partition)) {
        format!("{fact} continue after them with {command}. Each other split names its own command")
    } else {
        format!("{fact} seek to the offsets that their `status` shows")
    }
}

pub(crate) fn report_reset<'a>(group: &str, offsets: impl IntoIterator<Item = (&'a str, i32, i64)>) {
    tracing::warn!(
        "the offsets of consumer group {group} were moved back, or written by an earlier release. The \
         job ignores and overwrites them, and continues from its last commit. To apply them, stop the job and use {}",
        seek_command(offsets)
    );
}

/// The group's offsets, which the member commits for lag monitoring.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupOffsets {
    /// The offsets whose output is visible.
    pub(crate) published: Arc<Mutex<BTreeMap<Partition, i64>>>,
    /// The offsets that someone else had written when this copy started, until they are reported.
    reset: Arc<Mutex<BTreeMap<Partition, i64>>>,
}

impl GroupOffsets {
    pub(crate) fn with_reset(offsets: BTreeMap<Partition, i64>) -> Self {
        Self { published: Arc::default(), reset: Arc::new(Mutex::new(offsets)) }
    }

    pub(crate) fn set(&self, topic: &Arc<str>, partition: i32, next: i64) {
        self.published.lock().insert((topic.clone(), partition), next);
    }

    /// Whether a partition that has just been assigned had another offset than `next` when this copy started.
    pub(crate) fn was_reset(&self, topic: &Arc<str>, partition: i32, next: i64) -> bool {
        let partition = (topic.clone(), partition);
        let is_first = !self.published.lock().contains_key(&partition);
        is_first && self.reset.lock().get(&partition).is_some_and(|found| *found != next)
    }

    /// Reports all partitions together, once.
    pub(crate) fn report_reset(&self, group: &str) {
        let reset = mem::take(&mut *self.reset.lock());
        if !reset.is_empty() {
            report_reset(group, reset.iter().map(|((topic, partition), next)| (&**topic, *partition, *next)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_command_is_read_back() {
        assert_eq!(seek_command([("a.b", 0, 7), ("c", 12, 0)]), "`seek --to a.b:0=7,c:12=0`");
        assert_eq!(parse_offsets("a.b:0=7, c:12=0").unwrap(), [(("a.b".into(), 0), 7), (("c".into(), 12), 0)].into());
        for invalid in ["", "7", "a:0", "a:x=1", "a:0=1,"] {
            assert!(parse_offsets(invalid).unwrap_err().starts_with("invalid Kafka position"), "{invalid}");
        }
    }

    #[test]
    fn stamps_identify_the_writer() {
        let offset = |stamp: &str| GroupOffset { next: 0, stamp: stamp.to_owned() };
        let group = group_stamp("S", "table t");
        assert_eq!(
            ["", "ratifiedx", STAMP, RELEASED, &group].map(|stamp| offset(stamp).is_foreign()),
            [true, true, false, false, false]
        );
        assert_eq!((offset(&group).writer(), offset(RELEASED).writer()), (Some(("S", "table t")), None));
    }
}

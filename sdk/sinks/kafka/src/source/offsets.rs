//! The consumer group's offsets, which a job writes only for lag monitoring.
//!
//! A job puts a stamp in the metadata of each offset. An offset without one was written by someone else, usually by
//! `kafka-consumer-groups.sh --reset-offsets`.

use std::{collections::BTreeMap, sync::Arc};

use super::KafkaPosition;

/// The stamp of a `KafkaSource`. That of a `KafkaGroup` continues with its store and destination.
pub(crate) const STAMP: &str = "ratified";
/// Marks an offset that a command has made obsolete.
pub(crate) const RELEASED: &str = "ratified released";
const STORE: &str = "ratified store ";

/// A topic and a partition number.
pub(crate) type Partition = (Arc<str>, i32);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupOffset {
    pub(crate) next: i64,
    pub(crate) stamp: String,
}

impl GroupOffset {
    pub(crate) fn is_foreign(&self) -> bool {
        self.stamp.split(' ').next() != Some(STAMP)
    }

    /// The coordinator store and the destination of the `KafkaGroup` that wrote this offset.
    pub(crate) fn writer(&self) -> Option<(&str, &str)> {
        self.stamp.strip_prefix(STORE)?.split_once(' ')
    }
}

pub(crate) fn group_stamp(store: &str, destination: &str) -> String {
    format!("{STORE}{store} {destination}")
}

/// The command that moves a job to these offsets.
pub(crate) fn seek_command<'a>(offsets: impl IntoIterator<Item = (&'a str, i32, i64)>) -> String {
    let offsets = offsets.into_iter().map(|(topic, partition, next)| format!("{topic}:{partition}={next}"));
    format!("`seek --to {}`", offsets.collect::<Vec<_>>().join(","))
}

/// Reads the notation of [`seek_command`].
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

/// The checks of [`adopt_group`](super::KafkaSource::adopt_group).
pub(super) fn check_adopted(
    group: &str,
    topic: &str,
    offsets: &BTreeMap<i32, GroupOffset>,
    stored: Option<&KafkaPosition>,
) -> Result<(), String> {
    let Some(stored) = stored else {
        let remedy = "correct its name, or use continue_group to read that topic from its beginning";
        return if offsets.is_empty() {
            Err(format!("consumer group {group} has no offsets for {topic}; {remedy}"))
        } else {
            Ok(())
        };
    };
    let ahead =
        offsets.iter().filter(|(partition, at)| at.is_foreign() && at.next > stored.offset(**partition).unwrap_or(0));
    let ahead = Vec::from_iter(ahead.map(|(partition, at)| (topic, *partition, at.next)));
    if ahead.is_empty() {
        return Ok(());
    }
    Err(format!(
        "another consumer has moved group {group} beyond the job's position. Stop it, and continue after its records with {}. To read \
         them again instead, replace adopt_group with continue_group",
        seek_command(ahead)
    ))
}

pub(crate) fn report_reset<'a>(group: &str, offsets: impl IntoIterator<Item = (&'a str, i32, i64)>) {
    tracing::warn!(
        "the offsets of consumer group {group} were reset, or written by another consumer or an earlier release. The \
         job ignores and overwrites them, and continues from its last commit. To apply them, stop the job and use {}",
        seek_command(offsets)
    );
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

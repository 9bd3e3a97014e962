//! [`KafkaPosition`], the offsets that a job stores with each commit, and its validation against the topic at a start.
//!
//! A *loss* is a position that the topic no longer has: unread records have expired, a partition was truncated, or the
//! topic was recreated. A position from another topic, cluster or split is a configuration error instead.

use std::{collections::BTreeMap, sync::Arc};

use ratified_runtime::spi::VersionUpTo;
use serde::{Deserialize, Serialize};

use super::{anchor::Anchor, caught_up::CaughtUp, readers::ReaderIds, sharing::Sharing};

const MAX_LISTED_LOSSES: usize = 5;
pub(super) const OTHER_INPUT: &str =
    "restore the setting, or read the new input with `seek --to start` or `seek --to end`";

/// The partitions that a source reads: those where `partition % of == number`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Split {
    pub(crate) number: u32,
    pub(crate) of: u32,
}

impl Default for Split {
    fn default() -> Self {
        Self { number: 0, of: 1 }
    }
}

impl Split {
    /// Whether this is the split of a `KafkaSource`.
    pub(crate) fn is_fixed(self) -> bool {
        self != Self::SHARED && !self.is_one_partition()
    }

    /// The partitions that a group has assigned to one copy. `contains` matches none; the source's settings list them.
    pub(crate) const SHARED: Self = Self { number: 0, of: 0 };

    pub(crate) fn new(number: u32, of: u32) -> Option<Self> {
        (number < of).then_some(Self { number, of })
    }

    /// The split of one partition in a consumer group. With this divisor, no other partition ever matches.
    pub(crate) fn only(partition: i32) -> Self {
        Self { number: partition.unsigned_abs(), of: u32::MAX }
    }

    pub(crate) fn partitions(self, count: i32) -> impl Iterator<Item = i32> {
        (0..count).filter(move |partition| self.contains(*partition))
    }

    pub(crate) fn contains(self, partition: i32) -> bool {
        u32::try_from(partition).ok().and_then(|partition| partition.checked_rem(self.of)) == Some(self.number)
    }

    pub(super) fn versus(self, own: Self) -> String {
        format!("split {} of {}, and this is split {} of {}", self.number, self.of, own.number, own.of)
    }

    pub(crate) fn is_one_partition(self) -> bool {
        self.of == u32::MAX
    }
}

/// The topic, cluster and split that a position's offsets refer to. An id is `None` if the brokers do not report it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) topic: String,
    pub(crate) topic_id: Option<String>,
    pub(crate) cluster_id: Option<String>,
    pub(crate) split: Split,
}

/// The next offset of each partition, with the identity of the cluster, the topic and the last record read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaPosition {
    /// 2 for a lead or a follower (see `sharing`). Absent in positions of release 35a2bae. Unknown fields are ignored.
    #[serde(default)]
    pub(super) version: VersionUpTo<2>,
    pub(crate) origin: Origin,
    pub(crate) partitions: BTreeMap<i32, i64>,
    #[serde(default)]
    pub(crate) anchors: BTreeMap<i32, Anchor>,
    /// Offsets of other consumers in the group, after which the operator has chosen not to continue.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) overridden: BTreeMap<i32, i64>,
    #[serde(default, skip_serializing_if = "CaughtUp::is_unknown")]
    pub(super) caught_up: CaughtUp, // When the job last had nothing to read, for the check for expired tombstones.
    /// The positions of several topics. `origin.topic` is then not a valid name, so that older releases reject it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) topics: Vec<Self>,
    /// The consumer group that continues this job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) moved_to: Option<String>,
    /// Set in a consumer group whose partitions have been committed together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sharing: Option<Arc<Sharing>>,
    /// Always written, so that its absence identifies a position of an earlier release.
    #[serde(default = "ReaderIds::unrecorded")]
    pub(crate) schemas: Option<Arc<ReaderIds>>, // The registry's ids of the topic's Avro reader schemas.
}

/// A partition's readable offsets, `low..high`. `high` is the last stable offset, before any open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ends {
    pub(super) low: i64,
    pub(super) high: i64,
}

/// A topic's identity, partitions and offsets, as fetched from the brokers.
#[derive(Debug, Clone)]
pub(crate) struct TopicInfo {
    pub(crate) origin: Origin,
    /// The number of partitions; `None` if the topic does not exist.
    pub(crate) count: Option<i32>,
    /// The offsets of the split's partitions that were requested.
    pub(crate) ends: BTreeMap<i32, Ends>,
    /// The offsets at which a new job starts. A partition without an entry starts at its oldest record.
    pub(crate) first: BTreeMap<i32, i64>,
}

impl TopicInfo {
    pub(crate) fn start(&self) -> KafkaPosition {
        KafkaPosition { partitions: self.first.clone(), ..self.empty_position() }
    }

    pub(crate) fn empty_position(&self) -> KafkaPosition {
        KafkaPosition { origin: self.origin.clone(), ..KafkaPosition::default() }
    }

    pub(super) fn end_offsets(&self) -> impl Iterator<Item = (i32, i64)> {
        self.ends.iter().map(|(partition, ends)| (*partition, ends.high))
    }

    /// Starts the remaining partitions at their present first offset.
    pub(crate) fn pin_all(&mut self) {
        for (partition, ends) in &self.ends {
            self.first.entry(*partition).or_insert(ends.low);
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Resolved {
    pub(super) position: KafkaPosition,
    pub(super) losses: Vec<String>,
}

impl KafkaPosition {
    /// The offset of the next record of a partition; `None` if it is not read, or not known yet. With several topics,
    /// select one with [`topic`](Self::topic) first.
    pub fn offset(&self, partition: i32) -> Option<i64> {
        self.partitions.get(&partition).copied()
    }

    pub(crate) fn is_before(&self, partition: i32, offset: i64) -> bool {
        self.offset(partition).is_none_or(|next| next < offset)
    }

    /// Moves each partition forward to `distance` offsets before `target`.
    pub(super) fn approach(&mut self, target: &Self, distance: usize) {
        self.anchors.clear();
        for topic in &mut self.topics {
            topic.approach(target, distance);
        }
        let Some(target) = target.topic(&self.origin.topic) else { return };
        for (partition, next) in &mut self.partitions {
            *next = target.offset(*partition).unwrap_or(0).saturating_sub_unsigned(distance as u64).max(*next);
        }
    }

    /// The next offsets by partition, in ascending order.
    pub fn offsets(&self) -> impl Iterator<Item = (i32, i64)> {
        self.partitions.iter().map(|(partition, next)| (*partition, *next))
    }

    /// Resolves a stored position against the topic. A partition keeps its stored offset if the log still has it.
    /// Otherwise it restarts at its oldest record, and the loss is listed. A configuration error fails the call.
    pub(super) fn begin(stored: Option<&Self>, info: &TopicInfo) -> Result<Resolved, String> {
        let mut position = info.empty_position();
        let mut losses = Vec::new();
        let Some(stored) = stored else {
            for (partition, ends) in &info.ends {
                let first = info.first.get(partition).copied().unwrap_or(ends.low);
                position.begin_partition(*partition, Some(first), *ends, &mut losses);
            }
            return position.checked(losses);
        };
        stored.origin.check_same_input(&info.origin)?;
        let topic = &info.origin.topic;
        let is_recreated = is_another(stored.origin.topic_id.as_ref(), info.origin.topic_id.as_ref());
        if is_recreated || stored.partitions.keys().any(|partition| !info.ends.contains_key(partition)) {
            losses.push(format!("the topic {topic} was recreated after the position was stored"));
            position.partitions = info.ends.iter().map(|(partition, ends)| (*partition, ends.low)).collect();
            return position.checked(losses);
        }
        position.anchors.clone_from(&stored.anchors);
        position.overridden.clone_from(&stored.overridden);
        position.caught_up = stored.caught_up;
        for (partition, ends) in &info.ends {
            position.begin_partition(*partition, stored.offset(*partition), *ends, &mut losses);
        }
        position.checked(losses)
    }

    /// Returns this position, extended by the partitions that were added to the topic.
    pub(super) fn grown(&self, info: &TopicInfo) -> Result<Resolved, String> {
        let mut position = self.clone();
        let mut losses = Vec::new();
        for (partition, ends) in &info.ends {
            if !self.partitions.contains_key(partition) {
                position.begin_partition(*partition, None, *ends, &mut losses);
            }
        }
        position.checked(losses)
    }

    /// Sets a partition's next offset, and lists a loss if the log lacks it. A partition without a stored offset was
    /// added later, so it must be read from offset 0.
    fn begin_partition(&mut self, partition: i32, stored: Option<i64>, ends: Ends, losses: &mut Vec<String>) {
        let topic = &self.origin.topic;
        let next = stored.unwrap_or(0);
        let Ends { low, high } = ends;
        if next < low {
            losses.push(format!(
                "{topic} [{partition}] begins at offset {low}, and the position is {next}: unread records have expired \
                 or were deleted"
            ));
        } else if next > high {
            losses.push(format!(
                "{topic} [{partition}] ends at offset {high}, before the position {next}: it was truncated or recreated"
            ));
        }
        self.partitions.insert(partition, next);
        if !(low..=high).contains(&next) {
            self.restart(partition, low);
        }
    }

    /// The position of a consumer group's job for one partition; offset 0 if this position does not name it.
    pub(crate) fn only(&self, partition: i32) -> Self {
        Self {
            origin: Origin { split: Split::only(partition), ..self.origin.clone() },
            partitions: [(partition, self.offset(partition).unwrap_or(0))].into(),
            anchors: self.anchors.get(&partition).map(|anchor| (partition, *anchor)).into_iter().collect(),
            overridden: self.overridden.get(&partition).map(|next| (partition, *next)).into_iter().collect(),
            caught_up: self.caught_up,
            schemas: self.schemas.clone(),
            ..Self::default()
        }
    }

    /// Takes another job's offsets. It also takes their origin if they replace all of its own, or are not from the
    /// `present` cluster and topic. The next start then finds that mismatch, and reports it.
    pub(crate) fn adopt(&mut self, other: &Self, present: &Origin) {
        let is_replaced = self.offsets().all(|(partition, _)| other.offset(partition).is_some());
        if is_replaced || !other.origin.is_same_log(present) {
            self.origin = Origin { split: self.origin.split, ..other.origin.clone() };
        }
        for (partition, next) in other.offsets() {
            self.restart(partition, next);
        }
        self.anchors.extend(&other.anchors);
        self.schemas = self.schemas.take().or_else(|| other.schemas.clone());
    }

    /// Moves a partition to another offset, where its anchor does not apply.
    pub(super) fn restart(&mut self, partition: i32, next: i64) {
        self.partitions.insert(partition, next);
        self.anchors.remove(&partition);
    }

    /// Describes a partition that fails the check of its anchor.
    pub(super) fn truncation(&self, partition: i32) -> String {
        let topic = &self.origin.topic;
        let next = self.offset(partition).unwrap_or_default();
        format!("{topic} [{partition}] was truncated and now has other records before the position {next}")
    }

    fn checked(self, losses: Vec<String>) -> Result<Resolved, String> {
        self.check_size()?;
        Ok(Resolved { position: self, losses })
    }

    pub(super) fn check_size(&self) -> Result<(), String> {
        let count: usize = self.by_topic().iter().map(|topic| topic.partitions.len()).sum();
        if count > MAX_SPLIT_PARTITIONS {
            let topic = &self.origin.topic;
            return Err(format!(
                "{count} partitions of {topic} are in one split, and the limit is {MAX_SPLIT_PARTITIONS}; use more \
                 splits"
            ));
        }
        Ok(())
    }
}

impl Origin {
    /// Whether the cluster and the topic are the same, as far as their ids are known.
    pub(crate) fn is_same_log(&self, other: &Self) -> bool {
        !is_another(self.cluster_id.as_ref(), other.cluster_id.as_ref())
            && !is_another(self.topic_id.as_ref(), other.topic_id.as_ref())
    }

    /// Whether only the program's `split` differs.
    pub(super) fn is_other_fixed_split(&self, other: &Self) -> bool {
        let is_same_topic = self.topic == other.topic && self.is_same_log(other);
        is_same_topic && self.split != other.split && self.split.is_fixed() && other.split.is_fixed()
    }

    fn check_same_input(&self, found: &Self) -> Result<(), String> {
        let owner = if self.topic != found.topic {
            format!("topic {}, not {}", self.topic, found.topic)
        } else if is_another(self.cluster_id.as_ref(), found.cluster_id.as_ref()) {
            format!("{}, in another Kafka cluster", self.topic)
        } else if self.split != found.split {
            self.split.versus(found.split)
        } else {
            return Ok(());
        };
        Err(format!("the stored position belongs to {owner}: {OTHER_INPUT}"))
    }
}

fn is_another(was: Option<&String>, is: Option<&String>) -> bool {
    was.zip(is).is_some_and(|(was, is)| was != is)
}

pub(super) fn summarize_losses(losses: &[String]) -> String {
    match losses.split_at_checked(MAX_LISTED_LOSSES) {
        Some((listed, rest)) if !rest.is_empty() => {
            format!("{}; and {} more partitions", listed.join("; "), rest.len())
        }
        _ => losses.join("; "),
    }
}

/// The maximum number of partitions in one split. Every commit stores the offsets of all of them.
pub const MAX_SPLIT_PARTITIONS: usize = 1000;

/// A topic and a partition number.
pub(crate) type Partition = (Arc<str>, i32);

#[cfg(test)]
mod tests {
    use ratified_runtime::job::{decode_position, encode_position};

    use super::*;

    fn origin(split: Split) -> Origin {
        let id = |id: &str| Some(id.to_owned());
        Origin { topic: "orders".to_owned(), topic_id: id("T1"), cluster_id: id("C1"), split }
    }

    fn topic_info(ends: &[(i32, i64, i64)]) -> TopicInfo {
        let ends: BTreeMap<_, _> = ends.iter().map(|&(partition, low, high)| (partition, Ends { low, high })).collect();
        TopicInfo {
            origin: origin(Split::default()),
            count: i32::try_from(ends.len()).ok(),
            ends,
            first: BTreeMap::new(),
        }
    }

    fn position(partitions: &[(i32, i64)]) -> KafkaPosition {
        KafkaPosition {
            origin: origin(Split::default()),
            partitions: partitions.iter().copied().collect(),
            ..KafkaPosition::default()
        }
    }

    fn begin(stored: &KafkaPosition, info: &TopicInfo) -> (Vec<(i32, i64)>, Vec<String>) {
        let resolved = KafkaPosition::begin(Some(stored), info).unwrap();
        (resolved.position.offsets().collect(), resolved.losses)
    }

    #[test]
    fn splits_share_all_partitions_and_read_none_twice() {
        let of = |number| Split::new(number, 3).unwrap().partitions(7).collect::<Vec<_>>();
        assert_eq!([of(0), of(1), of(2)], [vec![0, 3, 6], vec![1, 4], vec![2, 5]]);
        assert_eq!(Split::default().partitions(2).collect::<Vec<_>>(), [0, 1]);
        assert_eq!(Split::new(6, 7).unwrap().partitions(6).count(), 0);
    }

    #[test]
    fn a_first_start_reads_from_the_start_of_each_partition_and_names_those_without_records() {
        let resolved = KafkaPosition::begin(None, &topic_info(&[(0, 0, 0), (1, 40, 90)])).unwrap();
        assert_eq!((resolved.position, resolved.losses), (position(&[(0, 0), (1, 40)]), vec![]));
    }

    #[test]
    fn a_first_start_at_a_groups_offsets_reports_those_that_have_expired() {
        let mut found = topic_info(&[(0, 0, 9), (1, 40, 90), (2, 3, 9)]);
        found.first = [(0, 7), (1, 39)].into();
        let resolved = KafkaPosition::begin(None, &found).unwrap();
        assert_eq!(resolved.position, position(&[(0, 7), (1, 40), (2, 3)]));
        assert!(
            resolved.losses.len() == 1 && resolved.losses[0].starts_with("orders [1] begins at offset 40"),
            "{resolved:?}"
        );
    }

    #[test]
    fn a_position_is_resumed_only_within_the_logs_offsets() {
        let stored = position(&[(0, 10), (1, 20)]);
        assert_eq!(begin(&stored, &topic_info(&[(0, 10, 30), (1, 0, 20)])), (vec![(0, 10), (1, 20)], vec![]));
        let (next, losses) = begin(&stored, &topic_info(&[(0, 11, 30), (1, 0, 19)]));
        assert_eq!(next, [(0, 11), (1, 0)]);
        let gap = "orders [0] begins at offset 11, and the position is 10: unread records have expired or were deleted";
        let end = "orders [1] ends at offset 19, before the position 20: it was truncated or recreated";
        assert_eq!(losses, [gap, end]);
    }

    #[test]
    fn an_added_partition_is_read_from_offset_zero_or_reports_a_loss() {
        let stored = position(&[(0, 10)]);
        let found = topic_info(&[(0, 0, 10), (1, 0, 5), (2, 3, 5)]);
        let expected = "orders [2] begins at offset 3, and the position is 0";
        for resolved in [KafkaPosition::begin(Some(&stored), &found).unwrap(), stored.grown(&found).unwrap()] {
            assert_eq!(resolved.position, position(&[(0, 10), (1, 0), (2, 3)]));
            assert!(resolved.losses.len() == 1 && resolved.losses[0].starts_with(expected), "{:?}", resolved.losses);
        }
    }

    #[test]
    fn a_recreated_topic_is_a_loss_even_if_the_offsets_fit() {
        let stored = position(&[(0, 10), (1, 20)]);
        let mut recreated = topic_info(&[(0, 0, 100), (1, 2, 100)]);
        recreated.origin.topic_id = Some("T2".to_owned());
        for recreated in [recreated, topic_info(&[(0, 2, 100)])] {
            let (next, losses) = begin(&stored, &recreated);
            assert!(next.iter().all(|(partition, next)| *next == recreated.ends[partition].low), "{next:?}");
            assert_eq!(losses, ["the topic orders was recreated after the position was stored"]);
        }
        let mut without_ids = topic_info(&[(0, 0, 100), (1, 2, 100)]);
        without_ids.origin.topic_id = None;
        without_ids.origin.cluster_id = None;
        assert_eq!(begin(&stored, &without_ids).1, [""; 0], "nobody can tell");
    }

    #[test]
    fn a_position_from_another_topic_cluster_or_split_is_rejected() {
        let stored = position(&[(0, 1)]);
        let error_after = |change: fn(&mut Origin)| {
            let mut found = topic_info(&[(0, 0, 1)]);
            change(&mut found.origin);
            KafkaPosition::begin(Some(&stored), &found).unwrap_err()
        };
        let error = error_after(|origin| origin.topic = "refunds".to_owned());
        assert!(error.starts_with("the stored position belongs to topic orders, not refunds: "), "{error}");
        let error = error_after(|origin| origin.cluster_id = Some("C2".to_owned()));
        assert!(error.starts_with("the stored position belongs to orders, in another Kafka cluster: "), "{error}");
        let error = error_after(|origin| origin.split = Split::new(1, 3).unwrap());
        assert!(
            error.starts_with("the stored position belongs to split 0 of 1, and this is split 1 of 3: "),
            "{error}"
        );
    }

    #[test]
    fn a_position_with_the_most_partitions_round_trips_and_stays_small() {
        let most: Vec<_> = (0..i32::try_from(MAX_SPLIT_PARTITIONS).unwrap()).map(|p| (p, 0, i64::MAX)).collect();
        let mut found = topic_info(&most);
        let resolved = KafkaPosition::begin(None, &found).unwrap();
        let mut far = resolved.position;
        far.partitions.values_mut().for_each(|next| *next = i64::MAX);
        far.anchors = far.offsets().map(|(partition, next)| (partition, (next, i32::MAX, u32::MAX).into())).collect();
        let stored = encode_position(&far).unwrap();
        assert!(stored.len() <= 42 * 1024, "{}", stored.len());
        assert_eq!(decode_position::<KafkaPosition>(&stored).unwrap(), far);
        found.ends.insert(i32::MAX, Ends { low: 0, high: 0 });
        let error = KafkaPosition::begin(None, &found).unwrap_err();
        assert_eq!(error, "1001 partitions of orders are in one split, and the limit is 1000; use more splits");
    }

    #[test]
    fn a_long_list_of_losses_is_abbreviated() {
        let losses: Vec<_> = (1..=7).map(|n| format!("l{n}")).collect();
        assert_eq!(summarize_losses(&losses), "l1; l2; l3; l4; l5; and 2 more partitions");
        assert_eq!(summarize_losses(&losses[..5]), "l1; l2; l3; l4; l5");
    }

    #[test]
    fn positions_pass_between_releases_unless_their_version_is_newer() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Unversioned {
            origin: Origin,
            partitions: BTreeMap<i32, i64>,
        }
        let mut current = position(&[(0, 7)]);
        let old = Unversioned { origin: current.origin.clone(), partitions: current.partitions.clone() };
        let upgraded = KafkaPosition { schemas: ReaderIds::unrecorded(), ..current.clone() };
        assert_eq!(decode_position::<KafkaPosition>(&encode_position(&old).unwrap()).unwrap(), upgraded);
        current.anchors.insert(0, (6, 2, 99).into());
        assert_eq!(decode_position::<Unversioned>(&encode_position(&current).unwrap()).unwrap(), old);

        let json = serde_json::to_string(&current).unwrap();
        let with = |fields| serde_json::from_str::<KafkaPosition>(&json.replace(r#""version":1"#, fields));
        assert_eq!(with(r#""version":1,"added":[1]"#).unwrap(), current);
        assert!(with(r#""version":3"#).unwrap_err().to_string().contains("version 3"));
    }
}

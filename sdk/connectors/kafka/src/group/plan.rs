//! A topic's *plan*: the offset at which a consumer group starts in each partition. [`pin`](super::pin) stores it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ratified_runtime::author::Version;
use serde::{Deserialize, Serialize};

use crate::source::{KafkaPosition, TopicInfo, readers::ReaderIds};

pub(super) type Plans = BTreeMap<Arc<str>, Plan>;

/// Committed once, before any partition is read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    version: Version<1>,
    /// Partitions below this number may have no offset in `start`, and then begin at their oldest record. It is 0 in a
    /// plan that fixes the start of every partition.
    count: i32,
    pub(super) start: KafkaPosition,
    /// Changes with each takeover from a `KafkaSource`, because an unchanged position is not committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) taken_over: Option<String>,
}

impl Plan {
    pub(super) fn new(info: &TopicInfo) -> Self {
        Self { version: Version, count: info.count.unwrap_or(0), start: info.start(), taken_over: None }
    }

    /// Adopts the positions of fixed splits. Up to `unstarted` splits may be absent, because they never committed.
    pub(super) fn adopt(&mut self, splits: &[&KafkaPosition], unstarted: usize) -> Result<(), String> {
        let Some(total) = splits.first().map(|first| first.origin.split.of) else { return Ok(()) };
        let topic = &self.start.origin.topic;
        let mut seen = BTreeSet::new();
        for position in splits {
            let split = position.origin.split;
            if !position.origin.is_same_log(&self.start.origin) {
                return Err(format!(
                    "a job in migrate_from read {topic} in another cluster, or before it was recreated; check the \
                     brokers"
                ));
            }
            if split.of != total || !seen.insert(split.number) {
                return Err(format!("the splits of {topic} in migrate_from overlap; list the splits of one job only"));
            }
            self.start.partitions.extend(split.partitions(self.count).map(|partition| (partition, 0)));
            self.start.partitions.extend(position.offsets());
            self.start.anchors.extend(&position.anchors);
            self.start.schemas = self.start.values().max(position.values()).map(ReaderIds::without_ids);
        }
        if seen.len() + unstarted < total as usize {
            let named = seen.len();
            return Err(format!("migrate_from names {named} of the {total} splits of {topic}; list all of them"));
        }
        Ok(())
    }

    /// Makes offset 0 the start of each partition that has none, which then need not be stored.
    pub(super) fn compacted(mut self) -> Self {
        self.start.partitions.retain(|_, next| *next > 0);
        Self { count: 0, ..self }
    }

    /// `None` for the partition's oldest record. A partition that was added later must be read from offset 0.
    pub(super) fn start_of(&self, partition: i32) -> Option<KafkaPosition> {
        (partition >= self.count || self.start.offset(partition).is_some()).then(|| self.start.only(partition))
    }
}

#[cfg(test)]
mod tests {
    use ratified_runtime::job::{decode_position, encode_position};

    use super::*;
    use crate::group::names::{PLAN_SUFFIX, client_name};
    use crate::source::position::Split;

    fn split(number: u32, of: u32, offsets: &[(i32, i64)]) -> KafkaPosition {
        let mut position = KafkaPosition::default();
        position.origin.topic = "t".to_owned();
        position.origin.topic_id = Some("id".to_owned());
        position.origin.split = Split::new(number, of).unwrap();
        position.partitions.extend(offsets.iter().copied());
        position
    }

    fn plan(offsets: &[(i32, i64)]) -> Plan {
        Plan { version: Version, count: 3, start: split(0, 1, offsets), taken_over: None }
    }

    fn starts(plan: &Plan) -> [Option<i64>; 4] {
        [0, 1, 2, 3].map(|partition| plan.start_of(partition)?.offset(partition))
    }

    #[test]
    fn a_partition_that_the_plan_or_its_split_never_saw_starts_at_zero() {
        assert_eq!(starts(&plan(&[])), [None, None, None, Some(0)]);
        let mut plan = plan(&[(0, 9), (1, 9), (2, 9)]);
        assert_eq!(starts(&plan), [9, 9, 9, 0].map(Some));
        plan.adopt(&[&split(0, 2, &[(0, 4)])], 1).unwrap();
        assert_eq!(starts(&plan), [4, 9, 0, 0].map(Some));
        let compacted = plan.compacted();
        assert_eq!((starts(&compacted), compacted.start.partitions.len()), ([4, 9, 0, 0].map(Some), 2));
    }

    #[test]
    fn splits_must_cover_the_same_topic_once() {
        let first = split(0, 2, &[]);
        let mut recreated = split(1, 2, &[]);
        recreated.origin.topic_id = Some("other".to_owned());
        for (splits, why) in [
            (&[&first][..], "1 of the 2 splits"),
            (&[&first, &first], "overlap"),
            (&[&first, &split(1, 3, &[])], "overlap"),
            (&[&first, &recreated], "recreated"),
        ] {
            assert!(plan(&[]).adopt(splits, 0).unwrap_err().contains(why), "{why}");
        }
    }

    #[test]
    fn plans_and_names_are_stored_as_these_bytes() {
        let plan = plan(&[(1, 7)]);
        let stored = b"\x02\x0f\n\x07version\x03\x01\n\x05count\x04\x06\n\x05start\x0f\n\x07version\x03\x01\n\x06\
            origin\x0f\n\x05topic\n\x01t\n\x08topic_id\r\n\x02id\n\ncluster_id\x0c\n\x05split\x0f\n\x06\
            number\x03\0\n\x02of\x03\x01\x10\x10\n\npartitions\x0f\x04\x02\x04\x0e\x10\n\x07anchors\x0f\
            \x10\x10\x10";
        // Earlier releases wrote no `schemas`.
        let mut earlier = decode_position::<Plan>(stored).unwrap();
        assert!(earlier.start.schemas.take().is_some());
        assert_eq!(earlier, plan);
        let stored = [&stored[..stored.len() - 2], b"\n\x07schemas\x0c\x10\x10"].concat();
        assert_eq!(encode_position(&plan).unwrap(), stored);
        assert_eq!(decode_position::<Plan>(&stored).unwrap(), plan);
        let newer = encode_position(&BTreeMap::from([("version".to_owned(), 2_u8)])).unwrap();
        assert!(decode_position::<Plan>(&newer).unwrap_err().to_string().contains("version 2"));
        assert_eq!(client_name("shop", "orders", PLAN_SUFFIX), "shop.orders-start");
        assert_eq!(client_name("shop", &"t".repeat(249), 3), format!("shop.{}.c067eb29-3", "t".repeat(80)));
    }
}

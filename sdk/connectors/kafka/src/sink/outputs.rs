//! Evidence that the output topics still have a job's commits: their ids, and the end offsets after each commit.
//! Retention and compaction change neither.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use ratified_runtime::SinkError;
use serde::{Deserialize, Serialize};

use super::{
    delivered::{Offsets, Partition},
    reader::Reader,
};

/// Bounds the size of a commit marker.
const MAX_PARTITIONS: usize = 1000;

/// Part of the commit marker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Outputs(BTreeMap<String, Output>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Output {
    id: Option<String>,
    ends: BTreeMap<i32, i64>,
    /// Where the last commit to each partition starts. If Kafka misses that commit, the last stable offset stays there.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    starts: BTreeMap<i32, i64>,
}

impl Outputs {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether, in each topic that they were written to, some of these rows directly follow the earlier output. Only
    /// the brokers' control record lies between. That shows without a request that the topic was not recreated.
    pub(super) fn is_continued_by(&self, rows: &Offsets) -> bool {
        let end_of = |topic: &str, partition: i32| self.0.get(topic)?.ends.get(&partition).copied();
        let following = rows.starts().filter(|(topic, partition, start)| end_of(topic, *partition) == Some(start - 1));
        let continued: BTreeSet<_> = following.map(|(topic, ..)| topic).collect();
        rows.starts().all(|(topic, ..)| continued.contains(topic) || !self.0.contains_key(topic))
    }

    /// The start and the end of the last committed rows in a partition. Markers before 0.7.0 have no start.
    pub(super) fn last_rows(&self, (topic, partition): &Partition) -> Option<(Option<i64>, i64)> {
        let output = self.0.get(topic)?;
        Some((output.starts.get(partition).copied(), *output.ends.get(partition)?))
    }

    /// The same for each partition that has a start.
    pub(super) fn all_last_rows(&self) -> impl Iterator<Item = (Partition, Range<i64>)> {
        self.0.iter().flat_map(|(topic, output)| {
            let rows = |(partition, start): (&i32, &i64)| {
                Some(((topic.clone(), *partition), *start..*output.ends.get(partition)?))
            };
            output.starts.iter().filter_map(rows)
        })
    }

    /// Adds rows that the brokers have acknowledged. Blocks if a topic is new.
    ///
    /// Returns a loss if rows were stored below an earlier end. That end is kept, so `verify` fails too.
    pub(super) fn record(&mut self, reader: &Reader, rows: Offsets) -> Result<Option<SinkError>, SinkError> {
        let mut first_loss = None;
        for (topic, runs) in rows.by_topic() {
            // If the topic was recreated since it was verified, the old id makes the next check fail.
            if !self.0.contains_key(&topic) {
                self.0.insert(topic.clone(), Output { id: reader.topic_id(&topic)?, ..Output::default() });
            }
            if let Err(loss) = self.add(&topic, runs) {
                first_loss.get_or_insert(loss);
            }
        }
        Ok(first_loss)
    }

    fn add(&mut self, topic: &str, runs: Vec<(i32, Range<i64>)>) -> Result<(), SinkError> {
        let mut count: usize = self.0.values().map(|output| output.ends.len()).sum();
        let output = self.0.entry(topic.to_owned()).or_default();
        let mut checked = Ok(());
        let mut seen = BTreeSet::new();
        for (partition, offsets) in runs {
            let is_first = seen.insert(partition);
            if let Some(end) = output.ends.get_mut(&partition) {
                // A control record takes the offset `end`. Without that gap, the earlier rows are still open in the
                // same Kafka transaction, so their start is kept.
                if is_first && offsets.start > *end {
                    output.starts.insert(partition, offsets.start);
                }
                if offsets.start < *end {
                    checked = checked.and(Err(truncated(topic, partition, offsets.start, *end)));
                }
                *end = offsets.end.max(*end);
            } else if count < MAX_PARTITIONS {
                output.ends.insert(partition, offsets.end);
                output.starts.insert(partition, offsets.start);
                count += 1;
            }
        }
        checked
    }

    /// Checks the topics that the sink still writes, and returns their part of the evidence. Blocks.
    pub(super) fn verify(mut self, reader: &Reader, topics: &[String]) -> Result<Self, SinkError> {
        self.0.retain(|topic, _| topics.contains(topic));
        for (topic, stored) in &self.0 {
            let id = reader.topic_id(topic)?;
            let is_recreated = if stored.id.is_some() && id.is_some() {
                stored.id != id
            } else {
                // Without ids, only a partition that has disappeared shows it.
                let count = reader.partitions(topic)?.unwrap_or(0);
                stored.ends.keys().any(|partition| *partition >= count)
            };
            if is_recreated {
                return Err(SinkError::lost(format!("Kafka topic {topic} was recreated, and lacks the job's output")));
            }
            let ends = reader.ends_of(topic, stored.ends.keys().copied())?;
            if let Some((partition, found, end)) = stored.truncation(&ends) {
                return Err(truncated(topic, partition, found, end));
            }
        }
        Ok(self)
    }
}

fn truncated(topic: &str, partition: i32, found: i64, end: i64) -> SinkError {
    SinkError::lost(format!(
        "Kafka topic {topic} [{partition}] was truncated: it ends at offset {found}, and the job's output reached \
         offset {end}"
    ))
}

impl Output {
    /// The first partition that has become shorter, with its present and its earlier end.
    fn truncation(&self, found: &BTreeMap<i32, i64>) -> Option<(i32, i64, i64)> {
        let mut ends = self.ends.iter().filter_map(|(partition, end)| Some((*partition, *found.get(partition)?, *end)));
        ends.find(|(_, found, end)| found < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rows_directly_after_the_earlier_ones_prove_that_a_topic_is_the_same() {
        let mut outputs = Outputs::default();
        outputs.add("t", vec![(0, 0..5)]).unwrap();
        outputs.add("u", vec![(0, 0..5)]).unwrap();
        let is_continued = |starts: &[(&str, i32, i64)]| {
            let mut rows = Offsets::default();
            starts.iter().for_each(|(topic, partition, offset)| rows.add(topic, *partition, *offset));
            outputs.is_continued_by(&rows)
        };
        assert!(is_continued(&[("t", 1, 0), ("t", 0, 6), ("new", 0, 0)]));
        for starts in [&[("t", 1, 0)][..], &[("t", 0, 90)], &[("t", 0, 6), ("u", 1, 6)]] {
            assert!(!is_continued(starts), "{starts:?}");
        }
    }

    #[test]
    fn the_start_is_that_of_the_last_kafka_transaction() {
        let mut outputs: Outputs = serde_json::from_str(r#"{"t":{"id":null,"ends":{"0":5}}}"#).unwrap();
        let partition = ("t".to_owned(), 0);
        assert_eq!(outputs.last_rows(&partition), Some((None, 5)));
        outputs.add("t", vec![(0, 6..8), (0, 10..12)]).unwrap();
        outputs.add("t", vec![(0, 12..13)]).unwrap();
        assert_eq!(outputs.last_rows(&partition), Some((Some(6), 13)));
    }

    #[test]
    fn ends_accumulate_up_to_the_limit_and_never_decrease() {
        let mut outputs = Outputs::default();
        outputs.add("t", vec![(0, 0..5), (1, 2..7)]).unwrap();
        assert!(outputs.add("t", vec![(1, 5..6), (2, 0..1)]).unwrap_err().is_lost());
        assert_eq!(
            serde_json::to_string(&outputs).unwrap(),
            r#"{"t":{"id":null,"ends":{"0":5,"1":7,"2":1},"starts":{"0":0,"1":2,"2":0}}}"#
        );
        assert_eq!(outputs.0["t"].truncation(&[(0, 5), (1, 9), (2, 1)].into()), None);
        assert_eq!(outputs.0["t"].truncation(&[(0, 5), (1, 6), (2, 1)].into()), Some((1, 6, 7)));
        outputs.add("u", (0..2000).map(|partition| (partition, 0..1)).collect()).unwrap();
        assert_eq!(outputs.0["u"].ends.len(), MAX_PARTITIONS - 3);
    }
}

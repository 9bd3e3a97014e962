//! Checks whether the topics still hold the input that a job has committed, and lists the partitions of a batch.

use ratified_runtime::{
    Cause,
    spi::{PartitionRun, Replay},
};

use super::{Cluster, KafkaMessage, KafkaPosition, KafkaSource, TopicInfo};
use crate::sink::is_compacted;

const MAX_NAMED_PARTITIONS: usize = 5;

impl KafkaSource {
    pub(super) async fn replay(&self, from: Option<&KafkaPosition>, to: &KafkaPosition) -> Result<Replay, Cause> {
        let mut gone = Vec::new();
        let mut may_have_gaps = false;
        for topic in &self.settings.topics {
            let Some(to) = to.topic(topic) else { continue };
            let (_, info) = Cluster::open(&self.settings, topic).await?;
            gone.extend(missing(from.and_then(|from| from.topic(topic)), to, &info));
            may_have_gaps |= is_compacted(&self.settings.brokers, topic).await.unwrap_or(true);
        }
        if gone.is_empty() {
            return Ok(if may_have_gaps { Replay::Unknown } else { Replay::Complete });
        }
        let others = gone.len().saturating_sub(MAX_NAMED_PARTITIONS);
        gone.truncate(MAX_NAMED_PARTITIONS);
        if others > 0 {
            gone.push(format!("and offsets of {others} more partitions"));
        }
        Ok(Replay::Gone(gone.join(", ")))
    }

    pub(super) fn runs<'a>(&self, messages: impl Iterator<Item = &'a KafkaMessage>) -> Vec<PartitionRun> {
        let mut runs: Vec<PartitionRun> = Vec::new();
        for KafkaMessage { topic, partition, .. } in messages {
            let partition = partition.cast_unsigned();
            match runs.last_mut() {
                Some(run) if run.partition == partition && run.topic == *topic => run.records += 1,
                _ => {
                    let has_several = self.readers.iter().any(|one| one.topic == *topic && one.has_several_partitions);
                    let is_shared = has_several && self.settings.group_offsets.is_some();
                    runs.push(PartitionRun::new(topic.clone(), partition, 1, is_shared));
                }
            }
        }
        runs
    }
}

/// The ranges between two positions in one topic that it no longer has.
fn missing(from: Option<&KafkaPosition>, to: &KafkaPosition, info: &TopicInfo) -> Vec<String> {
    let topic = &info.origin.topic;
    if !to.origin.is_same_log(&info.origin) {
        return vec![format!("the records of the earlier topic {topic}")];
    }
    let of_partition = |(partition, end): (i32, i64)| {
        let ends = info.ends.get(&partition)?;
        let start = from.and_then(|from| from.offset(partition)).unwrap_or(0);
        let expired = start..end.min(ends.low);
        let truncated = start.max(ends.high)..end;
        let gone = [expired, truncated].into_iter().find(|range| !range.is_empty())?;
        Some(format!("offsets {} to {} of {topic}-{partition}", gone.start, gone.end - 1))
    };
    to.offsets().filter_map(of_partition).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::{position::Ends, sharing::tests::offsets};

    #[test]
    fn expired_and_truncated_offsets_are_named() {
        let to = offsets(&[(0, 50), (1, 50), (2, 50)]);
        let ends = [(0, Ends { low: 20, high: 60 }), (1, Ends { low: 0, high: 45 }), (2, Ends { low: 0, high: 50 })];
        let info =
            TopicInfo { origin: to.origin.clone(), count: Some(3), ends: ends.into(), first: Default::default() };
        assert_eq!(missing(None, &to, &info), ["offsets 0 to 19 of t-0", "offsets 45 to 49 of t-1"]);
        assert_eq!(missing(Some(&offsets(&[(0, 20), (1, 50)])), &to, &info), [""; 0]);
    }
}

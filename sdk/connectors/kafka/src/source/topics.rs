//! Positions that hold other positions: those of several topics, and those that moved to a consumer group.

use std::{fmt, slice, sync::Arc};

use super::{
    KafkaMessage, KafkaPosition,
    anchor::{Anchor, NO_EPOCH},
    position::{OTHER_INPUT, Origin},
    readers::{ReaderIds, Values},
};

const DISPLAYED_PARTITIONS: usize = 8;

impl KafkaPosition {
    /// The position in one topic.
    pub fn topic(&self, topic: &str) -> Option<&Self> {
        self.by_topic().iter().find(|position| position.origin.topic == topic)
    }

    pub(crate) fn by_topic(&self) -> &[Self] {
        if self.topics.is_empty() && self.moved_to.is_none() { slice::from_ref(self) } else { &self.topics }
    }

    /// Reverses [`by_topic`](Self::by_topic).
    pub(super) fn of_topics(topics: Vec<Self>) -> Self {
        match <[Self; 1]>::try_from(topics) {
            Ok([only]) => only,
            Err(topics) => Self::holding(format!("({} topics)", topics.len()), topics),
        }
    }

    /// The last position of a job that a consumer group continues. No source resumes from it.
    pub(crate) fn moved(last: Option<&Self>, group: &str) -> Self {
        let topics = last.map(Self::by_topic).unwrap_or_default().to_vec();
        Self { moved_to: Some(group.to_owned()), ..Self::holding(format!("(moved to group {group})"), topics) }
    }

    fn holding(topic: String, topics: Vec<Self>) -> Self {
        Self { origin: Origin { topic, ..Origin::default() }, topics, ..Self::default() }
    }

    /// The positions of the topics that are not `read`, or why a source of those cannot resume here.
    pub(super) fn other_topics(&self, read: &[Arc<str>]) -> Result<Vec<Self>, String> {
        if let Some(group) = &self.moved_to {
            return Err(format!(
                "this job has moved to the consumer group {group}; run that job instead, or stop it and continue \
                 after it with `seek --to committed`"
            ));
        }
        let is_other = |position: &&Self| !read.iter().any(|topic| **topic == position.origin.topic);
        let others: Vec<_> = self.by_topic().iter().filter(is_other).cloned().collect();
        if others.len() < self.by_topic().len() {
            return Ok(others);
        }
        let stored: Vec<_> = others.into_iter().map(|position| position.origin.topic).collect();
        Err(format!(
            "the stored position belongs to topic {}, not {}: {OTHER_INPUT}",
            stored.join(", "),
            read.join(", ")
        ))
    }

    pub(crate) fn schemas_of(&self, topic: &str) -> Option<Arc<ReaderIds>> {
        self.topic(topic)?.schemas.clone()
    }

    /// How the job has read Avro into a `serde_json::Value`. `None` if no topic records that.
    pub(crate) fn values(&self) -> Option<Values> {
        self.by_topic().iter().filter_map(|topic| Some(topic.schemas.as_ref()?.values)).max()
    }

    pub(crate) fn with_schemas(mut self, of_topic: impl Fn(&str) -> Option<Arc<ReaderIds>>) -> Self {
        let topics = if self.topics.is_empty() { slice::from_mut(&mut self) } else { &mut self.topics[..] };
        topics.iter_mut().for_each(|topic| topic.schemas = of_topic(&topic.origin.topic));
        self
    }

    pub(super) fn after(&self, record: &KafkaMessage) -> Option<Self> {
        let mut position = self.clone();
        position.pass(record)?;
        Some(position)
    }

    /// Moves past a record. `None` if the position lacks the record's topic.
    pub(super) fn pass(&mut self, record: &KafkaMessage) -> Option<()> {
        let is_own = |topic: &&mut Self| topic.origin.topic == *record.topic;
        let topic = if self.topics.is_empty() { self } else { self.topics.iter_mut().find(is_own)? };
        topic.partitions.insert(record.partition, record.offset.saturating_add(1));
        topic.anchors.insert(record.partition, Anchor::of(record, NO_EPOCH));
        Some(())
    }
}

/// Lists the next offsets of the first partitions: `orders-0@120, orders-1@98`.
impl fmt::Display for KafkaPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.moved_to.is_some() {
            write!(f, "{} ", self.origin.topic)?;
        }
        // In a `KafkaGroup`, another partition, the *lead*, may commit this one's offset.
        if let Some((topic, number)) = self.lead() {
            write!(f, "in the position of {topic}-{number}, since ")?;
        }
        let mut offsets = self.by_topic().iter().flat_map(|topic| topic.offsets().map(|at| (&topic.origin.topic, at)));
        for (index, (topic, (partition, next))) in offsets.by_ref().take(DISPLAYED_PARTITIONS).enumerate() {
            write!(f, "{}{topic}-{partition}@{next}", if index == 0 { "" } else { ", " })?;
        }
        match offsets.count() {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(topic: &str, partitions: i32) -> KafkaPosition {
        let partitions = (0..partitions).map(|partition| (partition, 7)).collect();
        KafkaPosition { partitions, ..KafkaPosition::holding(topic.to_owned(), Vec::new()) }
    }

    #[test]
    fn nested_positions_are_stored_with_these_fields() {
        let stored = |topic: &str, partitions: &str, rest: &str| {
            let ids = r#""topic_id":null,"cluster_id":null,"split":{"number":0,"of":1}"#;
            format!(
                "{{\"version\":1,\"origin\":{{\"topic\":\"{topic}\",{ids}}},\"partitions\":{partitions},\
                 \"anchors\":{{}}{rest},\"schemas\":null}}"
            )
        };
        let [a, b] = ["a", "b"].map(|topic| stored(topic, r#"{"0":7}"#, ""));
        let one = KafkaPosition::of_topics(vec![position("a", 1)]);
        let two = KafkaPosition::of_topics(vec![position("a", 1), position("b", 1)]);
        for (position, expected) in [
            (
                KafkaPosition::moved(Some(&one), "g"),
                stored("(moved to group g)", "{}", &format!(r#","topics":[{a}],"moved_to":"g""#)),
            ),
            (two, stored("(2 topics)", "{}", &format!(r#","topics":[{a},{b}]"#))),
            (one, a),
        ] {
            assert_eq!(serde_json::to_string(&position).unwrap(), expected);
            assert_eq!(serde_json::from_str::<KafkaPosition>(&expected).unwrap(), position);
        }
    }

    #[test]
    fn a_long_position_is_abbreviated() {
        let text = KafkaPosition::of_topics(vec![position("a", 1), position("b", 10)]).to_string();
        assert!(text.starts_with("a-0@7, b-0@7, ") && text.ends_with("b-6@7 and 3 more"), "{text}");
    }
}

//! A message that was read, and its dead letter.

use std::sync::Arc;

use ratified_runtime::{Cause, job::DeadLetter};

use super::{
    position::{Cursor, State},
    schemas::Written,
};
use crate::{
    PulsarMessage,
    message::EntryId,
    schema::version_of,
    topic::Topic,
    wire::{Entry, batch},
};

/// A value with the rest of its message. It serializes as its value alone.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PulsarEvent<T> {
    /// The decoded value.
    pub value: T,
    /// The key, the properties, the event time and the raw value.
    pub message: PulsarMessage,
    /// The index of the partition; 0 in a topic without partitions.
    pub partition: usize,
    /// `ledger:entry:index`, which is unique in the partition.
    pub id: String,
    /// Milliseconds since 1970, by the producer's clock.
    pub publish_time: u64,
}

impl<T> PulsarEvent<T> {
    /// Replaces the value, and keeps the key and the other parts.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> PulsarEvent<U> {
        let Self { value, message, partition, id, publish_time } = self;
        PulsarEvent { value: change(value), message, partition, id, publish_time }
    }
}

impl<T: serde::Serialize> serde::Serialize for PulsarEvent<T> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.value.serialize(serializer)
    }
}

/// A record of a [`PulsarSource`](crate::PulsarSource).
#[derive(Debug)]
pub struct PulsarRecord<T> {
    pub(super) value: Result<T, String>,
    pub(super) received: Received,
}

impl<T> PulsarRecord<T> {
    /// The decoded value, unless the message is unreadable.
    pub fn value(&self) -> Option<&T> {
        self.value.as_ref().ok()
    }
}

#[derive(Debug, Clone)]
pub(super) struct Received {
    pub(super) message: PulsarMessage,
    /// Why the entry is unreadable. The message then has its whole payload.
    pub(super) damage: Option<String>,
    pub(super) topic: Arc<Topic>,
    pub(super) partition: usize,
    index: u32,
    publish_time: u64,
    pub(super) schema_version: Option<u64>,
    /// The schema to read it with, once the source has looked that up.
    pub(super) schema: Option<Arc<Written>>,
    /// The position after this message.
    pub(super) cursor: Cursor,
}

impl Received {
    /// The messages of an entry, without the first `read`. `end` is the position after the entry.
    pub(super) fn all(
        entry: Entry,
        topic: &Arc<Topic>,
        partition: usize,
        read: u32,
        end: Cursor,
    ) -> impl Iterator<Item = Self> {
        let Entry { metadata, payload, damage, .. } = entry;
        let (messages, damage) = match damage.map_or_else(|| batch::messages(&metadata, payload.clone()), Err) {
            Ok(messages) => (messages, None),
            Err(why) => (
                vec![Some(PulsarMessage::from_wire(batch::single(&metadata), payload))],
                Some(format!("the message is unreadable: {why}")),
            ),
        };
        // A message is `None` if compaction has removed it from its batch.
        let last = messages.iter().rposition(Option::is_some).unwrap_or(0) as u32;
        let deliver_at = metadata.deliver_at_time.and_then(|time| time.try_into().ok());
        let schema_version = version_of(metadata.schema_version.as_ref());
        let topic = topic.clone();
        (0..).zip(messages).skip(read as usize).filter_map(move |(index, message)| {
            Some(Self {
                message: PulsarMessage { deliver_at, ..message? },
                damage: damage.clone(),
                topic: topic.clone(),
                partition,
                index,
                publish_time: metadata.publish_time,
                schema_version,
                schema: None,
                cursor: if index < last { Cursor { state: State::Inside(index + 1), ..end } } else { end },
            })
        })
    }

    /// Such as `persistent://public/default/orders 12:3:0`.
    pub(super) fn place(&self) -> String {
        format!("{} {}", self.topic, self.id())
    }

    pub(super) fn value(&self) -> &[u8] {
        self.message.value.as_deref().unwrap_or_default()
    }

    fn id(&self) -> String {
        format!("{}:{}", self.cursor.entry, self.index)
    }

    pub(super) fn event<T>(&self, value: T) -> PulsarEvent<T> {
        PulsarEvent {
            value,
            message: self.message.clone(),
            partition: self.partition,
            id: self.id(),
            publish_time: self.publish_time,
        }
    }

    pub(super) fn dead_letter(&self, reason: String) -> DeadLetter {
        let letter = DeadLetter::new(self.place(), self.value(), reason);
        // An empty value stands for the content, so that a tombstone stays one.
        let rest = PulsarMessage {
            value: self.message.value.as_ref().map(|_| bytes::Bytes::new()),
            schema: None,
            ..self.message.clone()
        };
        let readers = self.schema.as_ref().map(|written| written.readers.clone()).unwrap_or_default();
        let Self { publish_time, schema_version, .. } = *self;
        letter.with_metadata(&Metadata { message: rest, publish_time, schema_version, readers })
    }

    /// Also returns the versions of the reader schema that the job had.
    pub(super) fn of_letter(letter: &DeadLetter, topic: &Topic) -> Result<(Self, Vec<u64>), Cause> {
        let metadata = letter.metadata().map(serde_json::from_str).transpose().map_err(Cause::invalid_record)?;
        let Metadata { mut message, publish_time, schema_version, readers } =
            metadata.unwrap_or(Metadata { message: PulsarMessage::new(""), ..Metadata::default() });
        let content = letter.bytes()?;
        message.value = (message.value.is_some() || !content.is_empty()).then(|| content.into());
        let (name, id) = letter.position.rsplit_once(' ').unwrap_or_default();
        let partition =
            name.strip_prefix(&format!("{topic}-partition-")).and_then(|index| index.parse().ok()).unwrap_or(0);
        let (entry, index) = id.rsplit_once(':').unwrap_or_default();
        let cursor = Cursor::new(EntryId::parse(entry).unwrap_or(EntryId::EARLIEST));
        let topic = Arc::new(Topic::parse(name).unwrap_or_else(|_| topic.clone()));
        let index = index.parse().unwrap_or(0);
        Ok((
            Self { message, damage: None, topic, partition, index, publish_time, schema_version, schema: None, cursor },
            readers,
        ))
    }
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Metadata {
    #[serde(flatten)]
    message: PulsarMessage,
    publish_time: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    schema_version: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    readers: Vec<u64>,
}

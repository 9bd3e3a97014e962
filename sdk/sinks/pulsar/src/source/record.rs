//! A message that was read, and its dead letter.

use std::sync::Arc;

use ratified_runtime::{Cause, job::DeadLetter};

use super::position::{Cursor, State};
use crate::{
    PulsarMessage,
    message::EntryId,
    topic::Topic,
    wire::{Entry, batch},
};

/// A value with the rest of its message.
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
    /// The position after this message.
    pub(super) cursor: Cursor,
}

impl Received {
    /// The messages of an entry.
    pub(super) fn all(entry: Entry, topic: &Arc<Topic>, partition: usize) -> impl Iterator<Item = Self> {
        let Entry { id, metadata, payload, damage } = entry;
        let (messages, damage) = match damage.map_or_else(|| batch::messages(&metadata, payload.clone()), Err) {
            Ok(messages) => (messages, None),
            Err(why) => (
                vec![PulsarMessage::from_wire(batch::single(&metadata), payload)],
                Some(format!("the message is unreadable: {why}")),
            ),
        };
        let (count, topic) = (messages.len() as u32, topic.clone());
        (0..).zip(messages).map(move |(index, message)| {
            let state = if index + 1 < count { State::Inside(index + 1) } else { State::Read };
            let cursor = Cursor { entry: id, state, time: metadata.publish_time, revision: None };
            Self { message, damage: damage.clone(), topic: topic.clone(), partition, index, cursor }
        })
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
            publish_time: self.cursor.time,
        }
    }

    pub(super) fn dead_letter(&self, reason: String) -> DeadLetter {
        let letter = DeadLetter::new(format!("{} {}", self.topic, self.id()), self.value(), reason);
        // An empty value stands for the content, so that a tombstone stays one.
        let rest =
            PulsarMessage { value: self.message.value.as_ref().map(|_| bytes::Bytes::new()), ..self.message.clone() };
        letter.with_metadata(&Metadata { message: rest, publish_time: self.cursor.time })
    }

    pub(super) fn of_letter(letter: &DeadLetter, topic: &Topic) -> Result<Self, Cause> {
        let metadata = letter.metadata().map(serde_json::from_str).transpose().map_err(Cause::invalid_record)?;
        let Metadata { mut message, publish_time } =
            metadata.unwrap_or(Metadata { message: PulsarMessage::new(""), publish_time: 0 });
        let content = letter.bytes()?;
        message.value = (message.value.is_some() || !content.is_empty()).then(|| content.into());
        let (name, id) = letter.position.rsplit_once(' ').unwrap_or_default();
        let partition =
            name.strip_prefix(&format!("{topic}-partition-")).and_then(|index| index.parse().ok()).unwrap_or(0);
        let (entry, index) = id.rsplit_once(':').unwrap_or_default();
        let cursor = Cursor {
            time: publish_time,
            ..Cursor::new(super::partition::parse_id(entry).unwrap_or(EntryId::EARLIEST))
        };
        let topic = Arc::new(Topic::parse(name).unwrap_or_else(|_| topic.clone()));
        Ok(Self { message, damage: None, topic, partition, index: index.parse().unwrap_or(0), cursor })
    }
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Metadata {
    #[serde(flatten)]
    message: PulsarMessage,
    publish_time: u64,
}

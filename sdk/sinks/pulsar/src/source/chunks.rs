//! Joins the chunks of large messages. Those of several producers may be interleaved.

use std::collections::VecDeque;

use crate::{
    message::EntryId,
    wire::{Entry, batch::MAX_UNCOMPRESSED_BYTES},
};

/// A producer that has not finished a message after this time has failed to send it.
const LIFETIME_MILLIS: u64 = 10 * 60 * 1000;
/// A producer that reconnects may repeat the end of one of its last messages.
const REMEMBERED: usize = 16;

struct Partial {
    producer: String,
    uuid: String,
    first: EntryId,
    publish_time: u64,
    count: i32,
    payload: Vec<u8>,
    damage: Option<String>,
}

#[derive(Default)]
pub(super) struct Chunks {
    /// Oldest first.
    partial: Vec<Partial>,
    finished: VecDeque<String>,
}

impl Chunks {
    /// Returns an entry that is no chunk, or the whole message in place of its last chunk.
    pub(super) fn add(&mut self, mut entry: Entry) -> Option<Entry> {
        let metadata = &entry.metadata;
        let (number, count) = (metadata.chunk_id(), metadata.num_chunks_from_msg());
        if count <= 1 {
            return Some(entry);
        }
        let is_own = |partial: &Partial| partial.uuid == metadata.uuid();
        if number == 0 {
            self.partial.retain(|partial| partial.producer != metadata.producer_name);
            self.partial.push(Partial {
                producer: metadata.producer_name.clone(),
                uuid: metadata.uuid().to_owned(),
                first: entry.id,
                publish_time: metadata.publish_time,
                count: 0,
                payload: Vec::new(),
                damage: None,
            });
        }
        let index = self.partial.iter().position(is_own);
        if let Some(partial) =
            index.and_then(|index| self.partial.get_mut(index)).filter(|partial| partial.count == number)
        {
            partial.count += 1;
            partial.damage = partial.damage.take().or(entry.damage.take());
            if partial.payload.len() + entry.payload.len() > MAX_UNCOMPRESSED_BYTES as usize {
                partial.damage = Some("its chunks exceed 256 MiB".to_owned());
            } else {
                partial.payload.extend_from_slice(&entry.payload);
            }
        }
        if number + 1 < count || (index.is_none() && self.finished.iter().any(|uuid| uuid == metadata.uuid())) {
            return None;
        }
        self.finished.push_front(metadata.uuid().to_owned());
        self.finished.truncate(REMEMBERED);
        Some(match index.map(|index| self.partial.remove(index)).filter(|partial| partial.count == count) {
            Some(whole) => Entry { payload: whole.payload.into(), damage: whole.damage, ..entry },
            None => Entry { damage: Some(format!("the topic has only some of its {count} chunks")), ..entry },
        })
    }

    /// The first chunk of the oldest incomplete message.
    pub(super) fn oldest(&self) -> Option<EntryId> {
        self.partial.first().map(|partial| partial.first)
    }

    /// Forgets the messages that will not be finished. Call it only when the partition has nothing unread.
    pub(super) fn expire(&mut self, now: u64) {
        self.partial.retain(|partial| now.saturating_sub(partial.publish_time) < LIFETIME_MILLIS);
    }
}

#[cfg(test)]
mod tests {
    use magnetar_proto::pb::MessageMetadata;

    use super::*;

    #[test]
    fn interleaved_repeated_and_abandoned_chunks_give_each_message_once() {
        let mut chunks = Chunks::default();
        let mut found = Vec::new();
        // The producer, the message and the chunk.
        for (entry, name) in
            (0..).zip(["px0", "qy0", "px1", "px1", "qy1", "px2", "px2", "qz0", "qz1", "qz2", "pw2", "pv0"])
        {
            let metadata = MessageMetadata {
                producer_name: name[..1].to_owned(),
                uuid: Some(name[1..2].to_owned()),
                chunk_id: name[2..].parse().ok(),
                num_chunks_from_msg: Some(3),
                ..Default::default()
            };
            let whole = chunks.add(Entry { id: EntryId(1, entry), metadata, payload: name.into(), damage: None });
            found.extend(whole.map(|whole| (whole.payload, whole.damage.is_some(), chunks.oldest())));
        }
        let expected = [("px0px1px2", false, Some(EntryId(1, 1))), ("qz0qz1qz2", false, None), ("pw2", true, None)];
        assert_eq!(found, expected.map(|(payload, is_damaged, oldest)| (payload.into(), is_damaged, oldest)));
        let before = chunks.oldest();
        chunks.expire(LIFETIME_MILLIS);
        assert_eq!((before, chunks.oldest()), (Some(EntryId(1, 11)), None));
    }
}

//! Joins the chunks of large messages. Those of several producers may be interleaved.

use std::collections::VecDeque;

use crate::{
    message::EntryId,
    wire::{
        Entry,
        batch::{MAX_UNCOMPRESSED_BYTES, too_large},
    },
};

/// A producer that has not finished a message after this time has failed to send it.
const LIFETIME_MILLIS: u64 = 10 * 60 * 1000;
/// A producer that reconnects may repeat the end of one of its last messages.
const REMEMBERED: usize = 16;
/// The limit of one message, and of a partition's incomplete messages together.
const MAX_BYTES: usize = MAX_UNCOMPRESSED_BYTES as usize;
const CROWDED_OUT: &str =
    "its chunks and those of later messages exceed 256 MiB; send smaller messages, or use more partitions";

struct Partial {
    producer: String,
    uuid: String,
    first: EntryId,
    publish_time: u64,
    count: i32,
    payload: Vec<u8>,
    damage: Option<String>,
    /// The message is beyond a limit, so its chunks are only counted.
    is_dropped: bool,
}

impl Partial {
    fn drop_chunks(&mut self, why: String) {
        self.payload = Vec::new();
        self.damage = Some(why);
        self.is_dropped = true;
    }

    /// `stated_bytes` is the size of the whole message, according to its producer.
    fn append(&mut self, chunk: &[u8], stated_bytes: usize) {
        let bytes = stated_bytes.max(self.payload.len() + chunk.len());
        if bytes > MAX_BYTES {
            self.drop_chunks(too_large(bytes as u64));
        }
        if self.is_dropped {
            return;
        }
        if self.payload.capacity() - self.payload.len() < chunk.len() {
            // Doubling could reserve twice the limit.
            self.payload.reserve_exact(chunk.len().max(self.payload.len() / 8));
        }
        self.payload.extend_from_slice(chunk);
    }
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
        let number = metadata.chunk_id();
        let count = metadata.num_chunks_from_msg();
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
                is_dropped: false,
            });
        }
        let index = self.partial.iter().position(is_own);
        // A repeated or out-of-order chunk is ignored.
        if let Some(partial) = index.and_then(|index| self.partial.get_mut(index))
            && partial.count == number
        {
            partial.count += 1;
            partial.damage = partial.damage.take().or(entry.damage.take());
            partial.append(&entry.payload, metadata.total_chunk_msg_size().try_into().unwrap_or(0));
            self.limit_memory();
        }
        let is_last = number + 1 >= count;
        let is_finished = || index.is_none() && self.finished.iter().any(|uuid| uuid == metadata.uuid());
        if !is_last || is_finished() {
            return None;
        }
        self.finished.push_front(metadata.uuid().to_owned());
        self.finished.truncate(REMEMBERED);
        Some(match index.map(|index| self.partial.remove(index)).filter(|partial| partial.count == count) {
            Some(whole) => Entry { payload: whole.payload.into(), damage: whole.damage, ..entry },
            None => Entry { damage: Some(format!("the topic has only some of its {count} chunks")), ..entry },
        })
    }

    /// Drops the oldest messages, whose producers are the most likely to have given up.
    fn limit_memory(&mut self) {
        let mut bytes: usize = self.partial.iter().map(|partial| partial.payload.len()).sum();
        for partial in self.partial.iter_mut().filter(|partial| !partial.is_dropped) {
            if bytes <= MAX_BYTES {
                break;
            }
            bytes -= partial.payload.len();
            partial.drop_chunks(CROWDED_OUT.to_owned());
        }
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
    use bytes::Bytes;
    use magnetar_proto::pb::MessageMetadata;
    use ratified_servers::memory;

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

    #[test]
    fn oversized_and_abandoned_messages_take_bounded_memory() {
        if !memory::is_alone() {
            return;
        }
        let _cap = memory::cap();
        let mut chunks = Chunks::default();
        let payload = Bytes::from(vec![0; 5 << 20]);
        // Returns the damage of a complete message.
        let mut add = |producer: i32, number: i32, count: i32, stated_bytes: Option<i32>| {
            let metadata = MessageMetadata {
                producer_name: producer.to_string(),
                uuid: Some(producer.to_string()),
                chunk_id: Some(number),
                num_chunks_from_msg: Some(count),
                total_chunk_msg_size: stated_bytes,
                ..Default::default()
            };
            let entry = Entry { id: EntryId(1, 0), metadata, payload: payload.clone(), damage: None };
            chunks.add(entry).map(|whole| whole.damage)
        };
        for (producer, count, stated_bytes) in [(-1, 2, Some(i32::MAX)), (-2, 120, None)] {
            let damage = (0..count).find_map(|number| add(producer, number, count, stated_bytes));
            assert!(damage.flatten().unwrap().contains("the limit is 256 MiB"));
        }
        assert!((0..120).all(|producer| add(producer, 0, 2, None).is_none()));
        assert_eq!(add(119, 1, 2, None), Some(None));
        assert_eq!(add(0, 1, 2, None), Some(Some(CROWDED_OUT.to_owned())));
    }
}

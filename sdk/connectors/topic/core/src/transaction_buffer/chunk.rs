//! Splits a writer's messages into encoded items, each small enough for one frame. A [`Chunk`] belongs to a
//! transaction, and carries its writer's epoch so that the buffer can reject a fenced writer. A [`Batch`] has no
//! transaction.

use ratified_protocol::{Epoch, TxnId};
use thiserror::Error;

use super::limits::Limits;
use crate::frame::{Data, EncodedItem, Item, Message};

/// The maximum size of an item without its messages: its kind, transaction id, epoch, index and message count.
pub(crate) const ITEM_OVERHEAD_BYTES: usize = 64;
/// The maximum size of a length prefix. It is a varint, and 5 bytes cover every length that fits in a frame.
const LENGTH_BYTES: usize = 5;

/// A message exceeds the size limit and was not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a message of {bytes} bytes, including key and headers, exceeds the topic's limit of {max_bytes}; split it")]
pub struct TooLarge {
    /// The limit, in bytes.
    pub max_bytes: usize,
    /// The size of the message, in bytes.
    pub bytes: usize,
}

/// Consecutive messages of a transaction, encoded as one item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    pub(crate) txn_id: TxnId,
    pub(crate) epoch: Epoch,
    pub(crate) index: u32,
    pub(crate) message_count: u64,
    pub(crate) encoded: EncodedItem,
}

impl Chunk {
    /// Returns the chunk's size in the log.
    pub const fn bytes(&self) -> usize {
        self.encoded.len()
    }
}

/// Messages without a transaction, encoded as one item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    pub(crate) encoded: EncodedItem,
}

impl Batch {
    /// Splits messages into as many batches as the limits require, in order.
    ///
    /// # Errors
    /// A message is too large for any batch.
    pub fn cut(messages: impl IntoIterator<Item = Message>, limits: &Limits) -> Result<Vec<Self>, TooLarge> {
        let encode = |messages| Self { encoded: Item::Plain(messages).encode() };
        let mut pending = PendingMessages::default();
        let mut batches = Vec::new();
        for message in messages {
            if let Some(full) = pending.push(message, limits)? {
                batches.push(encode(full));
            }
        }
        if let Some(rest) = pending.take() {
            batches.push(encode(rest));
        }
        Ok(batches)
    }
}

/// Splits the messages of one transaction into numbered [`Chunk`]s.
#[derive(Debug)]
pub struct Chunks {
    txn_id: TxnId,
    epoch: Epoch,
    limits: Limits,
    pending: PendingMessages,
    chunks: u32,
    messages: u64,
}

impl Chunks {
    /// Starts a transaction that has no messages yet.
    pub fn new(txn_id: TxnId, epoch: Epoch, limits: Limits) -> Self {
        Self { txn_id, epoch, limits, pending: PendingMessages::default(), chunks: 0, messages: 0 }
    }

    /// Adds a message. If it does not fit in the current chunk, returns that chunk and starts a new one.
    ///
    /// # Errors
    /// The message is too large. The messages added earlier are unaffected.
    pub fn push(&mut self, message: Message) -> Result<Option<Chunk>, TooLarge> {
        let full = self.pending.push(message, &self.limits)?;
        Ok(full.map(|messages| self.encode_chunk(messages)))
    }

    /// Finishes and returns the current chunk, or returns `None` if it has no messages.
    pub fn take(&mut self) -> Option<Chunk> {
        let messages = self.pending.take()?;
        Some(self.encode_chunk(messages))
    }

    /// Returns the number of chunks returned so far.
    pub const fn chunks(&self) -> u32 {
        self.chunks
    }

    /// Returns the total number of messages in the chunks returned so far.
    pub const fn messages(&self) -> u64 {
        self.messages
    }

    fn encode_chunk(&mut self, messages: Vec<Message>) -> Chunk {
        let Self { txn_id, epoch, .. } = *self;
        let index = self.chunks;
        let message_count = messages.len() as u64;
        self.chunks = self.chunks.saturating_add(1);
        self.messages = self.messages.saturating_add(message_count);
        let encoded = Item::Data(Data { txn_id, epoch, index, messages }).encode();
        Chunk { txn_id, epoch, index, message_count, encoded }
    }
}

impl Limits {
    /// Checks a message's size.
    ///
    /// # Errors
    /// The message does not fit in an item.
    pub fn check(&self, message: &Message) -> Result<(), TooLarge> {
        self.checked_bytes(message).map(drop)
    }

    fn checked_bytes(&self, message: &Message) -> Result<usize, TooLarge> {
        let bytes = max_encoded_bytes(message);
        let max_bytes = self.max_message_bytes();
        if bytes > max_bytes { Err(TooLarge { max_bytes, bytes }) } else { Ok(bytes) }
    }

    const fn max_message_bytes(&self) -> usize {
        self.max_item_bytes.saturating_sub(ITEM_OVERHEAD_BYTES)
    }
}

#[derive(Debug, Default)]
struct PendingMessages {
    messages: Vec<Message>,
    /// An upper bound on their encoded size.
    bytes: usize,
}

impl PendingMessages {
    /// Adds a message. If it does not fit with the earlier messages, removes and returns those.
    fn push(&mut self, message: Message, limits: &Limits) -> Result<Option<Vec<Message>>, TooLarge> {
        let bytes = limits.checked_bytes(&message)?;
        let is_full =
            self.bytes + bytes > limits.max_message_bytes() || self.messages.len() >= limits.max_item_messages;
        let full = if is_full { self.take() } else { None };
        self.messages.push(message);
        self.bytes += bytes;
        Ok(full)
    }

    fn take(&mut self) -> Option<Vec<Message>> {
        self.bytes = 0;
        let messages = std::mem::take(&mut self.messages);
        (!messages.is_empty()).then_some(messages)
    }
}

fn max_encoded_bytes(message: &Message) -> usize {
    let key = message.key.as_ref().map_or(0, |key| key.len() + LENGTH_BYTES);
    let headers: usize = message.headers.iter().map(|(name, value)| name.len() + value.len() + 2 * LENGTH_BYTES).sum();
    // In order: whether there is a key, the key, the number of headers, the headers, and the payload with its length.
    1 + key + LENGTH_BYTES + headers + LENGTH_BYTES + message.payload.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{Frame, FrameWriter, tests::frame_id};

    fn limits() -> Limits {
        Limits::of_log(1 << 20)
    }

    fn chunks() -> Chunks {
        let txn_id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
        Chunks::new(txn_id, Epoch::FIRST, limits())
    }

    /// Returns the largest payload of a message without key and headers. `max_encoded_bytes` adds 11 bytes to such a
    /// payload: 1 to say that there is no key, 5 for the number of headers, and 5 for the payload's length.
    fn max_payload_bytes() -> usize {
        limits().max_item_bytes - ITEM_OVERHEAD_BYTES - 11
    }

    #[test]
    fn largest_message_is_accepted_and_a_larger_one_is_rejected_without_affecting_the_chunk() {
        let mut chunks = chunks();
        // A small message starts chunk 0. A message that is one byte over the limit is then rejected.
        assert_eq!(chunks.push(Message::new(vec![1; 9])), Ok(None));
        let max_bytes = limits().max_item_bytes - ITEM_OVERHEAD_BYTES;
        let bytes = max_bytes + 1;
        assert_eq!(chunks.push(Message::new(vec![1; max_payload_bytes() + 1])), Err(TooLarge { max_bytes, bytes }));
        // The largest allowed message needs a chunk of its own, so this returns chunk 0, still with its one message.
        let full = chunks.push(Message::new(vec![1; max_payload_bytes()])).unwrap().unwrap();
        let largest = chunks.take().unwrap();
        assert_eq!((full.index, full.message_count, largest.index, largest.message_count), (0, 1, 1, 1));
        assert!(largest.bytes() <= limits().max_item_bytes, "{}", largest.bytes());
        // Nothing is pending, and the totals exclude the rejected message.
        assert_eq!((chunks.take(), chunks.chunks(), chunks.messages()), (None, 2, 2));
    }

    #[test]
    fn empty_headers_count_towards_the_size_of_a_message() {
        let with_headers = |count| Message { headers: vec![Default::default(); count], ..Message::new("") };
        assert_eq!(limits().check(&with_headers(26_206)), Ok(()));
        assert_eq!(limits().check(&with_headers(26_207)), Err(TooLarge { max_bytes: 262_080, bytes: 262_081 }));
    }

    #[test]
    fn a_chunk_is_full_at_4096_messages() {
        let mut chunks = chunks();
        for _ in 0..4096 {
            assert_eq!(chunks.push(Message::new("")), Ok(None));
        }
        // Message 4097 does not fit, so `push` returns the full chunk. That message starts the next chunk.
        assert_eq!(chunks.push(Message::new("")).unwrap().map(|chunk| chunk.message_count), Some(4096));
        assert_eq!(chunks.take().map(|chunk| chunk.message_count), Some(1));
    }

    #[test]
    fn messages_without_a_transaction_are_split_into_batches_in_order() {
        let messages = (0..5000_u32).map(|n| Message::new(n.to_be_bytes().to_vec()));
        let batches = Batch::cut(messages.clone(), &limits()).unwrap();
        // A batch holds at most 4096 messages.
        assert_eq!(batches.len(), 2);
        // To decode a batch, wrap it in a frame.
        let mut read = Vec::new();
        for batch in batches {
            let mut writer = FrameWriter::new(frame_id(1), None, None);
            writer.push(&batch.encoded);
            let [Item::Plain(messages)] = &Frame::decode(&writer.finish()).unwrap().items[..] else { panic!() };
            read.extend(messages.clone());
        }
        assert_eq!(read, messages.collect::<Vec<_>>());
        assert_eq!(Batch::cut([], &limits()), Ok(Vec::new()));
    }
}

//! Messages, gathered until an item is full.

use ratified_protocol::{Epoch, TxnId};
use thiserror::Error;

use super::limits::Limits;
use crate::frame::{Data, EncodedItem, Item, Message};

/// What an item has beside its messages, at most: its kind, an id, an epoch, an index, a count.
pub(crate) const ITEM_OVERHEAD_BYTES: usize = 64;
/// What a length takes, at most, of anything that fits a frame.
const LENGTH_BYTES: usize = 5;

/// A message exceeds the size limit and was not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a message of {bytes} bytes, including key and headers, exceeds the topic's limit of {max_bytes}; split it")]
pub struct TooLarge {
    /// How long it may be.
    pub max_bytes: usize,
    /// How long it is.
    pub bytes: usize,
}

/// A part of a transaction, ready to be appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    pub(crate) txn_id: TxnId,
    pub(crate) epoch: Epoch,
    pub(crate) index: u32,
    pub(crate) message_count: u64,
    pub(crate) encoded: EncodedItem,
}

impl Chunk {
    /// How many bytes it takes in the log.
    pub const fn bytes(&self) -> usize {
        self.encoded.len()
    }
}

/// Messages without a transaction, ready to be appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    pub(crate) encoded: EncodedItem,
}

impl Batch {
    /// Cuts messages into as many batches as they need.
    ///
    /// # Errors
    /// One fits none.
    pub fn cut(messages: impl IntoIterator<Item = Message>, limits: &Limits) -> Result<Vec<Self>, TooLarge> {
        let (mut filling, mut batches) = (Filling::default(), Vec::new());
        let batch = |messages| Self { encoded: Item::Plain(messages).encode() };
        for message in messages {
            batches.extend(filling.push(message, limits)?.map(batch));
        }
        batches.extend(filling.take().map(batch));
        Ok(batches)
    }
}

/// The messages of a transaction on their way into chunks.
#[derive(Debug)]
pub struct Chunks {
    txn_id: TxnId,
    epoch: Epoch,
    limits: Limits,
    filling: Filling,
    chunks: u32,
    messages: u64,
}

impl Chunks {
    /// Of a transaction without messages.
    pub fn new(txn_id: TxnId, epoch: Epoch, limits: Limits) -> Self {
        Self { txn_id, epoch, limits, filling: Filling::default(), chunks: 0, messages: 0 }
    }

    /// Adds a message, and returns the previous chunk if that is full.
    ///
    /// # Errors
    /// The message is too large.
    pub fn push(&mut self, message: Message) -> Result<Option<Chunk>, TooLarge> {
        let full = self.filling.push(message, &self.limits)?;
        Ok(full.map(|messages| self.chunk(messages)))
    }

    /// The last, partial chunk.
    pub fn take(&mut self) -> Option<Chunk> {
        let messages = self.filling.take()?;
        Some(self.chunk(messages))
    }

    /// How many chunks were made.
    pub const fn chunks(&self) -> u32 {
        self.chunks
    }

    /// How many messages they have together.
    pub const fn messages(&self) -> u64 {
        self.messages
    }

    fn chunk(&mut self, messages: Vec<Message>) -> Chunk {
        let (txn_id, epoch, index, count) = (self.txn_id, self.epoch, self.chunks, messages.len() as u64);
        self.chunks = self.chunks.saturating_add(1);
        self.messages = self.messages.saturating_add(count);
        let encoded = Item::Data(Data { txn_id, epoch, index, messages }).encode();
        Chunk { txn_id, epoch, index, message_count: count, encoded }
    }
}

impl Limits {
    /// Checks a message's size.
    ///
    /// # Errors
    /// The message does not fit in an item.
    pub fn check(&self, message: &Message) -> Result<(), TooLarge> {
        Filling::default().push(message.clone(), self).map(drop)
    }
}

#[derive(Debug, Default)]
struct Filling {
    messages: Vec<Message>,
    bytes: usize,
}

impl Filling {
    fn push(&mut self, message: Message, limits: &Limits) -> Result<Option<Vec<Message>>, TooLarge> {
        let (bytes, max_bytes) =
            (max_encoded_bytes(&message), limits.max_item_bytes.saturating_sub(ITEM_OVERHEAD_BYTES));
        if bytes > max_bytes {
            return Err(TooLarge { max_bytes, bytes });
        }
        let is_full = self.bytes + bytes > max_bytes || self.messages.len() >= limits.max_item_messages;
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
    1 + key + LENGTH_BYTES + headers + LENGTH_BYTES + message.payload.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Frame;

    fn limits() -> Limits {
        Limits::of_log(1 << 20)
    }

    fn chunks() -> Chunks {
        let txn_id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
        Chunks::new(txn_id, Epoch::FIRST, limits())
    }

    /// What a message may have as its payload alone.
    fn largest() -> usize {
        limits().max_item_bytes - ITEM_OVERHEAD_BYTES - 11
    }

    #[test]
    fn a_message_is_taken_up_to_its_bound_and_one_beyond_it_leaves_the_others_alone() {
        let mut chunks = chunks();
        assert_eq!(chunks.push(Message::new(vec![1; 9])), Ok(None));
        let (bytes, max_bytes) =
            (limits().max_item_bytes - ITEM_OVERHEAD_BYTES + 1, limits().max_item_bytes - ITEM_OVERHEAD_BYTES);
        assert_eq!(chunks.push(Message::new(vec![1; largest() + 1])), Err(TooLarge { max_bytes, bytes }));
        let full = chunks.push(Message::new(vec![1; largest()])).unwrap().unwrap();
        let largest = chunks.take().unwrap();
        assert_eq!((full.index, full.message_count, largest.index, largest.message_count), (0, 1, 1, 1));
        assert!(largest.bytes() <= limits().max_item_bytes, "{}", largest.bytes());
        assert_eq!((chunks.take(), chunks.chunks(), chunks.messages()), (None, 2, 2));
    }

    #[test]
    fn a_chunk_is_full_at_4096_messages() {
        let mut chunks = chunks();
        for _ in 0..4096 {
            assert_eq!(chunks.push(Message::new("")), Ok(None));
        }
        assert_eq!(chunks.push(Message::new("")).unwrap().map(|chunk| chunk.message_count), Some(4096));
        assert_eq!(chunks.take().map(|chunk| chunk.message_count), Some(1));
    }

    #[test]
    fn messages_without_transaction_are_cut_in_order() {
        let messages = (0..5000_u32).map(|n| Message::new(n.to_be_bytes().to_vec()));
        let batches = Batch::cut(messages.clone(), &limits()).unwrap();
        assert_eq!(batches.len(), 2);
        let mut read = Vec::new();
        for batch in batches {
            let mut out = crate::frame::FrameWriter::new(crate::frame::tests::id(1), None, None);
            out.push(&batch.encoded);
            let [Item::Plain(messages)] = &Frame::decode(&out.finish()).unwrap().items[..] else { panic!() };
            read.extend(messages.clone());
        }
        assert_eq!(read, messages.collect::<Vec<_>>());
        assert_eq!(Batch::cut([], &limits()), Ok(Vec::new()));
    }
}

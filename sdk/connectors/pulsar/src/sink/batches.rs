//! Collects the messages of one partition into entries.
//!
//! A broker dispatches a whole entry by one key. For Key_Shared subscriptions, each key therefore gets its own batches.
//! Other topics keep the order of all messages. Their entries share one key, in case such a subscription is added.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use magnetar_proto::pb::MessageMetadata;
use prost::Message as _;

use super::encoding::Envelope;
use crate::{schema::version_bytes, wire::batch};

/// The Java client's default.
const MAX_BATCH_BYTES: usize = 128 << 10;
/// The size of an entry's own metadata, apart from its keys.
const ENTRY_OVERHEAD_BYTES: usize = 256;

#[derive(Clone, Default)]
pub(super) struct Batch {
    pub(super) metadata: MessageMetadata,
    pub(super) payload: Vec<u8>,
    pub(super) count: usize,
    /// The first message's size beside the payload, and its schema version.
    overhead_bytes: usize,
    version: Option<u64>,
}

#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) messages: usize,
    pub(super) entry_bytes: usize,
    pub(super) is_by_key: bool, // Each `sticky_key` (the ordering key, or else the partition key) gets its own batches.
}

#[derive(Default)]
pub(super) struct Batches {
    /// The key of the entries that mix keys.
    shared_key: Bytes,
    open: Batch,
    by_key: HashMap<Bytes, Batch>,
    /// In the order in which they must be sent.
    pub(super) full: VecDeque<Batch>,
}

/// The most bytes that a message takes in an entry of its own.
pub(super) fn entry_bytes(envelope: &Envelope, value: &[u8]) -> usize {
    value.len() + 2 * envelope.metadata.encoded_len() + ENTRY_OVERHEAD_BYTES
}

impl Batches {
    pub(super) fn new(partition: usize) -> Self {
        Self { shared_key: format!("ratified-{partition}").into(), ..Self::default() }
    }

    /// Returns the memory that this adds.
    pub(super) fn push(
        &mut self,
        envelope: &mut Envelope,
        value: &[u8],
        version: Option<u64>,
        limits: Limits,
    ) -> usize {
        let batch = match envelope.sticky_key().filter(|_| limits.is_by_key) {
            Some(key) => self.by_key.entry(Bytes::copy_from_slice(key)).or_default(),
            None => &mut self.open,
        };
        let bytes = batch.payload.len() + batch.overhead_bytes + entry_bytes(envelope, value);
        // A delay and a schema version belong to a whole entry.
        let needs_new_entry =
            batch.version != version || envelope.deliver_at.is_some() || batch.metadata.deliver_at_time.is_some();
        let is_full = batch.count >= limits.messages || bytes > MAX_BATCH_BYTES.min(limits.entry_bytes);
        if batch.count > 0 && (needs_new_entry || is_full) {
            self.full.push_back(std::mem::take(batch));
        }
        let before = batch.bytes();
        if batch.count == 0 {
            batch.metadata = MessageMetadata {
                partition_key: envelope.metadata.partition_key.clone(),
                partition_key_b64_encoded: envelope.metadata.partition_key_b64_encoded,
                ordering_key: envelope.metadata.ordering_key.clone().filter(|_| limits.is_by_key),
                schema_version: version.map(version_bytes),
                deliver_at_time: envelope.deliver_at.map(|time| time.try_into().unwrap_or(i64::MAX)),
                ..Default::default()
            };
            batch.overhead_bytes = batch.metadata.encoded_len();
            batch.version = version;
        }
        if !limits.is_by_key && batch.metadata.ordering_key.is_none() && envelope.sticky_key().is_some() {
            batch.metadata.ordering_key = Some(self.shared_key.clone());
        }
        batch::append(&mut batch.payload, &mut envelope.metadata, value);
        batch.count += 1;
        batch.bytes() - before
    }

    pub(super) fn close(&mut self) {
        let open = [std::mem::take(&mut self.open)].into_iter().chain(std::mem::take(&mut self.by_key).into_values());
        self.full.extend(open.filter(|batch| batch.count > 0));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.count == 0 && self.by_key.is_empty() && self.full.is_empty()
    }
}

impl Batch {
    /// A batch that takes no more messages.
    pub(super) fn closed(metadata: MessageMetadata, payload: Vec<u8>, count: usize) -> Self {
        Self { overhead_bytes: metadata.encoded_len(), metadata, payload, count, version: None }
    }

    /// Its memory, roughly.
    pub(super) fn bytes(&self) -> usize {
        if self.count == 0 { 0 } else { self.payload.len() + self.overhead_bytes + size_of::<Self>() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PulsarMessage;

    fn batches(is_by_key: bool, messages: &[(&str, Option<u64>, Option<u64>)]) -> Vec<(usize, Option<Bytes>)> {
        let mut batches = Batches::new(3);
        for (key, deliver_at, version) in messages {
            let mut envelope = Envelope { deliver_at: *deliver_at, ..Envelope::of(&PulsarMessage::new("").key(*key)) };
            batches.push(&mut envelope, b"v", *version, Limits { messages: 10, entry_bytes: 1 << 20, is_by_key });
        }
        batches.close();
        batches.full.into_iter().map(|batch| (batch.count, batch.metadata.ordering_key)).collect()
    }

    #[test]
    fn an_entry_has_one_key_to_dispatch_by_and_one_delay_and_schema() {
        let alternating = ["a", "b", "a", "b"].map(|key| (key, None, None));
        assert_eq!(batches(true, &alternating), [(2, None), (2, None)]);
        assert_eq!(batches(false, &alternating), [(4, Some("ratified-3".into()))]);
        let mixed =
            [("a", None, None), ("a", Some(9), None), ("a", None, None), ("a", None, Some(0)), ("a", None, Some(0))];
        assert_eq!(Vec::from_iter(batches(true, &mixed).into_iter().map(|(count, _)| count)), [1, 1, 1, 2]);
    }
}

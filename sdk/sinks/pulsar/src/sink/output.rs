//! Batches the rows of a transaction by partition, and sends them.

use std::{collections::VecDeque, sync::Arc};

use futures_util::future::try_join_all;
use magnetar_proto::pb::{MessageMetadata, SingleMessageMetadata};
use prost::Message as _;
use ratified_runtime::SinkError;
use tokio::time::Instant;

use super::Settings;
use crate::{
    error::Result,
    topic::Topic,
    wire::{Client, Coordinators, Producer, Receipt, TxnId, batch},
};

/// The Java client's default.
const MAX_BATCH_BYTES: usize = 128 << 10;
/// Each for all partitions together.
const MAX_BUFFERED_BYTES: usize = 8 << 20;
const MAX_UNCONFIRMED_BYTES: usize = 8 << 20;
/// The size of an entry's own metadata, apart from its key.
const ENTRY_OVERHEAD_BYTES: usize = 256;

struct Partition {
    topic: Topic,
    producer: Producer,
    /// Whether the transaction's coordinator knows of this partition.
    is_added: bool,
    payload: Vec<u8>,
    /// The entry's metadata, with the key of its first message.
    metadata: MessageMetadata,
    count: usize,
}

/// The producers of all partitions. They serve one transaction at a time, and are reused after it has committed.
pub(super) struct Output {
    partitions: Vec<Partition>,
    /// Takes messages without a key until its batch is full.
    sticky: usize,
    buffered_bytes: usize,
    unconfirmed: VecDeque<(usize, Receipt)>,
    unconfirmed_bytes: usize,
    pub(super) listed_at: Instant,
}

/// What sending needs besides the producers.
#[derive(Clone, Copy)]
pub(super) struct Sending<'a> {
    pub(super) settings: &'a Settings,
    pub(super) coordinators: &'a Arc<Coordinators>,
    pub(super) txn: TxnId,
}

impl Output {
    pub(super) fn new() -> Self {
        let (partitions, buffered_bytes, unconfirmed, unconfirmed_bytes) = Default::default();
        let sticky = uuid::Uuid::new_v4().as_fields().1.into();
        Self { partitions, sticky, buffered_bytes, unconfirmed, unconfirmed_bytes, listed_at: Instant::now() }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.partitions.is_empty() && self.partitions.iter().all(|partition| partition.producer.is_open())
    }

    /// Opens the partitions that have no producer yet.
    pub(super) async fn discover(&mut self, client: &Client, topic: &Topic) -> Result<()> {
        let open = |topic: Topic| async move {
            let (producer, (is_added, payload, metadata, count)) =
                (Producer::open(client, &topic).await?, Default::default());
            Result::<_>::Ok(Partition { topic, producer, is_added, payload, metadata, count })
        };
        let added = client.partitions(topic).await?.into_iter().skip(self.partitions.len());
        self.partitions.extend(try_join_all(added.map(open)).await?);
        self.listed_at = Instant::now();
        Ok(())
    }

    /// Returns the partition whose batch must be sent before this message fits, or else adds the message.
    pub(super) fn push(
        &mut self,
        settings: &Settings,
        metadata: &mut SingleMessageMetadata,
        value: &[u8],
    ) -> Result<Option<usize>, SinkError> {
        let count = self.partitions.len();
        let index = metadata
            .partition_key
            .as_ref()
            .map_or(self.sticky % count.max(1), |key| settings.hashing.partition(key, count));
        if self.buffered_bytes >= MAX_BUFFERED_BYTES {
            return Ok(self
                .partitions
                .iter()
                .enumerate()
                .max_by_key(|(_, partition)| partition.payload.len())
                .map(|(index, _)| index));
        }
        let partition =
            self.partitions.get_mut(index).ok_or_else(|| SinkError::unusable("the topic has no partitions"))?;
        let (bytes, limit) =
            (value.len() + 2 * metadata.encoded_len() + ENTRY_OVERHEAD_BYTES, partition.producer.max_message_bytes());
        if bytes > limit {
            let why = format!(
                "a message of {bytes} bytes, with its metadata, exceeds the broker's maxMessageSize of {limit}"
            );
            return Err(SinkError::invalid_record(why));
        }
        let is_other_key = || {
            settings.batches_by_key
                && (&partition.metadata.partition_key, &partition.metadata.ordering_key)
                    != (&metadata.partition_key, &metadata.ordering_key)
        };
        let entry_bytes = partition.payload.len() + bytes + partition.metadata.encoded_len();
        if partition.count > 0
            && (partition.count >= settings.batch_messages
                || entry_bytes > MAX_BATCH_BYTES.min(limit)
                || is_other_key())
        {
            return Ok(Some(index));
        }
        if partition.count == 0 {
            partition.metadata = MessageMetadata {
                partition_key: metadata.partition_key.clone(),
                partition_key_b64_encoded: metadata.partition_key_b64_encoded,
                ordering_key: metadata.ordering_key.clone(),
                ..Default::default()
            };
        }
        let before = partition.payload.len();
        batch::append(&mut partition.payload, metadata, value);
        partition.count += 1;
        self.buffered_bytes += partition.payload.len() - before;
        Ok(None)
    }

    pub(super) async fn send(
        &mut self,
        index: usize,
        Sending { settings, coordinators, txn }: Sending<'_>,
    ) -> Result<()> {
        if self.partitions.get(index).is_some_and(|partition| !partition.is_added) {
            let new = self.partitions.iter_mut().filter(|partition| partition.count > 0 && !partition.is_added);
            let add = |partition: &mut Partition| {
                partition.is_added = true;
                partition.topic.to_string()
            };
            coordinators.add_partitions(txn, new.map(add).collect()).await?;
        }
        self.sticky += usize::from(index == self.sticky % self.partitions.len());
        let Some(Partition { producer, payload, metadata, count, .. }) = self.partitions.get_mut(index) else {
            return Ok(());
        };
        let (payload, mut metadata) = (std::mem::take(payload), std::mem::take(metadata));
        let compressed = settings.compression.apply(&payload);
        metadata.num_messages_in_batch = Some(std::mem::take(count) as i32);
        (metadata.uncompressed_size, metadata.compression) =
            (Some(payload.len() as u32), compressed.as_ref().map(|(kind, _)| (*kind).into()));
        let receipt =
            producer.send(Some(txn), metadata, compressed.as_ref().map_or(&payload, |(_, compressed)| compressed));
        // The broker stops reading a connection with too many entries in flight, so small ones count for more.
        let weight = payload.len().max(4096);
        self.unconfirmed.push_back((weight, receipt));
        (self.buffered_bytes, self.unconfirmed_bytes) =
            (self.buffered_bytes - payload.len(), self.unconfirmed_bytes + weight);
        self.confirm(MAX_UNCONFIRMED_BYTES).await
    }

    /// Sends every batch, and waits until all are stored.
    pub(super) async fn flush(&mut self, sending: Sending<'_>) -> Result<()> {
        while let Some(index) = self.partitions.iter().position(|partition| partition.count > 0) {
            self.send(index, sending).await?;
        }
        self.confirm(0).await
    }

    async fn confirm(&mut self, max_bytes: usize) -> Result<()> {
        while self.unconfirmed_bytes > max_bytes
            && let Some((bytes, receipt)) = self.unconfirmed.pop_front()
        {
            receipt.wait().await.map_err(|error| error.during("cannot store a batch in Pulsar"))?;
            self.unconfirmed_bytes -= bytes;
        }
        Ok(())
    }

    /// Prepares for the next transaction.
    pub(super) fn reset(&mut self) {
        self.partitions.iter_mut().for_each(|partition| partition.is_added = false);
    }
}

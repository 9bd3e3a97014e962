//! The producers of the output topic.

use std::{collections::VecDeque, sync::Arc};

use futures_util::future::try_join_all;
use ratified_runtime::SinkError;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    Settings,
    batches::{Batch, Batches, Limits, entry_bytes},
    encoding::{Envelope, TopicSchema},
    manifest::Span,
};
use crate::{
    PulsarSchema,
    error::{Error, Result},
    topic::Topic,
    wire::{Client, Coordinators, Producer, Receipt, TxnId},
};

/// These limits apply to all partitions together.
const MAX_BUFFERED_BYTES: usize = 8 << 20;
const MAX_UNCONFIRMED_BYTES: usize = 8 << 20;
/// The repair of a larger transaction reads its rows back from the broker.
const MAX_RETAINED_BYTES: usize = 16 << 20;

struct Partition {
    topic: Topic,
    producer: Producer,
    /// When the broker created it. It cannot be deleted while the producer is open.
    created: Option<u64>,
    /// Whether the transaction's coordinator knows of this partition.
    is_added: bool,
    batches: Batches,
    /// The transaction's stored entries.
    span: Option<Span>,
}

/// The partitions' producers and batches. They serve one transaction at a time, and are reused after its commit.
pub(super) struct Output {
    partitions: Vec<Partition>,
    pub(super) schema: Option<Arc<TopicSchema>>,
    /// The versions of the other schemas that were offered to the broker; `None` if it has rejected one.
    registered: Vec<(PulsarSchema, Option<u64>)>,
    /// Whether the sink has tried to derive a schema from its records.
    pub(super) has_inferred: bool,
    /// Whether the broker has accepted a producer without the topic's schema.
    accepts_any: bool,
    pub(super) has_key_shared: bool,
    /// Modulo the number of partitions, the one that takes messages without a key until its batch is full.
    sticky: usize,
    /// The partitions that have full batches.
    ready: Vec<usize>,
    buffered_bytes: usize,
    /// The partition, weight and receipt of each entry in flight.
    unconfirmed: VecDeque<(usize, usize, Receipt)>,
    unconfirmed_bytes: usize,
    /// Every batch of the transaction with its partition, or none if they are too large.
    pub(super) sent: Vec<(usize, Batch)>,
    sent_bytes: usize,
    pub(super) listed_at: Instant,
}

/// What sending needs besides the producers.
#[derive(Clone, Copy)]
pub(super) struct Sending<'a> {
    pub(super) settings: &'a Settings,
    pub(super) coordinators: &'a Arc<Coordinators>,
    pub(super) txn: TxnId,
    pub(super) deadline: Instant,
}

impl Sending<'_> {
    /// A broker stores a message even if its transaction has timed out, and may deliver it once it has forgotten that.
    pub(super) fn check_deadline(&self) -> Result<()> {
        if Instant::now() < self.deadline {
            return Ok(());
        }
        Err(Error::Unavailable(format!("Pulsar transaction {} is too close to its timeout", self.txn)))
    }
}

impl Output {
    pub(super) fn new() -> Self {
        Self {
            partitions: Vec::new(),
            schema: None,
            registered: Vec::new(),
            has_inferred: false,
            accepts_any: false,
            has_key_shared: false,
            sticky: uuid::Uuid::new_v4().as_fields().1.into(),
            ready: Vec::new(),
            buffered_bytes: 0,
            unconfirmed: VecDeque::new(),
            unconfirmed_bytes: 0,
            sent: Vec::new(),
            sent_bytes: 0,
            listed_at: Instant::now(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.partitions.is_empty() && self.partitions.iter().all(|partition| partition.producer.is_open())
    }

    /// Opens the partitions that have no producer yet, and looks for a schema and for Key_Shared subscriptions.
    pub(super) async fn discover(&mut self, client: &Client, settings: &Settings) -> Result<()> {
        let topic = &settings.topic;
        let partitions = client.partitions(topic).await?;
        if self.schema.as_ref().is_none_or(|known| known.schema.is_inferred()) {
            let found = match &settings.schema {
                Some(schema) => Some((None, schema.clone())),
                None => client.schema(topic, None).await?.map(|(version, schema)| (Some(version), schema)),
            };
            self.schema = match found {
                Some((version, schema)) => {
                    // A raw sink encodes nothing, so it can write with any type of schema.
                    if !settings.is_raw {
                        schema.require_supported(topic)?;
                    }
                    Some(Arc::new(TopicSchema::new(version, schema, topic)?))
                }
                None => None,
            };
        }
        let schema = self.schema.as_ref().map(|known| &known.schema);
        let open = |(index, topic): (usize, Topic)| async move {
            let producer = Producer::open(client, &topic, schema).await?;
            let stats = client.admin.statistics(&topic, "stats").await?.unwrap_or_default();
            let created = stats.get("topicCreationTimeStamp").and_then(Value::as_u64).filter(|time| *time > 0);
            let partition =
                Partition { topic, producer, created, is_added: false, batches: Batches::new(index), span: None };
            Result::<_>::Ok((partition, has_key_shared(&stats)))
        };
        let added = try_join_all(partitions.into_iter().enumerate().skip(self.partitions.len()).map(open)).await?;
        if let Some(first) = self.partitions.first().filter(|_| !self.has_key_shared) {
            let stats = client.admin.statistics(&first.topic, "stats").await;
            self.has_key_shared = stats.is_ok_and(|stats| stats.as_ref().is_some_and(has_key_shared));
        }
        self.has_key_shared |= added.iter().any(|(_, has_key_shared)| *has_key_shared);
        self.partitions.extend(added.into_iter().map(|(partition, _)| partition));
        if let Some((known, first)) = self.schema.as_mut().and_then(Arc::get_mut).zip(self.partitions.first()) {
            known.version = known.version.or(first.producer.schema_version);
        }
        self.listed_at = Instant::now();
        Ok(())
    }

    /// When each partition was created, if the admin API says.
    pub(super) fn creation_times(&self) -> Option<Vec<u64>> {
        self.partitions.iter().map(|partition| partition.created).collect()
    }

    pub(super) fn written(&self) -> impl Iterator<Item = usize> {
        self.partitions.iter().enumerate().filter(|(_, partition)| partition.is_added).map(|(index, _)| index)
    }

    /// Complete after a [`flush`](Self::flush).
    pub(super) fn spans(&self) -> Vec<Span> {
        self.partitions.iter().filter_map(|partition| partition.span).collect()
    }

    /// The topic's version of a schema. One that `is_optional` may be rejected.
    pub(super) async fn register(
        &mut self,
        client: &Client,
        schema: &PulsarSchema,
        is_optional: bool,
    ) -> Result<Option<u64>> {
        if let Some((_, version)) = self.registered.iter().find(|(known, _)| known == schema) {
            return Ok(*version);
        }
        let Some(first) = self.partitions.first() else { return Ok(None) };
        let version = match client.register(&first.topic, schema).await {
            Err(error) if is_optional && !error.is_temporary() => {
                tracing::info!(%error, "writing without that schema");
                None
            }
            registered => registered?,
        };
        self.registered.push((schema.clone(), version));
        Ok(version)
    }

    /// The program did not request the derived schema, so records that do not fit go without it if the broker allows.
    pub(super) async fn do_without_schema(&mut self, client: &Client) -> Result<()> {
        let Some(first) = self.partitions.first().filter(|_| self.schema.is_some() && !self.accepts_any) else {
            return Ok(());
        };
        let unfit =
            format!("the records do not fit the JSON schema that a sink has derived for {}", first.topic.whole());
        let remedy = "correct them, set PulsarSink::schema, or delete the topic's schema";
        match Producer::open(client, &first.topic, None).await {
            Err(error) if error.is_temporary() => return Err(error),
            Err(error) => return Err(Error::Permanent(format!("{unfit}; {remedy}. The broker enforces it: {error}"))),
            Ok(_) => tracing::warn!("{unfit}, so they have no schema and typed consumers may fail; {remedy}"),
        }
        self.accepts_any = true;
        Ok(())
    }

    /// Adds a message to a batch. Returns whether it is time to [send](Self::send).
    pub(super) fn push(
        &mut self,
        settings: &Settings,
        envelope: &mut Envelope,
        value: &[u8],
        version: Option<u64>,
    ) -> Result<bool, SinkError> {
        let count = self.partitions.len().max(1);
        let key = envelope.metadata.partition_key.as_ref();
        let index = key.map_or(self.sticky % count, |key| settings.hashing.partition(key, count));
        let partition =
            self.partitions.get_mut(index).ok_or_else(|| SinkError::unusable("the topic has no partitions"))?;
        let bytes = entry_bytes(envelope, value);
        let limit = partition.producer.max_message_bytes();
        if bytes > limit {
            let why = format!(
                "a message of {bytes} bytes, with its metadata, exceeds the broker's maxMessageSize of {limit}"
            );
            return Err(SinkError::invalid_record(why));
        }
        let is_by_key = settings.batches_by_key.unwrap_or(self.has_key_shared);
        let limits = Limits { messages: settings.batch_messages, entry_bytes: limit, is_by_key };
        self.buffered_bytes += partition.batches.push(envelope, value, version, limits);
        if !partition.batches.full.is_empty() {
            self.ready.push(index);
            if index == self.sticky % count {
                self.sticky += 1;
            }
        }
        if self.buffered_bytes >= MAX_BUFFERED_BYTES {
            self.close_batches();
        }
        Ok(!self.ready.is_empty())
    }

    fn close_batches(&mut self) {
        self.partitions.iter_mut().for_each(|partition| partition.batches.close());
        self.ready = (0..self.partitions.len()).collect();
    }

    pub(super) async fn send(&mut self, sending: Sending<'_>) -> Result<()> {
        while let Some(index) = self.ready.pop() {
            if self.partitions.get(index).is_some_and(|partition| !partition.is_added && !partition.batches.is_empty())
            {
                self.add_partitions(sending).await?;
            }
            while let Some(partition) = self.partitions.get_mut(index)
                && let Some(batch) = partition.batches.full.pop_front()
            {
                sending.check_deadline()?;
                self.buffered_bytes -= batch.bytes();
                // The broker stops reading a connection with too many entries in flight, so small ones count for more.
                let weight = batch.payload.len().max(4096);
                self.unconfirmed.push_back((index, weight, send_batch(&mut partition.producer, &batch, sending)));
                self.unconfirmed_bytes += weight;
                self.retain(index, batch);
                self.confirm(sending.settings, MAX_UNCONFIRMED_BYTES).await?;
            }
        }
        Ok(())
    }

    fn retain(&mut self, index: usize, batch: Batch) {
        self.sent_bytes += batch.bytes();
        if self.sent_bytes <= MAX_RETAINED_BYTES {
            self.sent.push((index, batch));
        } else {
            self.sent.clear();
        }
    }

    /// Sends a batch of an earlier transaction to the same partition.
    pub(super) async fn resend(&mut self, index: usize, batch: Batch, sending: Sending<'_>) -> Result<()> {
        let missing = || Error::Unavailable(format!("{} has no partition {index}", sending.settings.topic));
        self.buffered_bytes += batch.bytes();
        self.partitions.get_mut(index).ok_or_else(missing)?.batches.full.push_back(batch);
        self.ready.push(index);
        self.send(sending).await
    }

    async fn add_partitions(&mut self, sending: Sending<'_>) -> Result<()> {
        sending.check_deadline()?;
        let new = self.partitions.iter_mut().filter(|partition| !partition.is_added && !partition.batches.is_empty());
        let add = |partition: &mut Partition| {
            partition.is_added = true;
            partition.topic.to_string()
        };
        sending.coordinators.add_partitions(sending.txn, new.map(add).collect()).await
    }

    /// Sends every batch, and waits until all are stored.
    pub(super) async fn flush(&mut self, sending: Sending<'_>) -> Result<()> {
        self.close_batches();
        self.send(sending).await?;
        self.confirm(sending.settings, 0).await
    }

    /// Waits for the broker's receipts until at most `max_bytes` are in flight.
    async fn confirm(&mut self, settings: &Settings, max_bytes: usize) -> Result<()> {
        while self.unconfirmed_bytes > max_bytes
            && let Some((index, bytes, receipt)) = self.unconfirmed.pop_front()
        {
            let id = receipt.wait().await.map_err(|error| error.during("cannot store a batch in Pulsar"))?;
            self.unconfirmed_bytes -= bytes;
            if let Some(Partition { topic, span, .. }) = self.partitions.get_mut(index) {
                let partition = (*topic != settings.topic).then_some(index);
                let span = span.get_or_insert(Span { partition, first: id, last: id, entries: 0 });
                span.last = id;
                span.entries += 1;
            }
        }
        Ok(())
    }

    pub(super) fn reset(&mut self) {
        for partition in &mut self.partitions {
            partition.is_added = false;
            partition.span = None;
        }
        self.sent.clear();
        self.sent_bytes = 0;
    }
}

fn send_batch(
    producer: &mut Producer,
    Batch { metadata, payload, count, .. }: &Batch,
    sending: Sending<'_>,
) -> Receipt {
    let compressed = sending.settings.compression.apply(payload);
    let mut metadata = metadata.clone();
    metadata.num_messages_in_batch = Some(*count as i32);
    metadata.uncompressed_size = Some(payload.len() as u32);
    metadata.compression = compressed.as_ref().map(|(kind, _)| (*kind).into());
    producer.send(Some(sending.txn), metadata, compressed.as_ref().map_or(payload, |(_, compressed)| compressed))
}

fn has_key_shared(stats: &Value) -> bool {
    let mut subscriptions = stats.get("subscriptions").and_then(Value::as_object).into_iter().flatten();
    subscriptions.any(|(_, subscription)| subscription.get("type").is_some_and(|kind| kind == "Key_Shared"))
}

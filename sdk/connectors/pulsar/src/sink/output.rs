//! Writes a transaction's messages to the partitions of the output topic, for `transactions.rs` and `repair.rs`.
//!
//! `push` adds a message to a batch, `send` sends the full batches, and `flush` sends the rest and awaits the broker's
//! receipts. Sent batches are *retained* for a *repair*, which sends them again if Pulsar drops the commit.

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
    /// Whether it had a Key_Shared subscription when the producer was opened.
    had_key_shared: bool,
    /// Whether the transaction's coordinator knows of this partition. It must, before the first batch is sent.
    is_in_txn: bool,
    batches: Batches,
    /// The transaction's stored entries.
    span: Option<Span>,
}

impl Partition {
    async fn open(client: &Client, topic: Topic, index: usize, schema: Option<&PulsarSchema>) -> Result<Self> {
        let producer = Producer::open(client, &topic, schema).await?;
        let stats = client.admin.statistics(&topic, "stats").await?.unwrap_or_default();
        let created = stats.get("topicCreationTimeStamp").and_then(Value::as_u64).filter(|time| *time > 0);
        let batches = Batches::new(index);
        let had_key_shared = has_key_shared(&stats);
        Ok(Self { topic, producer, created, had_key_shared, is_in_txn: false, batches, span: None })
    }

    fn must_join_txn(&self) -> bool {
        !self.is_in_txn && !self.batches.is_empty()
    }
}

/// What to do if the broker rejects a schema permanently.
#[derive(PartialEq, Eq)]
pub(super) enum IfRejected {
    OmitSchema,
    Fail,
}

/// The partitions' producers and batches. They serve one transaction at a time, and are reused after its commit.
pub(super) struct Output {
    partitions: Vec<Partition>,
    pub(super) schema: Option<Arc<TopicSchema>>,
    /// The versions of the other schemas that were offered to the broker; `None` if it has rejected one.
    registered: Vec<(PulsarSchema, Option<u64>)>,
    pub(super) has_tried_to_infer_schema: bool,
    has_opened_without_schema: bool,
    /// Whether the topic has a Key_Shared subscription. By default, each batch then holds only one key.
    pub(super) has_key_shared: bool,
    /// Modulo the number of partitions, the one that takes messages without a key until its batch is full.
    keyless_partition: usize,
    partitions_to_send: Vec<usize>,
    buffered_bytes: usize,
    /// The partition, weight and receipt of each entry in flight.
    unconfirmed: VecDeque<(usize, usize, Receipt)>,
    unconfirmed_bytes: usize,
    /// Every batch of the transaction with its partition, or none if they are too large.
    pub(super) retained: Vec<(usize, Batch)>,
    retained_bytes: usize,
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
            has_tried_to_infer_schema: false,
            has_opened_without_schema: false,
            has_key_shared: false,
            keyless_partition: uuid::Uuid::new_v4().as_fields().1.into(),
            partitions_to_send: Vec::new(),
            buffered_bytes: 0,
            unconfirmed: VecDeque::new(),
            unconfirmed_bytes: 0,
            retained: Vec::new(),
            retained_bytes: 0,
            listed_at: Instant::now(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.partitions.is_empty() && self.partitions.iter().all(|partition| partition.producer.is_open())
    }

    /// Opens the partitions that have no producer yet, and looks for a schema and for Key_Shared subscriptions.
    pub(super) async fn discover(&mut self, client: &Client, settings: &Settings) -> Result<()> {
        let topics = client.partitions(&settings.topic).await?;
        if self.schema.as_ref().is_none_or(|known| known.schema.is_inferred()) {
            self.schema = find_schema(client, settings).await?;
        }
        let schema = self.schema.as_ref().map(|known| &known.schema);
        let unopened = topics.into_iter().enumerate().skip(self.partitions.len());
        let opened = try_join_all(unopened.map(|(index, topic)| Partition::open(client, topic, index, schema))).await?;
        // Of the partitions that were already open, only the first is checked for a new subscription.
        if let Some(first) = self.partitions.first().filter(|_| !self.has_key_shared) {
            let stats = client.admin.statistics(&first.topic, "stats").await;
            self.has_key_shared = stats.is_ok_and(|stats| stats.as_ref().is_some_and(has_key_shared));
        }
        self.has_key_shared |= opened.iter().any(|partition| partition.had_key_shared);
        self.partitions.extend(opened);
        // The version of a schema that the program has set is known only once a producer has opened with it.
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

    pub(super) fn written_partitions(&self) -> impl Iterator<Item = usize> {
        self.partitions.iter().enumerate().filter(|(_, partition)| partition.is_in_txn).map(|(index, _)| index)
    }

    /// Complete after a [`flush`](Self::flush).
    pub(super) fn spans(&self) -> Vec<Span> {
        self.partitions.iter().filter_map(|partition| partition.span).collect()
    }

    /// Adds a schema to the topic, and returns its version. Without a version, the messages do not use it.
    pub(super) async fn register(
        &mut self,
        client: &Client,
        schema: &PulsarSchema,
        if_rejected: IfRejected,
    ) -> Result<Option<u64>> {
        if let Some((_, version)) = self.registered.iter().find(|(known, _)| known == schema) {
            return Ok(*version);
        }
        let Some(first) = self.partitions.first() else { return Ok(None) };
        let version = match client.register(&first.topic, schema).await {
            Err(error) if if_rejected == IfRejected::OmitSchema && !error.is_temporary() => {
                tracing::info!(%error, "writing without that schema");
                None
            }
            registered => registered?,
        };
        self.registered.push((schema.clone(), version));
        Ok(version)
    }

    /// The program did not request the derived schema, so records that do not fit go without it if the broker allows.
    pub(super) async fn check_schema_is_optional(&mut self, client: &Client) -> Result<()> {
        let needs_check = self.schema.is_some() && !self.has_opened_without_schema;
        let Some(first) = self.partitions.first().filter(|_| needs_check) else { return Ok(()) };
        let unfit =
            format!("the records do not fit the JSON schema that a sink has derived for {}", first.topic.whole());
        let remedy = "correct them, set PulsarSink::schema, or delete the topic's schema";
        match Producer::open(client, &first.topic, None).await {
            Err(error) if error.is_temporary() => return Err(error),
            Err(error) => return Err(Error::Permanent(format!("{unfit}; {remedy}. The broker enforces it: {error}"))),
            Ok(_) => tracing::warn!("{unfit}, so they have no schema and typed consumers may fail; {remedy}"),
        }
        self.has_opened_without_schema = true;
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
        let index = key.map_or(self.keyless_partition % count, |key| settings.hashing.partition(key, count));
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
            self.partitions_to_send.push(index);
            if index == self.keyless_partition % count {
                self.keyless_partition += 1;
            }
        }
        if self.buffered_bytes >= MAX_BUFFERED_BYTES {
            self.close_batches();
        }
        Ok(!self.partitions_to_send.is_empty())
    }

    fn close_batches(&mut self) {
        self.partitions.iter_mut().for_each(|partition| partition.batches.close());
        self.partitions_to_send = (0..self.partitions.len()).collect();
    }

    pub(super) async fn send(&mut self, sending: Sending<'_>) -> Result<()> {
        while let Some(index) = self.partitions_to_send.pop() {
            if self.partitions.get(index).is_some_and(Partition::must_join_txn) {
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
                self.await_receipts(sending.settings, MAX_UNCONFIRMED_BYTES).await?;
            }
        }
        Ok(())
    }

    fn retain(&mut self, index: usize, batch: Batch) {
        self.retained_bytes += batch.bytes();
        if self.retained_bytes <= MAX_RETAINED_BYTES {
            self.retained.push((index, batch));
        } else {
            self.retained.clear();
        }
    }

    /// Sends a batch of an earlier transaction to the same partition.
    pub(super) async fn resend(&mut self, index: usize, batch: Batch, sending: Sending<'_>) -> Result<()> {
        let missing = || Error::Unavailable(format!("{} has no partition {index}", sending.settings.topic));
        self.buffered_bytes += batch.bytes();
        self.partitions.get_mut(index).ok_or_else(missing)?.batches.full.push_back(batch);
        self.partitions_to_send.push(index);
        self.send(sending).await
    }

    async fn add_partitions(&mut self, sending: Sending<'_>) -> Result<()> {
        sending.check_deadline()?;
        let mut topics = Vec::new();
        for partition in self.partitions.iter_mut().filter(|partition| partition.must_join_txn()) {
            partition.is_in_txn = true;
            topics.push(partition.topic.to_string());
        }
        sending.coordinators.add_partitions(sending.txn, topics).await
    }

    /// Sends every batch, and waits until all are stored.
    pub(super) async fn flush(&mut self, sending: Sending<'_>) -> Result<()> {
        self.close_batches();
        self.send(sending).await?;
        self.await_receipts(sending.settings, 0).await
    }

    /// Extends the spans with the broker's receipts, until at most `max_bytes` are in flight.
    async fn await_receipts(&mut self, settings: &Settings, max_bytes: usize) -> Result<()> {
        while self.unconfirmed_bytes > max_bytes
            && let Some((index, weight, receipt)) = self.unconfirmed.pop_front()
        {
            let id = receipt.wait().await.map_err(|error| error.during("cannot store a batch in Pulsar"))?;
            self.unconfirmed_bytes -= weight;
            if let Some(Partition { topic, span, .. }) = self.partitions.get_mut(index) {
                // An unpartitioned topic is its own only partition, and has no index.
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
            partition.is_in_txn = false;
            partition.span = None;
        }
        self.retained.clear();
        self.retained_bytes = 0;
    }
}

/// The schema that the program has set, or else the topic's newest.
async fn find_schema(client: &Client, settings: &Settings) -> Result<Option<Arc<TopicSchema>>> {
    let topic = &settings.topic;
    let found = match &settings.schema {
        Some(schema) => Some((None, schema.clone())),
        None => client.schema(topic, None).await?.map(|(version, schema)| (Some(version), schema)),
    };
    let Some((version, schema)) = found else { return Ok(None) };
    // A raw sink encodes nothing, so it can write with any type of schema.
    if !settings.is_raw {
        schema.require_supported(topic)?;
    }
    Ok(Some(Arc::new(TopicSchema::new(version, schema, topic)?)))
}

fn send_batch(producer: &mut Producer, batch: &Batch, sending: Sending<'_>) -> Receipt {
    let Batch { metadata, payload, count, .. } = batch;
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

//! Reads one partition, or only holds a subscription to it.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use magnetar_proto::pb::{
    self, MessageMetadata,
    command_ack::AckType,
    command_subscribe::{InitialPosition, SubType},
};
use tokio::{sync::mpsc, time::timeout};

use super::{
    Client, command,
    connection::Connection,
    frame, retrying,
    routes::{Buffer, Inbox},
};
use crate::{
    error::{Error, Result},
    message::EntryId,
    topic::Topic,
};

const MAX_WINDOW: usize = 2000;
/// A smaller limit would make ordinary batches overflow.
const MIN_LIMIT_BYTES: usize = 512 << 10;

pub(crate) struct Entry {
    pub(crate) id: EntryId,
    pub(crate) metadata: MessageMetadata,
    pub(crate) payload: Bytes,
    /// Why the entry is unreadable.
    pub(crate) damage: Option<String>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    /// The subscription has passed everything up to this entry.
    pub(crate) acknowledged: EntryId,
    /// The last entry that a consumer can receive.
    pub(crate) last: EntryId,
}

pub(crate) struct Consumer {
    connection: Arc<Connection>,
    id: u64,
    /// Entries up to this one are dropped. A broker also sends a reader's start, in case a part of its batch is unread.
    pub(crate) after: EntryId,
    entries: mpsc::UnboundedReceiver<(EntryId, Bytes)>,
    /// The messages that were requested and not yet taken. A batch can make this negative.
    permits: i64,
    /// A broker sends up to one entry per permit, however large its batches are.
    window: usize,
    buffer_bytes: usize,
    buffer: Arc<Buffer>,
}

impl Consumer {
    /// Reads the committed entries after `after`, without a durable subscription. Its name starts with `owner`, the
    /// name of one that the role may use.
    pub(crate) async fn reader(client: &Client, topic: &Topic, owner: &str, after: EntryId) -> Result<Self> {
        Self::subscribe(client, topic, Self::reading(owner, after)).await
    }

    /// Like [`reader`](Self::reader), with only the newest message of each key as far as the topic is compacted.
    pub(crate) async fn compacted(client: &Client, topic: &Topic, owner: &str, after: EntryId) -> Result<Self> {
        let subscribe = pb::CommandSubscribe { read_compacted: Some(true), ..Self::reading(owner, after) };
        Self::subscribe(client, topic, subscribe).await
    }

    fn reading(owner: &str, after: EntryId) -> pb::CommandSubscribe {
        pb::CommandSubscribe {
            subscription: format!("{owner}-reader-{}", uuid::Uuid::new_v4().simple()),
            sub_type: SubType::Exclusive.into(),
            durable: Some(false),
            start_message_id: Some(after.into()),
            ..Default::default()
        }
    }

    /// Becomes the only consumer of a durable subscription. A new one starts at the oldest entry.
    pub(crate) async fn exclusive(client: &Client, topic: &Topic, subscription: &str) -> Result<Self> {
        Self::subscribe(client, topic, Self::durable(subscription, SubType::Exclusive)).await
    }

    /// Joins a durable subscription, which retains all that it has not acknowledged. A new one starts at the oldest
    /// entry. Several processes may hold it, and none reads from it.
    pub(crate) async fn holder(client: &Client, topic: &Topic, subscription: &str) -> Result<Self> {
        Self::subscribe(client, topic, Self::durable(subscription, SubType::Failover)).await
    }

    fn durable(subscription: &str, sub_type: SubType) -> pb::CommandSubscribe {
        pb::CommandSubscribe {
            subscription: subscription.to_owned(),
            sub_type: sub_type.into(),
            initial_position: Some(InitialPosition::Earliest.into()),
            ..Default::default()
        }
    }

    async fn subscribe(client: &Client, topic: &Topic, subscribe: pb::CommandSubscribe) -> Result<Self> {
        let attempt = || async {
            let connection = client.broker_of(topic).await?;
            let (sender, entries) = mpsc::unbounded_channel();
            let id = connection.new_id();
            let request_id = connection.new_id();
            let buffer = Arc::<Buffer>::default();
            connection.routes().consumers.insert(id, Inbox { entries: sender, buffer: buffer.clone() });
            let after = subscribe.start_message_id.as_ref().map_or(EntryId::EARLIEST, EntryId::from);
            let subscribe = pb::CommandSubscribe {
                topic: topic.to_string(),
                consumer_id: id,
                request_id,
                // A broker deletes the idle partitions of a topic, and creates them again on demand.
                force_topic_creation: Some(topic.whole() != *topic),
                ..subscribe.clone()
            };
            let consumer =
                Self { connection, id, after, entries, permits: 0, window: 2, buffer_bytes: 1 << 20, buffer };
            let response = consumer.connection.request(request_id, &command!(Subscribe, subscribe: subscribe));
            response.await?;
            Ok(consumer)
        };
        retrying(client.pulsar.timeout, attempt).await.map_err(|error| error.during(format!("cannot read {topic}")))
    }

    /// Aims for a buffer of this size. At twice as much, the consumer [overflows](Error::Overflow).
    pub(crate) fn limit_buffer(&mut self, bytes: usize) {
        self.buffer_bytes = bytes;
        self.buffer.max_bytes.store((2 * bytes).max(MIN_LIMIT_BYTES), SeqCst);
    }

    /// The number of entries that have arrived and were not taken.
    pub(crate) fn queued(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.connection.routes().consumers.contains_key(&self.id)
    }

    /// Takes the next entry, and requests more as the buffer drains.
    pub(crate) fn poll_entry(&mut self, context: &mut Context<'_>) -> Poll<Result<Entry>> {
        loop {
            let has_overflowed = self.buffer.has_overflowed.load(SeqCst);
            if has_overflowed && self.entries.is_empty() && self.is_open() {
                return Poll::Ready(Err(Error::Overflow("the consumer's buffer has overflowed".to_owned())));
            }
            // All entries of a dispatch that exceeded its permits are taken before the next is requested.
            let has_taken_excess = self.permits > 0 || self.entries.is_empty();
            let is_half_used = self.permits <= self.window as i64 / 2;
            if !has_overflowed && is_half_used && has_taken_excess {
                let message_permits = (self.window as i64 - self.permits) as u32;
                self.connection.send(&command!(Flow, flow: pb::CommandFlow { consumer_id: self.id, message_permits }));
                self.permits = self.window as i64;
            }
            let (id, bytes) = ready!(self.entries.poll_recv(context)).ok_or_else(|| self.connection.failure())?;
            self.buffer.bytes.fetch_sub(bytes.len(), SeqCst);
            self.window = (self.buffer_bytes / bytes.len().max(1)).clamp(1, (2 * self.window).min(MAX_WINDOW));
            let (metadata, payload, damage) = frame::decode_entry(bytes);
            self.permits -= i64::from(metadata.num_messages_in_batch().max(1));
            if id > self.after {
                return Poll::Ready(Ok(Entry { id, metadata, payload, damage }));
            }
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Entry> {
        std::future::poll_fn(|context| self.poll_entry(context)).await
    }

    /// The next entry after `taken`, or `None` if the partition has no more.
    pub(crate) async fn next_after(&mut self, taken: EntryId) -> Result<Option<Entry>> {
        let last = self.bounds().await?.last;
        if !last.is_entry() || last <= taken {
            return Ok(None);
        }
        let silent = |_| Error::Unavailable(format!("the broker did not deliver the entry after {taken}"));
        timeout(self.connection.timeout, self.next()).await.map_err(silent)?.map(Some)
    }

    pub(crate) async fn bounds(&self) -> Result<Bounds> {
        let request_id = self.connection.new_id();
        let request = pb::CommandGetLastMessageId { consumer_id: self.id, request_id };
        let response = self.connection.request(request_id, &command!(GetLastMessageId, get_last_message_id: request));
        let response = response.await?.get_last_message_id_response.unwrap_or_default();
        let acknowledged =
            response.consumer_mark_delete_position.ok_or_else(|| Error::protocol("no position of the subscription"))?;
        Ok(Bounds { acknowledged: (&acknowledged).into(), last: (&response.last_message_id).into() })
    }

    /// Lets the broker delete everything up to this entry, which may be -1 of a ledger, and replaces the subscription's
    /// properties. A broker ignores both if the subscription is already further.
    pub(crate) fn acknowledge(&self, id: EntryId, properties: &[(&str, u64)]) {
        let property = |(key, value): &(&str, u64)| pb::KeyLongValue { key: (*key).to_owned(), value: *value };
        let ack = pb::CommandAck {
            consumer_id: self.id,
            ack_type: AckType::Cumulative.into(),
            message_id: vec![id.into()],
            properties: properties.iter().map(property).collect(),
            ..Default::default()
        };
        self.connection.send(&command!(Ack, ack: ack));
    }

    /// Moves the subscription so that this entry is its first. The broker then closes all its consumers.
    pub(crate) async fn seek(self, first: EntryId) -> Result<()> {
        let request_id = self.connection.new_id();
        let seek = pb::CommandSeek {
            consumer_id: self.id,
            request_id,
            message_id: Some(first.into()),
            message_publish_time: None,
        };
        let response = self.connection.request(request_id, &command!(Seek, seek: seek));
        response.await.map(drop)
    }

    pub(crate) async fn unsubscribe(self) -> Result<()> {
        let request_id = self.connection.new_id();
        let request = pb::CommandUnsubscribe { consumer_id: self.id, request_id, force: Some(true) };
        let response = self.connection.request(request_id, &command!(Unsubscribe, unsubscribe: request));
        response.await.map(drop)
    }

    /// Frees the subscription for another consumer.
    pub(crate) fn close(&self) {
        self.connection.routes().consumers.remove(&self.id);
        let close = pb::CommandCloseConsumer {
            consumer_id: self.id,
            request_id: self.connection.new_id(),
            ..Default::default()
        };
        self.connection.send(&command!(CloseConsumer, close_consumer: close));
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.close();
    }
}

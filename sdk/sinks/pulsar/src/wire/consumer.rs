//! Reads one partition, or holds a subscription to it.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use magnetar_proto::pb::{
    self, MessageMetadata,
    command_ack::AckType,
    command_subscribe::{InitialPosition, SubType},
};
use tokio::sync::mpsc;

use super::{Client, command, connection::Connection, frame};
use crate::{
    error::{Error, Result},
    message::EntryId,
    topic::Topic,
};

const MAX_WINDOW: usize = 2000;
/// The property that every acknowledgement sets on its subscription. A broker keeps it when it moves the subscription
/// past empty ledgers or expired messages, and erases it when the backlog is cleared, skipped, reset or evicted.
pub(crate) const SEAL: &str = "ratified";
/// Set beside the seal until a job has committed a position that relies on the subscription.
pub(crate) const UNCLAIMED: &str = "ratified-unclaimed";

pub(crate) struct Entry {
    pub(crate) id: EntryId,
    pub(crate) metadata: MessageMetadata,
    pub(crate) payload: Bytes,
    /// Why the entry is unreadable.
    pub(crate) damage: Option<String>,
}

/// Where a subscription stands.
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
    /// A broker also sends this entry, in case a part of its batch is unread.
    after: EntryId,
    entries: mpsc::UnboundedReceiver<(EntryId, Bytes)>,
    /// The messages that were requested and not yet taken. A batch can make this negative.
    permits: i64,
    /// A broker sends up to one entry per permit, however large its batches are.
    window: usize,
    pub(crate) buffer_bytes: usize,
}

impl Consumer {
    /// Reads the committed entries after this one, without a durable subscription.
    pub(crate) async fn reader(client: &Client, topic: &Topic, after: EntryId) -> Result<Self> {
        let subscribe = pb::CommandSubscribe {
            subscription: format!("ratified-reader-{}", uuid::Uuid::new_v4().simple()),
            sub_type: SubType::Exclusive.into(),
            durable: Some(false),
            start_message_id: Some(after.into()),
            ..Default::default()
        };
        Self::subscribe(client, topic, subscribe).await
    }

    /// Joins a durable subscription, which retains all that it has not acknowledged. A new one starts at the oldest entry.
    /// Several processes may hold it, and none reads from it.
    pub(crate) async fn holder(client: &Client, topic: &Topic, subscription: &str) -> Result<Self> {
        let subscribe = pb::CommandSubscribe {
            subscription: subscription.to_owned(),
            sub_type: SubType::Failover.into(),
            initial_position: Some(InitialPosition::Earliest.into()),
            ..Default::default()
        };
        Self::subscribe(client, topic, subscribe).await
    }

    async fn subscribe(client: &Client, topic: &Topic, subscribe: pb::CommandSubscribe) -> Result<Self> {
        let subscribed = async {
            let (connection, (sender, entries)) = (client.broker_of(topic).await?, mpsc::unbounded_channel());
            let (id, request_id) = (connection.new_id(), connection.new_id());
            connection.routes().consumers.insert(id, sender);
            let (topic, force_topic_creation) = (topic.to_string(), Some(false));
            let after = subscribe.start_message_id.as_ref().map_or(EntryId::EARLIEST, EntryId::from);
            let subscribe =
                pb::CommandSubscribe { topic, consumer_id: id, request_id, force_topic_creation, ..subscribe };
            let consumer = Self { connection, id, after, entries, permits: 0, window: 2, buffer_bytes: 1 << 20 };
            let response = consumer.connection.request(request_id, &command!(Subscribe, subscribe: subscribe));
            response.await?;
            Ok(consumer)
        };
        subscribed.await.map_err(|error: Error| error.during(format!("cannot read {topic}")))
    }

    pub(crate) fn is_open(&self) -> bool {
        self.connection.routes().consumers.contains_key(&self.id)
    }

    /// Takes the next entry, and requests more as the buffer drains.
    pub(crate) fn poll_entry(&mut self, context: &mut Context<'_>) -> Poll<Result<Entry>> {
        loop {
            // All entries of a dispatch that exceeded its permits are taken before the next is requested.
            if self.permits <= self.window as i64 / 2 && (self.permits > 0 || self.entries.is_empty()) {
                let message_permits = (self.window as i64 - self.permits) as u32;
                self.connection.send(&command!(Flow, flow: pb::CommandFlow { consumer_id: self.id, message_permits }));
                self.permits = self.window as i64;
            }
            let (id, bytes) = ready!(self.entries.poll_recv(context)).ok_or_else(|| self.connection.failure())?;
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

    pub(crate) async fn bounds(&self) -> Result<Bounds> {
        let request_id = self.connection.new_id();
        let request = pb::CommandGetLastMessageId { consumer_id: self.id, request_id };
        let response = self.connection.request(request_id, &command!(GetLastMessageId, get_last_message_id: request));
        let response = response.await?.get_last_message_id_response.unwrap_or_default();
        let acknowledged =
            response.consumer_mark_delete_position.ok_or_else(|| Error::protocol("no position of the subscription"))?;
        Ok(Bounds { acknowledged: (&acknowledged).into(), last: (&response.last_message_id).into() })
    }

    /// Lets the broker delete everything up to this entry, and sets the [`SEAL`]. The entry may be -1 of a ledger.
    pub(crate) fn acknowledge(&self, id: EntryId) {
        self.acknowledge_with(id, &[SEAL]);
    }

    /// Replaces the subscription's properties.
    pub(crate) fn acknowledge_with(&self, id: EntryId, properties: &[&str]) {
        let ack = pb::CommandAck {
            consumer_id: self.id,
            ack_type: AckType::Cumulative.into(),
            message_id: vec![id.into()],
            properties: properties.iter().map(|key| pb::KeyLongValue { key: (*key).to_owned(), value: 1 }).collect(),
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
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.connection.routes().consumers.remove(&self.id);
        let close = pb::CommandCloseConsumer {
            consumer_id: self.id,
            request_id: self.connection.new_id(),
            ..Default::default()
        };
        self.connection.send(&command!(CloseConsumer, close_consumer: close));
    }
}

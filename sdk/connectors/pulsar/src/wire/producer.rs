//! Sends entries to one partition.

use std::{collections::VecDeque, sync::Arc, time::SystemTime};

use magnetar_proto::pb::{self, MessageMetadata};
use tokio::sync::oneshot;

use super::{Client, TxnId, command, connection::Connection, frame, retrying};
use crate::{
    PulsarSchema,
    error::Result,
    message::{EntryId, unix_millis},
    schema::version_of,
    topic::Topic,
};

/// Its name is random and its sequence ids only grow. A broker with deduplication would confirm a reused id and drop
/// the message, even if the first one was aborted.
pub(crate) struct Producer {
    connection: Arc<Connection>,
    id: u64,
    name: String,
    next_sequence: u64,
    /// The version of the schema that it was opened with.
    pub(crate) schema_version: Option<u64>,
}

/// The broker's confirmation that an entry is stored.
pub(crate) struct Receipt(Arc<Connection>, oneshot::Receiver<Result<EntryId>>);

impl Receipt {
    pub(crate) async fn wait(self) -> Result<EntryId> {
        self.0.wait(self.1).await
    }
}

impl Producer {
    pub(crate) async fn open(client: &Client, topic: &Topic, schema: Option<&PulsarSchema>) -> Result<Self> {
        let attempt = || async {
            let connection = client.broker_of(topic).await?;
            let id = connection.new_id();
            let request_id = connection.new_id();
            let name = format!("ratified-{}", uuid::Uuid::new_v4().simple());
            connection.routes().producers.insert(id, VecDeque::new());
            let request = pb::CommandProducer {
                topic: topic.to_string(),
                producer_id: id,
                request_id,
                producer_name: Some(name.clone()),
                txn_enabled: Some(true),
                schema: schema.map(PulsarSchema::to_wire),
                ..Default::default()
            };
            let mut producer = Self { connection, id, name, next_sequence: 0, schema_version: None };
            let response = producer.connection.request(request_id, &command!(Producer, producer: request));
            let response = response.await?.producer_success.unwrap_or_default();
            producer.schema_version = version_of(response.schema_version.as_ref());
            Ok(producer)
        };
        retrying(client.pulsar.timeout, attempt).await.map_err(|error| error.during(format!("cannot write to {topic}")))
    }

    pub(crate) fn is_open(&self) -> bool {
        self.connection.routes().producers.contains_key(&self.id)
    }

    pub(crate) fn max_message_bytes(&self) -> usize {
        self.connection.max_message_bytes
    }

    /// Queues an entry. After one has failed, so do all later ones.
    pub(crate) fn send(&mut self, txn: Option<TxnId>, mut metadata: MessageMetadata, payload: &[u8]) -> Receipt {
        let sequence_id = self.next_sequence;
        let count = metadata.num_messages_in_batch();
        self.next_sequence += u64::from(count.unsigned_abs());
        let highest_sequence_id = metadata.num_messages_in_batch.map(|_| self.next_sequence - 1);
        let (txnid_most_bits, txnid_least_bits) = txn.map(|txn| (txn.coordinator, txn.number)).unzip();
        metadata.uncompressed_size.get_or_insert(payload.len() as u32);
        let producer_name = self.name.clone();
        let publish_time = unix_millis(SystemTime::now());
        let metadata = MessageMetadata {
            producer_name,
            sequence_id,
            publish_time,
            highest_sequence_id,
            txnid_most_bits,
            txnid_least_bits,
            ..metadata
        };
        let send = pb::CommandSend {
            producer_id: self.id,
            sequence_id,
            num_messages: Some(count),
            highest_sequence_id,
            txnid_most_bits,
            txnid_least_bits,
            ..Default::default()
        };
        let (reply, receipt) = oneshot::channel();
        let frame = frame::encode(&command!(Send, send: send), Some((&metadata, payload)));
        if let Some(pending) = self.connection.routes().producers.get_mut(&self.id) {
            pending.push_back((sequence_id, reply));
            self.connection.send_frame(frame);
        }
        Receipt(self.connection.clone(), receipt)
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.connection.routes().producers.remove(&self.id);
        let close = pb::CommandCloseProducer {
            producer_id: self.id,
            request_id: self.connection.new_id(),
            ..Default::default()
        };
        self.connection.send(&command!(CloseProducer, close_producer: close));
    }
}

//! Routes each received frame to its pending request, producer or consumer.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use magnetar_proto::pb::BaseCommand;
use tokio::sync::{mpsc, oneshot};

use crate::{
    error::{Error, Result},
    message::EntryId,
};

type Reply<T> = oneshot::Sender<Result<T>>;

/// Bounds the entries that a consumer has yet to take. A broker counts permits in messages, whatever their size.
#[derive(Default)]
pub(super) struct Buffer {
    pub(super) bytes: AtomicUsize,
    /// 0 for no limit.
    pub(super) max_bytes: AtomicUsize,
    /// An entry did not fit, so all later ones are dropped too.
    pub(super) has_overflowed: AtomicBool,
}

impl Buffer {
    fn admit(&self, bytes: usize) -> bool {
        let queued_bytes = self.bytes.load(SeqCst);
        let max_bytes = self.max_bytes.load(SeqCst);
        if max_bytes > 0 && queued_bytes >= max_bytes {
            self.has_overflowed.store(true, SeqCst);
        }
        let is_admitted = !self.has_overflowed.load(SeqCst);
        self.bytes.fetch_add(if is_admitted { bytes } else { 0 }, SeqCst);
        is_admitted
    }
}

pub(super) struct Inbox {
    pub(super) entries: mpsc::UnboundedSender<(EntryId, Bytes)>,
    pub(super) buffer: Arc<Buffer>,
}

#[derive(Default)]
pub(super) struct Routes {
    /// Set once the connection has failed.
    pub(super) failure: Option<Error>,
    pub(super) requests: HashMap<u64, Reply<Box<BaseCommand>>>,
    /// The unconfirmed sequence ids of each producer, in order.
    pub(super) producers: HashMap<u64, VecDeque<(u64, Reply<EntryId>)>>,
    pub(super) consumers: HashMap<u64, Inbox>,
}

impl Routes {
    /// Dropping a channel makes its receiver check `failure`.
    pub(super) fn fail(&mut self, error: Error) {
        *self = Self { failure: self.failure.take().or(Some(error)), ..Self::default() };
    }

    pub(super) fn dispatch(&mut self, command: Box<BaseCommand>, payload: Bytes) {
        if let Some(message) = &command.message {
            // The consumer may have been dropped.
            if let Some(inbox) = self.consumers.get(&message.consumer_id)
                && inbox.buffer.admit(payload.len())
            {
                let _ = inbox.entries.send(((&message.message_id).into(), payload));
            }
        } else if let Some(receipt) = &command.send_receipt {
            let id = receipt.message_id.as_ref().map_or(EntryId::EARLIEST, EntryId::from);
            self.confirm(receipt.producer_id, receipt.sequence_id, id);
        } else if let Some(failed) = &command.send_error {
            self.close_producer(failed.producer_id, &Error::broker(failed.error, &failed.message));
        } else if let Some(closed) = &command.close_producer {
            self.close_producer(closed.producer_id, &Error::Unavailable("the broker closed the producer".to_owned()));
        } else if let Some(closed) = &command.close_consumer {
            self.consumers.remove(&closed.consumer_id);
        } else if let Some(reply) = request_id(&command).and_then(|id| self.requests.remove(&id)) {
            let error = command.error.as_ref().map(|error| Error::broker(error.error, &error.message));
            let _ = reply.send(error.map_or(Ok(command), Err));
        }
    }

    fn confirm(&mut self, producer: u64, sequence: u64, id: EntryId) {
        let Some(pending) = self.producers.get_mut(&producer) else { return };
        if pending.front().is_none_or(|(next, _)| *next != sequence) {
            let error = Error::protocol(format!("the receipt of message {sequence} is out of order"));
            self.close_producer(producer, &error);
        } else if !id.is_entry() {
            // Deduplication confirms a message that it has dropped.
            let error = Error::Unavailable("the broker dropped a message as a duplicate".to_owned());
            self.close_producer(producer, &error);
        } else if let Some((_, reply)) = pending.pop_front() {
            let _ = reply.send(Ok(id));
        }
    }

    fn close_producer(&mut self, producer: u64, error: &Error) {
        for (_, reply) in self.producers.remove(&producer).into_iter().flatten() {
            let _ = reply.send(Err(error.clone()));
        }
    }
}

fn request_id(command: &BaseCommand) -> Option<u64> {
    macro_rules! first_of {
        ($($field:ident),*) => { None$(.or(command.$field.as_ref().map(|response| response.request_id)))* };
    }
    first_of!(
        success,
        error,
        producer_success,
        partition_metadata_response,
        lookup_topic_response,
        get_last_message_id_response,
        get_schema_response,
        get_or_create_schema_response,
        tc_client_connect_response,
        new_txn_response,
        add_partition_to_txn_response,
        end_txn_response,
        end_txn_on_partition_response
    )
}

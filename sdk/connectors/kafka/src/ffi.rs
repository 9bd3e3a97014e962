//! The librdkafka calls that `rdkafka` does not wrap. This is the crate's only unsafe code.
#![allow(unsafe_code, reason = "these calls have no safe binding")]

mod admin;
mod openssl;

use std::{
    ffi::{CStr, CString},
    ptr, slice,
};

use rdkafka::{
    ClientContext, TopicPartitionList, bindings,
    client::Client,
    error::{KafkaError, KafkaResult},
    message::BorrowedMessage,
    producer::{BaseProducer, Producer as _, ProducerContext},
    types::RDKafkaRespErr,
};

pub(crate) use self::{
    admin::{count_settings, delete_offsets, describe_group, fetch_brokers, topic_id},
    openssl::skip_openssl_cleanup,
};
use crate::oauth::OAuthToken;

/// The leader epoch in which a record was written, or -1 if the broker reports none.
pub(crate) fn leader_epoch(message: &BorrowedMessage<'_>) -> i32 {
    // SAFETY: the pointer is valid while the message is borrowed, and the call only reads it.
    unsafe { bindings::rd_kafka_message_leader_epoch(message.ptr()) }
}

/// A header's name, up to any NUL byte, and its value.
pub(crate) type RawHeader<'a> = (&'a CStr, Option<&'a [u8]>);

/// A record's headers. `None` if librdkafka cannot parse them, as when there are over 100,000. `rdkafka` reports no
/// headers in that case, and panics at a name that is not UTF-8.
pub(crate) fn headers<'a>(message: &'a BorrowedMessage<'_>) -> Option<Vec<RawHeader<'a>>> {
    const OK: RDKafkaRespErr = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR;
    let mut headers = ptr::null_mut();
    // SAFETY: the pointer is valid while the message is borrowed, and the output is valid for writes.
    match unsafe { bindings::rd_kafka_message_headers(message.ptr(), &mut headers) } {
        OK => {}
        RDKafkaRespErr::RD_KAFKA_RESP_ERR__NOENT => return Some(Vec::new()),
        _ => return None,
    }
    let mut all = Vec::new();
    let mut name = ptr::null();
    let mut value = ptr::null();
    let mut length = 0;
    // SAFETY: the message owns the headers. A name ends in NUL, and a value that is not null has `length` bytes.
    unsafe {
        while bindings::rd_kafka_header_get_all(headers, all.len(), &mut name, &mut value, &mut length) == OK {
            let bytes = (!value.is_null()).then(|| slice::from_raw_parts(value.cast::<u8>(), length));
            all.push((CStr::from_ptr(name), bytes));
        }
    }
    Some(all)
}

/// Makes a seek to this entry of the list check the partition for truncation.
pub(crate) fn set_leader_epoch(list: &mut TopicPartitionList, topic: &str, partition: i32, epoch: i32) {
    let Ok(topic) = CString::new(topic) else { return };
    // SAFETY: the list is borrowed exclusively, `topic` ends in NUL, and an entry that is not null belongs to the list.
    unsafe {
        let entry = bindings::rd_kafka_topic_partition_list_find(list.ptr(), topic.as_ptr(), partition);
        if !entry.is_null() {
            bindings::rd_kafka_topic_partition_set_leader_epoch(entry, epoch);
        }
    }
}

/// A partition's high watermark as of the last fetch. Sends no request.
pub(crate) fn cached_end<C: ClientContext>(client: &Client<C>, topic: &str, partition: i32) -> Option<i64> {
    let topic = CString::new(topic).ok()?;
    let mut low = -1;
    let mut high = -1;
    // SAFETY: the client is alive while borrowed, `topic` ends in NUL, and both outputs are valid for writes.
    unsafe {
        bindings::rd_kafka_get_watermark_offsets(client.native_ptr(), topic.as_ptr(), partition, &mut low, &mut high)
    };
    (high >= 0).then_some(high)
}

/// The ids of the brokers in a client's metadata, in ascending order. Sends no request.
pub(crate) fn known_brokers<C: ClientContext>(client: &Client<C>) -> Vec<i32> {
    let mut count = 0;
    // SAFETY: the client is alive while borrowed. An array that is not null has `count` ids, and is freed once.
    let mut known = unsafe {
        let ids = bindings::rd_kafka_brokers_learned_ids(client.native_ptr(), &mut count);
        if ids.is_null() {
            return Vec::new();
        }
        let known = slice::from_raw_parts(ids, count).to_vec();
        bindings::rd_kafka_mem_free(client.native_ptr(), ids.cast());
        known
    };
    known.sort_unstable();
    known
}

pub(crate) type KeyValue<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

/// Queues records for one partition, with a delivery opaque of 0. Returns how many were queued before the queue was
/// full. After an error, any of them may have been queued.
pub(crate) fn produce_batch<C: ProducerContext<DeliveryOpaque = usize>>(
    producer: &BaseProducer<C>,
    (topic, partition): (&str, i32),
    records: &[KeyValue<'_>],
) -> KafkaResult<usize> {
    const QUEUED: RDKafkaRespErr = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR;
    let raw = |bytes: Option<&[u8]>| bytes.map_or((ptr::null_mut(), 0), |b| (b.as_ptr().cast_mut().cast(), b.len()));
    let message = |(key, value): &KeyValue<'_>| {
        let (key, key_len) = raw(*key);
        let (payload, len) = raw(*value);
        let rkt = ptr::null_mut();
        let _private = ptr::null_mut();
        bindings::rd_kafka_message_t { err: QUEUED, rkt, partition, payload, len, key, key_len, offset: 0, _private }
    };
    let count = u16::try_from(records.len()).unwrap_or(u16::MAX);
    let mut messages: Vec<_> = records.iter().take(count.into()).map(message).collect();
    let topic = CString::new(topic)?;
    // SAFETY: the producer is alive while borrowed, and the topic handle is released once. `messages` has `count`
    // entries. With F_COPY, their keys and values are only read, and only during the call.
    unsafe {
        let handle = bindings::rd_kafka_topic_new(producer.client().native_ptr(), topic.as_ptr(), ptr::null_mut());
        if handle.is_null() {
            return Err(KafkaError::MessageProduction(bindings::rd_kafka_last_error().into()));
        }
        let flags = bindings::RD_KAFKA_MSG_F_COPY;
        bindings::rd_kafka_produce_batch(handle, partition, flags, messages.as_mut_ptr(), count.into());
        bindings::rd_kafka_topic_destroy(handle);
    }
    match messages.iter().map(|message| message.err).enumerate().find(|(_, code)| *code != QUEUED) {
        None => Ok(messages.len()),
        // librdkafka rejects all later records of the batch too, which keeps the order.
        Some((queued, RDKafkaRespErr::RD_KAFKA_RESP_ERR__QUEUE_FULL)) => Ok(queued),
        Some((_, code)) => Err(KafkaError::MessageProduction(code.into())),
    }
}

/// Sends queued records regardless of `linger.ms`, for a millisecond. The `flush` of `rdkafka` does not override it.
pub(crate) fn send_lingering<C: ProducerContext>(producer: &BaseProducer<C>) {
    // SAFETY: the producer is alive while borrowed. Its reports are events, so the call runs no callbacks.
    unsafe { bindings::rd_kafka_flush(producer.client().native_ptr(), 1) };
}

pub(crate) fn set_token<C: ClientContext>(client: &Client<C>, token: &OAuthToken) -> Result<(), String> {
    let text = |text: &String| CString::new(text.as_str()).map_err(|_| "the token contains a NUL byte".to_owned());
    let value = text(&token.value)?;
    let extensions = token.extensions.iter().flatten().map(text).collect::<Result<Vec<_>, _>>()?;
    let mut pointers: Vec<_> = extensions.iter().map(|text| text.as_ptr()).collect();
    let mut reason = [0_u8; 512];
    // SAFETY: the client is alive while borrowed and locks its token. All strings end in NUL and outlive the call,
    // which copies them. Both lengths are those of their buffers.
    let code = unsafe {
        bindings::rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            value.as_ptr(),
            token.expires_at_ms(),
            c"ratified".as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            reason.as_mut_ptr().cast(),
            reason.len(),
        )
    };
    if code == RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR {
        return Ok(());
    }
    Err(CStr::from_bytes_until_nul(&reason).unwrap_or_default().to_string_lossy().into_owned())
}

//! [`KafkaMessage`]: a record that the source has read, copied out of librdkafka's buffers.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rdkafka::message::{BorrowedMessage, Message as _};
use serde::Deserialize;

use crate::{ffi, sink::KafkaRecord};

pub(crate) const LACKS_HEADERS: &str = "the name of a header is not UTF-8, or the record has over 100,000 headers; \
                                        redrive this letter to send it without those headers";

/// A record read from a topic, with its key and value as raw bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaMessage {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The offset in the partition.
    pub offset: i64,
    /// Milliseconds since the Unix epoch; missing in topics from before Kafka 0.10.
    pub timestamp_ms: Option<i64>,
    /// The key, if it has one.
    pub key: Option<Bytes>,
    /// The value, or `None` for a tombstone.
    pub value: Option<Bytes>,
    /// The names and values of the headers.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// Whether a header was omitted because its name is not UTF-8, or all were because there are over 100,000. A job
    /// that reads headers makes such a record a dead letter.
    pub lacks_headers: bool,
}

impl KafkaMessage {
    pub(super) fn read(message: &BorrowedMessage<'_>, topic: &Arc<str>, arena: &mut Arena) -> Self {
        let (headers, lacks_headers) = headers_of(message);
        Self {
            topic: topic.clone(),
            partition: message.partition(),
            offset: message.offset(),
            timestamp_ms: message.timestamp().to_millis(),
            key: message.key().map(|key| arena.copy(key)),
            value: message.payload().map(|value| arena.copy(value)),
            headers,
            lacks_headers,
        }
    }

    /// Deserializes the value from JSON. A tombstone is read as `null`, which an `Option` accepts.
    ///
    /// # Errors
    /// The value is not JSON, does not match `T`, or has a number that `T` would
    /// [change](ratified_runtime::value::from_json).
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, serde_json::Error> {
        let value = self.value.as_deref().unwrap_or(b"null");
        // Validating the whole text once is faster than validating each string.
        str::from_utf8(value).map_or_else(|_| serde_json::from_slice(value), ratified_runtime::value::from_json)
    }

    /// Copies the key, value, headers and timestamp into a record for `topic`. The partition is chosen again.
    pub fn into_record(self, topic: impl Into<Arc<str>>) -> KafkaRecord {
        KafkaRecord::of(topic.into(), self.key, self.value, self.headers, self.timestamp_ms)
    }

    pub(crate) fn place(&self) -> String {
        format!("{}-{}@{}", self.topic, self.partition, self.offset)
    }

    /// The size of its key, value and headers in memory, where even an empty header takes space.
    pub(super) fn bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(name, value)| name.len() + length(value));
        length(&self.key) + length(&self.value) + headers.sum::<usize>() + size_of_val(&*self.headers)
    }
}

/// Lets small keys and values share an allocation.
#[derive(Default)]
pub(super) struct Arena(BytesMut);

impl Arena {
    /// Small, because one retained key keeps its whole block alive.
    const BLOCK_BYTES: usize = 4096;

    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() > Self::BLOCK_BYTES / 8 {
            return Bytes::copy_from_slice(bytes);
        }
        if self.0.capacity() < bytes.len() {
            self.0 = BytesMut::with_capacity(Self::BLOCK_BYTES);
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}

fn headers_of(message: &BorrowedMessage<'_>) -> (Vec<(String, Option<Bytes>)>, bool) {
    let Some(headers) = ffi::headers(message) else { return (Vec::new(), true) };
    let mut readable = Vec::with_capacity(headers.len());
    for (name, value) in &headers {
        if let Ok(name) = name.to_str() {
            readable.push((name.to_owned(), value.map(Bytes::copy_from_slice)));
        }
    }
    let lacks_some = readable.len() < headers.len();
    (readable, lacks_some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_for_another_topic_keeps_its_key_value_headers_and_timestamp() {
        let message = KafkaMessage {
            topic: "a".into(),
            partition: 7,
            offset: 9,
            timestamp_ms: Some(-5),
            key: Some("k".into()),
            value: None,
            headers: vec![("h".to_owned(), Some("x".into()))],
            lacks_headers: false,
        };
        assert_eq!(message.into_record("b"), KafkaRecord::tombstone("b", "k").header("h", "x").timestamp_ms(-5));
    }
}

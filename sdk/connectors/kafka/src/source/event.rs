//! [`KafkaEvent`]: a decoded value together with the key, headers and offset of its record.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Serialize, Serializer};

use super::KafkaMessage;

/// A decoded value with the other parts of its record. It serializes as its value alone.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaEvent<T, K = Option<Bytes>> {
    /// The value.
    pub value: T,
    /// The key, as bytes unless the source decodes it.
    pub key: K,
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The offset in the partition.
    pub offset: i64,
    /// Milliseconds since the Unix epoch.
    pub timestamp_ms: Option<i64>,
    /// The names and values of the headers.
    pub headers: Vec<(String, Option<Bytes>)>,
}

impl<T: Serialize, K> Serialize for KafkaEvent<T, K> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.value.serialize(serializer)
    }
}

impl<T, K> KafkaEvent<T, K> {
    /// Replaces the value, and keeps the key and the other parts.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> KafkaEvent<U, K> {
        let Self { value, key, topic, partition, offset, timestamp_ms, headers } = self;
        KafkaEvent { value: change(value), key, topic, partition, offset, timestamp_ms, headers }
    }

    pub(crate) fn new(value: T, key: K, message: &KafkaMessage) -> Self {
        let KafkaMessage { topic, partition, offset, timestamp_ms, headers, .. } = message.clone();
        Self { value, key, topic, partition, offset, timestamp_ms, headers }
    }
}

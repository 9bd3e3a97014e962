//! Messages as jobs see them.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use magnetar_proto::pb::{self, MessageIdData};
use serde::{Deserialize, Serialize};

use crate::PulsarSchema;

/// A message with raw content.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[must_use]
pub struct PulsarMessage {
    /// The content. `None` is a tombstone.
    pub value: Option<Bytes>,
    /// Chooses the partition.
    pub key: Option<String>,
    /// Whether the key is the Base64 form of bytes, as with the Java client's `keyBytes`.
    pub is_key_base64: bool,
    /// Replaces the key for the consumers of a Key_Shared subscription.
    pub ordering_key: Option<Bytes>,
    /// The application's properties.
    pub properties: BTreeMap<String, String>,
    /// Milliseconds since 1970.
    pub event_time: Option<u64>,
    /// The time before which Shared and Key_Shared subscriptions do not get it, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deliver_at: Option<u64>,
    /// The schema that the value was written with. A raw sink registers it for its own topic, so remove it if you
    /// encode the value differently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<PulsarSchema>,
}

impl PulsarMessage {
    /// A message without a key.
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
    }

    /// Sets the key.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self.is_key_base64 = false;
        self
    }

    /// Adds a property.
    pub fn property(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.properties.insert(name.into(), value.into());
        self
    }

    /// Sets the event time, in milliseconds since 1970.
    pub fn event_time(mut self, millis: u64) -> Self {
        self.event_time = Some(millis);
        self
    }

    pub(crate) fn bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let properties: usize = self.properties.iter().map(|(name, value)| name.len() + value.len()).sum();
        length(&self.value) + self.key.as_ref().map_or(0, String::len) + length(&self.ordering_key) + properties
    }

    /// Everything but the value, as a batch stores it.
    pub(crate) fn metadata(&self) -> pb::SingleMessageMetadata {
        pb::SingleMessageMetadata {
            properties: key_values(self.properties.clone()),
            partition_key: self.key.clone(),
            partition_key_b64_encoded: self.is_key_base64.then_some(true),
            ordering_key: self.ordering_key.clone(),
            event_time: self.event_time,
            null_value: self.value.is_none().then_some(true),
            ..Default::default()
        }
    }

    pub(crate) fn from_wire(metadata: pb::SingleMessageMetadata, value: Bytes) -> Self {
        Self {
            value: (!metadata.null_value()).then_some(value),
            is_key_base64: metadata.partition_key_b64_encoded(),
            event_time: metadata.event_time.filter(|time| *time > 0),
            key: metadata.partition_key.filter(|_| metadata.null_partition_key != Some(true)),
            ordering_key: metadata.ordering_key,
            properties: metadata.properties.into_iter().map(|entry| (entry.key, entry.value)).collect(),
            deliver_at: None,
            schema: None,
        }
    }
}

pub(crate) fn key_values(entries: impl IntoIterator<Item = (String, String)>) -> Vec<pb::KeyValue> {
    entries.into_iter().map(|(key, value)| pb::KeyValue { key, value }).collect()
}

/// A ledger, and an entry in it. An entry holds one message or one batch, and entry -1 precedes the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct EntryId(pub(crate) i64, pub(crate) i64);

impl EntryId {
    pub(crate) const EARLIEST: Self = Self(-1, -1);
    pub(crate) const LATEST: Self = Self(i64::MAX, i64::MAX);

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (ledger, entry) = text.split_once(':')?;
        Some(Self(ledger.parse().ok()?, entry.parse().ok()?))
    }

    pub(crate) const fn ledger(self) -> i64 {
        self.0
    }

    pub(crate) const fn previous(self) -> Self {
        Self(self.0, self.1.saturating_sub(1))
    }

    pub(crate) const fn next(self) -> Self {
        Self(self.0, self.1.saturating_add(1))
    }

    /// Whether an entry can have this id.
    pub(crate) const fn is_entry(self) -> bool {
        self.1 >= 0
    }
}

impl From<&MessageIdData> for EntryId {
    fn from(id: &MessageIdData) -> Self {
        Self(id.ledger_id.cast_signed(), id.entry_id.cast_signed())
    }
}

impl From<EntryId> for MessageIdData {
    fn from(EntryId(ledger, entry): EntryId) -> Self {
        Self { ledger_id: ledger.cast_unsigned(), entry_id: entry.cast_unsigned(), ..Self::default() }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.0, self.1)
    }
}

pub(crate) fn unix_millis(time: std::time::SystemTime) -> u64 {
    time.duration_since(std::time::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

//! Turns records into dead letters, and back. A letter's content is the value, and its metadata has the rest.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use bytes::Bytes;
use ratified_runtime::{Cause, job::DeadLetter};
use serde::{Deserialize, Serialize};

use super::{KafkaMessage, Settings, consumer::off_thread, probe::Probe, readers::ReaderIds};
use crate::sink::is_topic;

/// Bytes are encoded like a letter's content.
#[derive(Serialize, Deserialize)]
struct Metadata {
    key: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(String, Option<String>)>,
    timestamp_ms: Option<i64>,
    /// Distinguishes an empty value from a tombstone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    empty: bool,
    /// The reader schemas that the job had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    schemas: Option<Arc<ReaderIds>>,
}

pub(super) fn letter(record: &KafkaMessage, reason: String, schemas: Option<Arc<ReaderIds>>) -> DeadLetter {
    let text = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| DeadLetter::new("", bytes, "").content);
    let metadata = Metadata {
        key: text(&record.key),
        headers: record.headers.iter().map(|(name, value)| (name.clone(), text(value))).collect(),
        timestamp_ms: record.timestamp_ms,
        empty: record.value.as_ref().is_some_and(Bytes::is_empty),
        schemas,
    };
    DeadLetter::new(record.place(), record.value.as_deref().unwrap_or_default(), reason).with_metadata(&metadata)
}

pub(super) fn schemas(letter: &DeadLetter) -> Option<Arc<ReaderIds>> {
    serde_json::from_str::<Metadata>(letter.metadata()?).ok()?.schemas
}

fn with_metadata(record: KafkaMessage, json: &str) -> Result<KafkaMessage, Cause> {
    let Metadata { key, headers, timestamp_ms, empty, .. } = serde_json::from_str(json)
        .map_err(|error| Cause::invalid_record(format!("the letter's metadata is invalid: {error}")))?;
    let bytes = |text: Option<String>| text.map(decode_bytes).transpose();
    let headers = headers.into_iter().map(|(name, value)| Ok((name, bytes(value)?))).collect::<Result<_, Cause>>()?;
    let value = record.value.or(empty.then(Bytes::new));
    Ok(KafkaMessage { key: bytes(key)?, value, headers, timestamp_ms, ..record })
}

/// Reverses the encoding of a letter's content.
fn decode_bytes(text: String) -> Result<Bytes, Cause> {
    let mut letter = DeadLetter::new("", "", "");
    letter.content = text;
    letter.bytes().map(Bytes::from)
}

/// The record with only the letter's content, which is a tombstone if it is empty. The partition and offset are -1
/// unless the position has the form `orders-3@120`.
pub(super) fn value_only(settings: &Settings, letter: &DeadLetter) -> Result<KafkaMessage, Cause> {
    let unknown = || (settings.topics.first().map_or("", |topic| &**topic), -1, -1);
    let (topic, partition, offset) = parse_position(&letter.position).unwrap_or_else(unknown);
    Ok(KafkaMessage {
        topic: topic.into(),
        partition,
        offset,
        timestamp_ms: None,
        key: None,
        value: Some(letter.bytes()?).filter(|bytes| !bytes.is_empty()).map(Into::into),
        headers: Vec::new(),
        lacks_headers: false,
    })
}

fn parse_position(text: &str) -> Option<(&str, i32, i64)> {
    let (partition, offset) = text.rsplit_once('@')?;
    let (topic, partition) = partition.rsplit_once('-').filter(|(topic, _)| is_topic(topic))?;
    Some((topic, partition.parse().ok()?, offset.parse::<u64>().ok()?.try_into().ok()?))
}

/// A consumer for each topic whose letters are read.
#[derive(Default)]
pub(super) struct Originals(BTreeMap<Arc<str>, Arc<Probe>>);

impl Originals {
    /// The original record with the letter's content as its value.
    pub(super) async fn restore(&mut self, settings: &Settings, letter: &DeadLetter) -> Result<KafkaMessage, Cause> {
        let edited = value_only(settings, letter)?;
        let partition = edited.partition;
        let offset = edited.offset;
        if let Some(metadata) = letter.metadata() {
            return with_metadata(edited, metadata);
        }
        if offset < 0 {
            // The letter names no record to look up.
            return Ok(edited);
        }
        let probe = match self.0.entry(edited.topic.clone()) {
            Entry::Occupied(probe) => probe.get().clone(),
            Entry::Vacant(entry) => entry.insert(Arc::new(Probe::connect(settings, &edited.topic)?)).clone(),
        };
        let original = off_thread(move || probe.record(partition, offset)).await?.ok_or_else(|| {
            let position = &letter.position;
            Cause::invalid_record(format!(
                "the record {position} is no longer in its topic, so its key and headers are unknown; to send it \
                 without them, change the letter's position to \"expired {position}\""
            ))
        })?;
        let empty = original.value.as_ref().map(|_| Default::default());
        Ok(KafkaMessage { value: edited.value.or(empty), ..original })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_position_in_a_topic_is_parsed() {
        assert_eq!(parse_position("web-orders-3@120"), Some(("web-orders", 3, 120)));
        assert_eq!(["line 2", "expired a-1@2", "a-1@-2", "a@2"].map(parse_position), [None; 4]);
    }
}

//! Typed JSON values.

use std::{
    marker::PhantomData,
    sync::{Arc, OnceLock},
};

use async_trait::async_trait;
use ratified_runtime::{
    Cause,
    job::{DeadLetter, JobInput, JobSource, Read, Relocate, Relocation, Source, SourceCapabilities, SourceProgress},
    spi::{JobHooks as _, PartitionRun, SourceHooks, SourceRecordHooks},
};
use serde::de::DeserializeOwned;

use super::{KafkaEvent, KafkaMessage, KafkaPosition, KafkaSource, KafkaTyped, Needed, Undecoded, letters};
use crate::failure::shown;

/// A [`KafkaSource`] or [`KafkaGroup`](crate::KafkaGroup) whose values are deserialized from JSON. An invalid value is
/// an unreadable record. So is a tombstone, unless `T` accepts `null`.
#[derive(Debug)]
pub struct KafkaJson<T, S = KafkaSource> {
    pub(crate) source: S,
    value: PhantomData<fn() -> T>,
}

impl<T, S> KafkaJson<T, S> {
    pub(crate) fn new(source: S) -> Self {
        Self { source, value: PhantomData }
    }
}

impl<T: DeserializeOwned + 'static, S> KafkaJson<T, S> {
    /// Passes each value on with its key, headers, timestamp and offset.
    pub fn with_metadata(self) -> KafkaTyped<KafkaEvent<T>, S> {
        let decode = |message: &KafkaMessage, _: &_, needed: Needed| match needed {
            Needed::Now => decode::<T>(message).map_err(Undecoded::Invalid),
            Needed::Later => Err(Undecoded::Deferred), // The transform's thread decodes it.
        };
        KafkaTyped::new(self.source, Default::default(), Arc::new(decode)).with_metadata()
    }
}

/// The value, or the reason of its dead letter.
fn decode<T: DeserializeOwned>(message: &KafkaMessage) -> Result<T, String> {
    message.json().map_err(|error| match message.value.as_deref() {
        None => "the record is a tombstone; read tombstones with json::<Option<_>>()".to_owned(),
        Some(&[0, a, b, c, d, ..]) => format!(
            "the value has the framing of a Schema Registry, with schema id {}; read it with avro() or registry_json()",
            u32::from_be_bytes([a, b, c, d])
        ),
        Some(_) => shown(&error.to_string()),
    })
}

/// A record of [`KafkaJson`].
#[derive(Debug)]
pub struct JsonMessage<T> {
    message: KafkaMessage,
    /// Set only if the value is borrowed. Boxed to keep the job's copies of records small.
    borrowed: OnceLock<Option<Box<T>>>,
}

impl<T: DeserializeOwned> JsonMessage<T> {
    fn new(message: KafkaMessage) -> Self {
        Self { message, borrowed: OnceLock::new() }
    }

    /// The record as it was read.
    pub fn message(&self) -> &KafkaMessage {
        &self.message
    }

    /// Deserializes the value.
    ///
    /// # Errors
    /// See [`KafkaMessage::json`].
    pub fn value(&self) -> Result<T, serde_json::Error> {
        self.message.json()
    }
}

#[async_trait]
impl<T: DeserializeOwned + Send + 'static> Source for KafkaJson<T> {
    type Record = JsonMessage<T>;
    type Position = KafkaPosition;

    async fn seek(&mut self, position: Option<&KafkaPosition>) -> Result<(), Cause> {
        self.source.seek(position).await
    }

    async fn check_position(&mut self, position: Option<&KafkaPosition>) -> Result<(), Cause> {
        self.source.check_position(position).await
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<JsonMessage<T>>, Cause> {
        Ok(match self.source.read(max_records).await? {
            Read::Records(records) => Read::Records(records.into_iter().map(JsonMessage::new).collect()),
            Read::Idle => Read::Idle,
            Read::End => Read::End,
        })
    }

    fn position(&self) -> KafkaPosition {
        self.source.position()
    }

    fn copy_record(&self, record: &JsonMessage<T>) -> Option<JsonMessage<T>> {
        Some(JsonMessage::new(record.message.clone()))
    }

    fn advance(&self, position: &KafkaPosition, record: &JsonMessage<T>) -> Option<KafkaPosition> {
        position.after(&record.message)
    }

    fn capabilities(&self) -> SourceCapabilities {
        self.source.capabilities()
    }

    fn progress(&self) -> SourceProgress {
        self.source.progress()
    }

    fn describe(&self, position: &KafkaPosition) -> String {
        position.to_string()
    }

    async fn acknowledge(&mut self, position: &KafkaPosition) -> Result<(), Cause> {
        self.source.acknowledge(position).await
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&KafkaPosition>,
    ) -> Result<Option<Relocation<KafkaPosition>>, Cause> {
        self.source.relocate(request, committed).await
    }

    /// A transform sees only the value, so this works after the original record has expired.
    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<JsonMessage<T>, Cause> {
        letters::value_only(&self.source.settings, letter).map(JsonMessage::new)
    }

    async fn release(&mut self, committed: Option<&KafkaPosition>) -> Result<(), Cause> {
        self.source.release(committed).await
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self.source.hooks()
    }

    fn record_hooks(&mut self) -> Option<&mut dyn SourceRecordHooks<Record = Self::Record, Position = Self::Position>> {
        Some(self)
    }
}

#[async_trait]
impl<T: DeserializeOwned + Send + 'static> SourceRecordHooks for KafkaJson<T> {
    async fn preview(&mut self, committed: &KafkaPosition, max_records: usize) -> Result<Vec<JsonMessage<T>>, Cause> {
        Ok(self.source.preview(committed, max_records).await?.into_iter().map(JsonMessage::new).collect())
    }

    fn partition_runs(&self, records: &[Self::Record]) -> Vec<PartitionRun> {
        self.source.runs(records.iter().map(|record| &record.message))
    }
}

impl<T: DeserializeOwned + Send + 'static> JobSource for KafkaJson<T> {
    type Source = Self;
    type Value = T;

    fn value(record: JsonMessage<T>) -> Result<T, DeadLetter> {
        decode(&record.message).map_err(|reason| Self::dead_letter(&record, reason))
    }

    fn value_ref(record: &JsonMessage<T>) -> Option<&T> {
        record.borrowed.get_or_init(|| record.value().ok().map(Box::new)).as_deref()
    }

    fn dead_letter(record: &JsonMessage<T>, reason: String) -> DeadLetter {
        KafkaSource::dead_letter(&record.message, reason)
    }

    fn into_input(self) -> JobInput<Self::Source> {
        self.hooked()
    }
}

//! Typed values that need more than a record's value: a schema from a registry, or the record's other parts. A position
//! records the ids of the reader schemas and the *values mode*: whether Avro values enter a `serde_json::Value`
//! converted or as written. A restarted job keeps both.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use ratified_runtime::{
    Cause,
    job::{DeadLetter, JobInput, JobSource, Read, Relocate, Relocation, Source, SourceCapabilities, SourceProgress},
    spi::{
        CauseExt as _, JobHooks as _, JobInfo, LagProbe, PartitionRun, Polling, Replay, SourceHooks, SourceRecordHooks,
        Wakeup, at_input,
    },
};

use super::{
    KafkaEvent, KafkaMessage, KafkaPosition, KafkaSource, letters,
    readers::{Part, ReaderIds},
};
#[cfg(feature = "avro")]
use crate::registry::Schemas;

/// Why a record has no value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(not(feature = "avro"), allow(dead_code, reason = "only registry formats have schemas"))]
pub(crate) enum Undecoded {
    /// The record is a dead letter.
    Invalid(String),
    /// No record with its schema can be read, so the job stops.
    Mismatch(String),
    /// The schema with this id must be fetched first.
    NeedsSchema(Part, u32),
    /// The record cannot stop the job, so the transform's thread decodes it.
    Deferred,
}

#[cfg(not(feature = "avro"))]
#[derive(Clone, Default)]
pub(crate) struct Schemas;

#[cfg(not(feature = "avro"))]
impl Schemas {
    fn ids(&self, _: &str) -> Option<Arc<ReaderIds>> {
        None
    }

    fn for_position(&self, _: &str) -> Option<Arc<ReaderIds>> {
        None
    }

    fn with_values_mode(&self, _: Option<crate::source::readers::Values>) -> Self {
        Self
    }

    fn describe_values(&self) -> Option<String> {
        None
    }

    async fn for_sink(&self, _: &JobInfo) -> Result<Self, Cause> {
        Ok(Self)
    }

    fn is_outdated(&self) -> bool {
        false
    }

    async fn refreshed(&self, _: &[Arc<str>], _: impl Fn(&str) -> Option<Arc<ReaderIds>>) -> Self {
        Self
    }
}

/// When a caller needs a record's value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needed {
    Now,
    /// The source only checks that the record cannot stop the job, so it accepts `Undecoded::Deferred`.
    Later,
}

pub(crate) type Decode<T> = Arc<dyn Fn(&KafkaMessage, &Schemas, Needed) -> Result<T, Undecoded> + Send + Sync>;

/// Decodes with the schemas that were known when it was created.
pub(crate) struct Decoder<T> {
    pub(crate) decode: Decode<T>,
    pub(crate) schemas: Schemas,
}

/// A [`KafkaSource`] or [`KafkaGroup`](crate::KafkaGroup) of typed values. It is created by `with_metadata`, `avro`,
/// `registry_json` or `connect_json`.
pub struct KafkaTyped<T, S = KafkaSource> {
    pub(crate) source: S,
    pub(crate) decoder: Arc<Decoder<T>>,
    /// The position before a record that cannot be decoded for now, and the error of the next read.
    blocked: Option<(KafkaPosition, Cause)>,
    /// The record, such as `orders-3@120`, that `skip` has named. It becomes a dead letter instead of stopping the job.
    skipped: Option<String>,
    /// Tells the source whether the job's sink takes JSON text.
    job: JobInfo,
}

impl<T, S: fmt::Debug> fmt::Debug for KafkaTyped<T, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaTyped").field("source", &self.source).finish_non_exhaustive()
    }
}

/// A record of [`KafkaTyped`].
pub struct TypedMessage<T> {
    message: KafkaMessage,
    decoder: Arc<Decoder<T>>,
    /// Unset in a copy or a deferred record, until it is needed. Boxed to keep those small.
    value: OnceLock<Box<Result<T, Undecoded>>>,
}

impl<T> fmt::Debug for TypedMessage<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message.fmt(f)
    }
}

impl<T> TypedMessage<T> {
    /// The record as it was read.
    pub fn message(&self) -> &KafkaMessage {
        &self.message
    }

    /// The decoded value.
    ///
    /// # Errors
    /// An [invalid record](Cause::invalid_record).
    pub fn value(&self) -> Result<T, Cause> {
        self.decode().map_err(|why| Cause::invalid_record(why.into_reason()))
    }

    fn decode(&self) -> Result<T, Undecoded> {
        (self.decoder.decode)(&self.message, &self.decoder.schemas, Needed::Now)
    }
}

impl Undecoded {
    fn into_reason(self) -> String {
        match self {
            Self::Invalid(why) | Self::Mismatch(why) => why,
            Self::NeedsSchema(..) | Self::Deferred => "the record was not decoded".to_owned(),
        }
    }
}

impl<T: 'static, S> KafkaTyped<T, S> {
    pub(crate) fn new(source: S, schemas: Schemas, decode: Decode<T>) -> Self {
        Self::with_decoder(source, Arc::new(Decoder { decode, schemas }))
    }

    pub(crate) fn with_decoder(source: S, decoder: Arc<Decoder<T>>) -> Self {
        Self { source, decoder, blocked: None, skipped: None, job: JobInfo::default() }
    }

    /// Passes each value on with its key, headers, timestamp and offset.
    pub fn with_metadata(self) -> KafkaTyped<KafkaEvent<T>, S> {
        let decode = self.decoder.decode.clone();
        let event = move |message: &KafkaMessage, schemas: &Schemas, needed| {
            if message.lacks_headers {
                return Err(Undecoded::Invalid(super::LACKS_HEADERS.to_owned()));
            }
            Ok(KafkaEvent::new(decode(message, schemas, needed)?, message.key.clone(), message))
        };
        KafkaTyped::new(self.source, self.decoder.schemas.clone(), Arc::new(event))
    }
}

impl<T> KafkaTyped<T> {
    /// Decodes a record, after fetching the schemas that it needs. An error stops the job, whereas a record that is
    /// only [`Undecoded`] becomes a dead letter.
    async fn fetch_and_decode(&mut self, message: &KafkaMessage) -> Result<Result<T, Undecoded>, Cause> {
        loop {
            match (self.decoder.decode)(message, &self.decoder.schemas, Needed::Now) {
                #[cfg(feature = "avro")]
                Err(Undecoded::NeedsSchema(part, id)) => {
                    let schemas = self.decoder.schemas.with_writer_schema(part, id, message).await?;
                    self.replace_schemas(schemas);
                }
                Err(Undecoded::Mismatch(why)) => {
                    return Err(Cause::new(format!("cannot read {}: {why}", message.place())));
                }
                decoded => return Ok(decoded),
            }
        }
    }

    fn replace_schemas(&mut self, schemas: Schemas) {
        self.decoder = Arc::new(Decoder { decode: self.decoder.decode.clone(), schemas });
    }

    async fn refresh_schemas(&mut self, stored: impl Fn(&str) -> Option<Arc<ReaderIds>>) {
        let schemas = self.decoder.schemas.refreshed(&self.source.settings.topics, stored).await;
        self.replace_schemas(schemas);
    }

    fn record(&self, message: KafkaMessage, value: Result<T, Undecoded>) -> TypedMessage<T> {
        let value = if matches!(value, Err(Undecoded::Deferred)) { OnceLock::new() } else { Box::new(value).into() };
        TypedMessage { message, decoder: self.decoder.clone(), value }
    }
}

#[async_trait]
impl<T: Send + 'static> Source for KafkaTyped<T> {
    type Record = TypedMessage<T>;
    type Position = KafkaPosition;

    async fn seek(&mut self, position: Option<&KafkaPosition>) -> Result<(), Cause> {
        self.blocked = None;
        self.source.seek(position).await?;
        let first = self.source.first_schemas.clone(); // Set for a group's partition that has no position yet.
        let recorded = position.map_or_else(|| first.as_ref().map(|first| first.values), KafkaPosition::values);
        let schemas = self.decoder.schemas.with_values_mode(recorded);
        self.replace_schemas(schemas.for_sink(&self.job).await?); // It rejects JSON that the sink would change.
        self.refresh_schemas(|topic| position.map_or_else(|| first.clone(), |position| position.schemas_of(topic)))
            .await;
        Ok(())
    }

    async fn check_position(&mut self, position: Option<&KafkaPosition>) -> Result<(), Cause> {
        self.source.check_position(position).await
    }

    /// Returns the records before one that needs an unavailable or unsuitable schema. The next read then fails.
    async fn read(&mut self, max_records: usize) -> Result<Read<TypedMessage<T>>, Cause> {
        if let Some((_, error)) = &self.blocked {
            return Err(error.clone());
        }
        if self.decoder.schemas.is_outdated() {
            self.refresh_schemas(|_| None).await; // The shared schemas have changed, or a lookup is due.
        }
        let mut before = self.source.position();
        let messages = match self.source.read(max_records).await? {
            Read::Records(messages) => messages,
            Read::Idle => return Ok(Read::Idle),
            Read::End => return Ok(Read::End),
        };
        let mut records: Vec<TypedMessage<T>> = Vec::with_capacity(messages.len());
        for message in messages {
            let value = match (self.decoder.decode)(&message, &self.decoder.schemas, Needed::Later) {
                Err(Undecoded::NeedsSchema(..) | Undecoded::Mismatch(_)) => self.fetch_and_decode(&message).await,
                value => Ok(value),
            };
            match value {
                Ok(value) => records.push(self.record(message, value)),
                Err(error) if !error.is_temporary() && self.skipped == Some(message.place()) => {
                    records.push(self.record(message, Err(Undecoded::Invalid(error.to_string()))));
                }
                Err(error) => {
                    let letter = KafkaSource::dead_letter(&message, error.to_string());
                    let error = at_input(error, letter).after_commit(); // The job first commits the earlier records.
                    for record in &records {
                        before.pass(&record.message);
                    }
                    self.blocked = Some((before, error.clone()));
                    return if records.is_empty() { Err(error) } else { Ok(Read::Records(records)) };
                }
            }
        }
        Ok(Read::Records(records))
    }

    fn position(&self) -> KafkaPosition {
        let position = self.blocked.as_ref().map_or_else(|| self.source.position(), |(position, _)| position.clone());
        position.with_schemas(|topic| self.decoder.schemas.for_position(topic))
    }

    fn copy_record(&self, record: &TypedMessage<T>) -> Option<TypedMessage<T>> {
        Some(TypedMessage { message: record.message.clone(), decoder: record.decoder.clone(), value: OnceLock::new() })
    }

    fn advance(&self, position: &KafkaPosition, record: &TypedMessage<T>) -> Option<KafkaPosition> {
        Some(position.after(&record.message)?.with_schemas(|topic| self.decoder.schemas.for_position(topic)))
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
        // The move concerns only offsets, so the reader schemas stay as they are.
        let bare = committed.map(|position| position.clone().with_schemas(|_| None));
        let Some(mut moved) = self.source.relocate(request, bare.as_ref()).await? else { return Ok(None) };
        let values = committed.and_then(KafkaPosition::values);
        let kept = |topic: &str| committed?.schemas_of(topic).or(values.map(ReaderIds::without_ids));
        moved.position = moved.position.take().map(|position| position.with_schemas(kept));
        Ok(Some(moved))
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<TypedMessage<T>, Cause> {
        let message = self.source.parse_letter(letter).await?;
        let stored = letters::schemas(letter);
        let schemas = self.decoder.schemas.refreshed(std::slice::from_ref(&message.topic), |_| stored.clone()).await;
        self.replace_schemas(schemas.for_sink(&self.job).await?);
        match self.fetch_and_decode(&message).await {
            Ok(value) => Ok(self.record(message, value)),
            Err(error) if error.is_temporary() => Err(error),
            Err(error) => Err(Cause::invalid_record(error)),
        }
    }

    async fn release(&mut self, committed: Option<&KafkaPosition>) -> Result<(), Cause> {
        self.source.release(committed).await
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn SourceRecordHooks<Record = Self::Record, Position = Self::Position>> {
        Some(self)
    }
}

#[async_trait]
impl<T: Send + 'static> SourceHooks<KafkaPosition> for KafkaTyped<T> {
    fn clear_cache(&mut self) {
        self.source.clear_cache();
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<KafkaPosition>>> {
        self.source.lag_probe()
    }

    fn polling(&mut self, wakeup: &Wakeup) -> Polling {
        self.source.polling(wakeup)
    }

    fn acknowledgement_gap(&self) -> Duration {
        self.source.acknowledgement_gap()
    }

    async fn can_replay(&mut self, from: Option<&KafkaPosition>, to: &KafkaPosition) -> Result<Replay, Cause> {
        self.source.can_replay(from, to).await
    }

    fn exclude(&mut self, own: &JobInfo) {
        self.job = own.clone();
    }

    fn restore_choices(&mut self, committed: Option<&KafkaPosition>) -> Vec<String> {
        self.replace_schemas(self.decoder.schemas.with_values_mode(committed.and_then(KafkaPosition::values)));
        self.decoder.schemas.describe_values().into_iter().collect()
    }

    fn pass_unreadable(&mut self, letter: &DeadLetter) {
        self.skipped = Some(letter.position.clone());
    }
}

#[async_trait]
impl<T: Send + 'static> SourceRecordHooks for KafkaTyped<T> {
    async fn preview(&mut self, committed: &KafkaPosition, max_records: usize) -> Result<Vec<TypedMessage<T>>, Cause> {
        let mut records = Vec::new();
        for message in self.source.preview(committed, max_records).await? {
            let Ok(value) = self.fetch_and_decode(&message).await else { break };
            records.push(self.record(message, value));
        }
        Ok(records)
    }

    fn partition_runs(&self, records: &[Self::Record]) -> Vec<PartitionRun> {
        self.source.runs(records.iter().map(|record| &record.message))
    }
}

impl<T: Send + 'static> JobSource for KafkaTyped<T> {
    type Source = KafkaTyped<T>;
    type Value = T;

    fn value(mut record: TypedMessage<T>) -> Result<T, DeadLetter> {
        let value = record.value.take().map_or_else(|| record.decode(), |value| *value);
        value.map_err(|why| Self::dead_letter(&record, why.into_reason()))
    }

    fn value_ref(record: &TypedMessage<T>) -> Option<&T> {
        (**record.value.get_or_init(|| Box::new(record.decode()))).as_ref().ok()
    }

    fn dead_letter(record: &TypedMessage<T>, reason: String) -> DeadLetter {
        letters::letter(&record.message, reason, record.decoder.schemas.ids(&record.message.topic))
    }

    fn into_input(self) -> JobInput<Self::Source> {
        self.hooked()
    }
}

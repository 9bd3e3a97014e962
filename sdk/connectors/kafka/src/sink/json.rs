//! [`KafkaTypedSink`]: serializes typed values, and writes them to one topic through a [`KafkaSink`].

use std::{fmt, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use ratified_runtime::{
    Cause, SinkError, SinkWriter, TwoPhaseSink, TxnContext,
    author::{Capabilities, json_line},
    job::IntoSink,
    spi::{CapabilitiesExt as _, Decider, SinkContext, WriterHooks, WriterRecordHooks},
};
use serde::Serialize;

use super::{KafkaCommitter, KafkaHandle, KafkaRecord, KafkaSink, KafkaWriter, builder::KafkaSinkBuilder};
use crate::{
    connection::{Brokers, KafkaError},
    source::KafkaEvent,
};

type Key<T> = Arc<dyn Fn(&T) -> Result<Option<Bytes>, SinkError> + Send + Sync>;
/// Appends a value. Returns `false` if the record is a tombstone instead.
type Encode<T> = Arc<dyn Fn(&T, &mut Vec<u8>) -> Result<bool, SinkError> + Send + Sync>;

/// Adds the headers and the timestamp of a value to its record.
type Metadata<T> = fn(&T, &mut KafkaRecord);

/// These name the schemas of the original key and value, which the sink has encoded again.
const SCHEMA_HEADERS: [&str; 2] = ["__key_schema_id", "__value_schema_id"];

/// A key, and where its value is in the batch's buffer.
type Encoded = (Option<Bytes>, Option<Range<usize>>);

/// Writes typed values to one topic, in JSON or in a format of a Schema Registry. [`KafkaSink::json`] and its siblings
/// create it, with `S` as the builder until it is built.
pub struct KafkaTypedSink<T, S = KafkaSink> {
    pub(super) sink: S,
    pub(crate) format: Format<T>,
}

/// The writer of a [`KafkaTypedSink`].
pub struct KafkaTypedWriter<T> {
    writer: KafkaWriter,
    format: Format<T>,
}

pub(crate) struct Format<T> {
    pub(crate) topic: Arc<str>,
    pub(crate) key: Option<Key<T>>,
    /// `None` for plain JSON.
    pub(crate) value: Option<Encode<T>>,
    metadata: Option<Metadata<T>>,
    /// The schemas that `key` and `value` need.
    #[cfg(feature = "avro")]
    pub(crate) framings: Vec<Arc<crate::registry::Framing>>,
}

impl<T> Format<T> {
    /// A copy for a writer, once its schemas are known.
    async fn open(&self) -> Result<Self, SinkError> {
        #[cfg(feature = "avro")]
        for framing in &self.framings {
            framing.open().await?;
        }
        let Self { topic, key, value, metadata, .. } = self;
        Ok(Self { key: key.clone(), value: value.clone(), metadata: *metadata, ..Self::new(topic.clone()) })
    }

    fn new(topic: Arc<str>) -> Self {
        Self {
            topic,
            key: None,
            value: None,
            metadata: None,
            #[cfg(feature = "avro")]
            framings: Vec::new(),
        }
    }
}

impl<T, S> fmt::Debug for KafkaTypedSink<T, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaTypedSink").field("topic", &self.format.topic).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for KafkaTypedWriter<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaTypedWriter").field("topic", &self.format.topic).finish_non_exhaustive()
    }
}

impl KafkaSink {
    /// Configures a sink that writes each value to `topic` as JSON. A value with a NaN or an infinity is rejected.
    /// `None` with a key is a tombstone.
    pub fn json<T: Serialize>(brokers: Brokers, topic: &str) -> KafkaTypedSink<T, KafkaSinkBuilder> {
        KafkaTypedSink { sink: Self::builder(brokers, [topic]), format: Format::new(topic.into()) }
    }
}

impl<T> KafkaTypedSink<T, KafkaSinkBuilder> {
    /// Derives each record's key, such as a `String`, from its value. Default: no key.
    #[must_use]
    pub fn key<K: Into<Bytes>>(mut self, key: impl Fn(&T) -> K + Send + Sync + 'static) -> Self {
        self.format.key = Some(Arc::new(move |value| Ok(Some(key(value).into()))));
        self
    }

    /// Like [`key`](Self::key), for records that may have none. A [`KafkaEvent`](crate::KafkaEvent) keeps its key, also
    /// as a tombstone, with `.optional_key(|event| event.key.clone())`.
    ///
    /// To relay tombstones, read `json::<Option<T>>().with_metadata()` and change each event's value with
    /// `KafkaEvent::map`.
    #[must_use]
    pub fn optional_key<K: Into<Bytes>>(mut self, key: impl Fn(&T) -> Option<K> + Send + Sync + 'static) -> Self {
        self.format.key = Some(Arc::new(move |value| Ok(key(value).map(Into::into))));
        self
    }

    /// Sets options of the underlying sink, such as its staging or prefix.
    #[must_use]
    pub fn options(mut self, set: impl FnOnce(KafkaSinkBuilder) -> KafkaSinkBuilder) -> Self {
        self.sink = set(self.sink);
        self
    }

    /// Builds the sink without connecting. `Job::named` does this itself.
    ///
    /// # Errors
    /// See [`KafkaSinkBuilder::build`].
    pub fn build(self) -> Result<KafkaTypedSink<T>, KafkaError> {
        Ok(KafkaTypedSink { sink: self.sink.build()?, format: self.format })
    }
}

impl<V, K> KafkaTypedSink<KafkaEvent<V, K>, KafkaSinkBuilder> {
    /// Writes each event with its headers and its timestamp, so that trace context passes a relay. By default a record
    /// has no headers, and the time of its publication.
    #[must_use]
    pub fn keep_metadata(mut self) -> Self {
        self.format.metadata = Some(|event, record| {
            let headers = event.headers.iter().filter(|(name, _)| !SCHEMA_HEADERS.contains(&name.as_str()));
            record.headers = headers.cloned().collect();
            record.timestamp_ms = event.timestamp_ms.filter(|time| *time > 0);
        });
        self
    }
}

impl<T: Serialize + Send + 'static> IntoSink for KafkaTypedSink<T, KafkaSinkBuilder> {
    type Sink = KafkaTypedSink<T>;

    fn into_sink(self, context: &SinkContext) -> Result<Self::Sink, Cause> {
        Ok(KafkaTypedSink { sink: self.sink.into_sink(context)?, format: self.format })
    }
}

#[async_trait]
impl<T: Serialize + Send + 'static> TwoPhaseSink for KafkaTypedSink<T> {
    type Record = T;
    type Handle = KafkaHandle;
    type Writer = KafkaTypedWriter<T>;
    type Committer = KafkaCommitter;

    fn capabilities(&self) -> Capabilities {
        let capabilities = self.sink.capabilities().record_content(ratified_runtime::author::json_content::<T>);
        #[cfg(feature = "avro")]
        let capabilities = self.format.framings.iter().cloned().fold(capabilities, |capabilities, framing| {
            let probed = framing.clone();
            let capabilities = capabilities.takes_json_text(move || {
                let framing = probed.clone();
                async move { Ok(framing.open().await?.is_some_and(ratified_avro::Schema::has_json_field)) }
            });
            capabilities.start_check(move |_| {
                let framing = framing.clone();
                async move { framing.open().await.map(drop) }
            })
        });
        capabilities
    }

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        Ok(KafkaTypedWriter { format: self.format.open().await?, writer: self.sink.writer().await? })
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Self::Writer>>, SinkError> {
        let format = self.format.open().await?;
        let wrap = |writer| KafkaTypedWriter { writer, format };
        Ok(self.sink.direct_writer().await?.map(|decider| decider.map(wrap)))
    }

    async fn committer(&self) -> Result<KafkaCommitter, SinkError> {
        self.sink.committer().await
    }
}

impl<T: Serialize> KafkaTypedWriter<T> {
    /// The records share one buffer.
    fn encode(&self, values: &[T]) -> Result<Vec<KafkaRecord>, SinkError> {
        let mut bytes = Vec::new();
        let mut parts = Vec::with_capacity(values.len());
        for (index, value) in values.iter().enumerate() {
            parts.push(self.encode_one(value, &mut bytes).map_err(|error| error.at_record(index))?);
        }
        let bytes = Bytes::from(bytes);
        let record = |((key, range), value): (Encoded, &T)| {
            let content = range.map(|range| bytes.slice(range));
            let mut record = KafkaRecord::of(self.format.topic.clone(), key, content, Vec::new(), None);
            if let Some(add_metadata) = self.format.metadata {
                add_metadata(value, &mut record);
            }
            record
        };
        Ok(parts.into_iter().zip(values).map(record).collect())
    }

    fn encode_one(&self, value: &T, out: &mut Vec<u8>) -> Result<Encoded, SinkError> {
        let key = self.format.key.as_ref().map_or(Ok(None), |key| key(value))?;
        let start = out.len();
        let has_value = match &self.format.value {
            Some(encode) => encode(value, out)?,
            None => {
                json_line(value, out).map_err(SinkError::invalid_record)?;
                out.pop(); // Removes the line end.
                key.is_none() || out.get(start..) != Some(b"null")
            }
        };
        Ok((key, has_value.then_some(start..out.len())))
    }
}

#[async_trait]
impl<T: Serialize + Send + 'static> SinkWriter for KafkaTypedWriter<T> {
    type Record = T;
    type Handle = KafkaHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<KafkaHandle, SinkError> {
        self.writer.begin(txn).await
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut KafkaHandle, mut values: Vec<T>) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut values).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut KafkaHandle) -> Result<(), SinkError> {
        self.writer.pre_commit(txn, handle).await
    }

    async fn decide(&mut self, txn: &TxnContext, handle: &KafkaHandle) -> Result<(), SinkError> {
        self.writer.decide(txn, handle).await
    }

    fn hooks(&self) -> &dyn WriterHooks {
        self.writer.hooks()
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

#[async_trait]
impl<T: Serialize + Send + 'static> WriterRecordHooks for KafkaTypedWriter<T> {
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut KafkaHandle,
        values: &mut Vec<T>,
    ) -> Result<(), SinkError> {
        match self.encode(values) {
            Ok(records) => self.writer.write(txn, handle, records).await,
            Err(error) => self.writer.fail(txn, error), // Fails the open transaction too.
        }
    }

    fn check_record(&mut self, value: &T) -> Result<(), SinkError> {
        self.encode(std::slice::from_ref(value))?.iter().try_for_each(|record| self.writer.check_record(record))
    }
}

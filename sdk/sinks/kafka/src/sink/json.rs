//! Typed values as JSON records of one topic.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use ratified_runtime::{
    Capabilities, Cause, Decider, SinkError, SinkWriter, TwoPhaseSink, TxnContext, WriterCapabilities,
    author::json_line,
    job::{IntoSink, SinkContext},
};
use serde::Serialize;

use super::{KafkaCommitter, KafkaHandle, KafkaRecord, KafkaSink, KafkaSinkBuilder, KafkaWriter};
use crate::connection::{Brokers, KafkaError};

type Key<T> = Arc<dyn Fn(&T) -> Bytes + Send + Sync>;

/// Writes values to one topic as JSON. Created by [`KafkaSink::json`], with `S` as the builder until it is built.
pub struct KafkaJsonSink<T, S = KafkaSink> {
    sink: S,
    topic: Arc<str>,
    key: Option<Key<T>>,
}

/// The writer of a [`KafkaJsonSink`].
pub struct KafkaJsonWriter<T> {
    writer: KafkaWriter,
    topic: Arc<str>,
    key: Option<Key<T>>,
}

impl<T, S> fmt::Debug for KafkaJsonSink<T, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaJsonSink").field("topic", &self.topic).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for KafkaJsonWriter<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaJsonWriter").field("topic", &self.topic).finish_non_exhaustive()
    }
}

impl KafkaSink {
    /// Configures a sink that writes each value to `topic` as JSON. A value with a NaN or an infinity is rejected.
    pub fn json<T: Serialize>(brokers: Brokers, topic: &str) -> KafkaJsonSink<T, KafkaSinkBuilder> {
        KafkaJsonSink { sink: Self::builder(brokers, [topic]), topic: topic.into(), key: None }
    }
}

impl<T> KafkaJsonSink<T, KafkaSinkBuilder> {
    /// Derives each record's key, such as a `String`, from its value. Default: no key.
    #[must_use]
    pub fn key<K: Into<Bytes>>(mut self, key: impl Fn(&T) -> K + Send + Sync + 'static) -> Self {
        self.key = Some(Arc::new(move |value| key(value).into()));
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
    pub fn build(self) -> Result<KafkaJsonSink<T>, KafkaError> {
        Ok(KafkaJsonSink { sink: self.sink.build()?, topic: self.topic, key: self.key })
    }
}

impl<T: Serialize + Send + 'static> IntoSink for KafkaJsonSink<T, KafkaSinkBuilder> {
    type Sink = KafkaJsonSink<T>;

    fn into_sink(self, context: &SinkContext) -> Result<Self::Sink, Cause> {
        Ok(KafkaJsonSink { sink: self.sink.into_sink(context)?, topic: self.topic, key: self.key })
    }
}

#[async_trait]
impl<T: Serialize + Send + 'static> TwoPhaseSink for KafkaJsonSink<T> {
    type Record = T;
    type Handle = KafkaHandle;
    type Writer = KafkaJsonWriter<T>;
    type Committer = KafkaCommitter;

    fn capabilities(&self) -> Capabilities {
        self.sink.capabilities()
    }

    ratified_runtime::deprecated_flags!(sink);

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        Ok(KafkaJsonWriter { writer: self.sink.writer().await?, topic: self.topic.clone(), key: self.key.clone() })
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Self::Writer>>, SinkError> {
        let wrap = |writer| KafkaJsonWriter { writer, topic: self.topic.clone(), key: self.key.clone() };
        Ok(self.sink.direct_writer().await?.map(|decider| decider.map(wrap)))
    }

    async fn committer(&self) -> Result<KafkaCommitter, SinkError> {
        self.sink.committer().await
    }
}

impl<T: Serialize> KafkaJsonWriter<T> {
    /// The records share one buffer.
    fn encode(&self, values: &[T]) -> Result<Vec<KafkaRecord>, SinkError> {
        let (mut lines, mut ranges) = (Vec::new(), Vec::with_capacity(values.len()));
        for (index, value) in values.iter().enumerate() {
            let start = lines.len();
            json_line(value, &mut lines).map_err(|why| SinkError::invalid_record(why).at_record(index))?;
            ranges.push(start..lines.len() - 1);
        }
        let lines = Bytes::from(lines);
        let record = |(value, range)| {
            let key = self.key.as_ref().map(|key| key(value));
            KafkaRecord::of(self.topic.clone(), key, Some(lines.slice(range)), Vec::new(), None)
        };
        Ok(values.iter().zip(ranges).map(record).collect())
    }
}

#[async_trait]
impl<T: Serialize + Send + 'static> SinkWriter for KafkaJsonWriter<T> {
    type Record = T;
    type Handle = KafkaHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<KafkaHandle, SinkError> {
        self.writer.begin(txn).await
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut KafkaHandle, mut values: Vec<T>) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut values).await
    }

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut KafkaHandle,
        values: &mut Vec<T>,
    ) -> Result<(), SinkError> {
        match self.encode(values) {
            Ok(records) => self.writer.write(txn, handle, records).await,
            Err(error) => self.writer.fail(txn, error),
        }
    }

    fn check_record(&mut self, value: &T) -> Result<(), SinkError> {
        self.encode(std::slice::from_ref(value))?.iter().try_for_each(|record| self.writer.check_record(record))
    }

    fn capabilities(&self) -> WriterCapabilities {
        self.writer.capabilities()
    }

    fn is_full(&self) -> bool {
        self.writer.is_full()
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut KafkaHandle) -> Result<(), SinkError> {
        self.writer.pre_commit(txn, handle).await
    }

    async fn decide(&mut self, txn: &TxnContext, handle: &KafkaHandle) -> Result<(), SinkError> {
        self.writer.decide(txn, handle).await
    }

    fn staged_bytes(&self) -> u64 {
        self.writer.staged_bytes()
    }
}

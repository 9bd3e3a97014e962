//! The sink and its options.

mod history;
mod markers;
mod output;
mod routing;
mod transactions;

use std::{fmt, sync::Arc, time::Duration};

use magnetar_proto::pb::SingleMessageMetadata;
use ratified_runtime::{
    Cause,
    author::json_line,
    direct::{Direct, Spool},
    job::{IntoSink, SinkContext},
};
use serde::{Serialize, de::DeserializeOwned};

use self::transactions::Session;
pub use self::{routing::Hashing, transactions::PulsarTransaction};
use crate::{
    Compression, Pulsar, PulsarMessage,
    message::key_values,
    topic::{Topic, is_namespace},
};

type Encode<R> = fn(&R, &mut Vec<u8>) -> Result<SingleMessageMetadata, Cause>;
type Annotate<R> = Box<dyn Fn(&R, &mut SingleMessageMetadata) + Send + Sync>;

struct Settings {
    topic: Topic,
    marker_namespace: String,
    transaction_timeout: Duration,
    hashing: Hashing,
    compression: Compression,
    batch_messages: usize,
    batches_by_key: bool,
}

/// Writes to an existing topic exactly once. Pass it to `Job::named`, or call [`write_ahead`](Self::write_ahead) for an
/// engine, half messages or dead letters.
#[must_use]
pub struct PulsarSink<R> {
    settings: Settings,
    session: Arc<Session>,
    encode: Encode<R>,
    annotations: Vec<Annotate<R>>,
}

impl PulsarSink<PulsarMessage> {
    /// Writes messages as they are.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn raw(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause> {
        Self::new(pulsar, topic, |message, out| {
            out.extend_from_slice(message.value.as_deref().unwrap_or_default());
            Ok(message.metadata())
        })
    }
}

impl<R: Serialize> PulsarSink<R> {
    /// Writes each record as JSON. A record with a NaN or an infinity is rejected.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn json(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause> {
        Self::new(pulsar, topic, |record, out| {
            json_line(record, out)?;
            out.pop();
            Ok(SingleMessageMetadata::default())
        })
    }
}

impl<R> PulsarSink<R> {
    fn new(pulsar: &Pulsar, topic: &str, encode: Encode<R>) -> Result<Self, Cause> {
        let topic = Topic::parse(topic)?;
        let settings = Settings {
            marker_namespace: topic.namespace.clone(),
            topic,
            transaction_timeout: Duration::from_secs(300),
            hashing: Hashing::default(),
            compression: Compression::default(),
            batch_messages: 1000,
            batches_by_key: false,
        };
        Ok(Self { session: Session::new(pulsar, &settings.topic), settings, encode, annotations: Vec::new() })
    }

    fn annotated(mut self, annotate: impl Fn(&R, &mut SingleMessageMetadata) + Send + Sync + 'static) -> Self {
        self.annotations.push(Box::new(annotate));
        self
    }

    fn encode(&self, record: &R, value: &mut Vec<u8>) -> Result<SingleMessageMetadata, Cause> {
        let mut metadata = (self.encode)(record, value)?;
        self.annotations.iter().for_each(|annotate| annotate(record, &mut metadata));
        Ok(metadata)
    }

    /// Sets each message's key, which chooses its partition. Messages without one are spread over all partitions.
    pub fn key<K: Into<Option<String>>>(self, key: impl Fn(&R) -> K + Send + Sync + 'static) -> Self {
        self.annotated(move |record, metadata| {
            (metadata.partition_key, metadata.partition_key_b64_encoded) = (key(record).into(), None)
        })
    }

    /// Adds properties to each message.
    pub fn properties<I, K, V>(self, properties: impl Fn(&R) -> I + Send + Sync + 'static) -> Self
    where
        I: IntoIterator<Item = (K, V)>,
        K: Into<String>,
        V: Into<String>,
    {
        self.annotated(move |record, metadata| {
            metadata
                .properties
                .extend(key_values(properties(record).into_iter().map(|(name, value)| (name.into(), value.into()))));
        })
    }

    /// Sets each message's event time, in milliseconds since 1970.
    pub fn event_time(self, millis: impl Fn(&R) -> u64 + Send + Sync + 'static) -> Self {
        self.annotated(move |record, metadata| metadata.event_time = Some(millis(record)))
    }

    /// Sets how keys choose partitions. Default: [`Hashing::JavaString`].
    pub fn hashing(mut self, hashing: Hashing) -> Self {
        self.settings.hashing = hashing;
        self
    }

    /// Compresses each batch. Default: none.
    pub fn compression(mut self, compression: Compression) -> Self {
        self.settings.compression = compression;
        self
    }

    /// The most messages in a batch, from 1 to 100,000. A batch also ends at 128 KiB. Default: 1,000.
    pub fn batch_messages(mut self, count: usize) -> Self {
        self.settings.batch_messages = count.clamp(1, 100_000);
        self
    }

    /// Ends a batch when the key changes. Key_Shared subscriptions need this, because a broker dispatches a whole batch by
    /// its first key. Default: `false`.
    pub fn batch_by_key(mut self, is_enabled: bool) -> Self {
        self.settings.batches_by_key = is_enabled;
        self
    }

    /// How long a transaction may stay open, from a second to a day. A job checkpoints after a third of it. If a
    /// job dies and is not restarted, the topic's consumers wait this long. Default: five minutes.
    pub fn transaction_timeout(mut self, timeout: Duration) -> Self {
        self.settings.transaction_timeout = timeout.clamp(Duration::from_secs(1), Duration::from_secs(86_400));
        self
    }

    /// Keeps the marker topic in this `tenant/namespace`. It must never change. Default: that of the output.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn marker_namespace(mut self, namespace: &str) -> Result<Self, Cause> {
        if !is_namespace(namespace) {
            return Err(Cause::new(format!("invalid Pulsar namespace {namespace:?}; use TENANT/NAMESPACE")));
        }
        namespace.clone_into(&mut self.settings.marker_namespace);
        Ok(self)
    }

    /// A sink that can also stage its records. See [`Direct::write_ahead`].
    pub fn write_ahead(self, spool: Spool) -> Direct<Self>
    where
        R: Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        Direct::new(self).write_ahead(spool)
    }
}

impl<R> fmt::Debug for PulsarSink<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PulsarSink").field("topic", &self.settings.topic.to_string()).finish_non_exhaustive()
    }
}

impl<R: Send + Sync + 'static> IntoSink for PulsarSink<R> {
    type Sink = Direct<Self>;

    fn into_sink(self, _: &SinkContext) -> Result<Direct<Self>, Cause> {
        Ok(Direct::new(self))
    }
}

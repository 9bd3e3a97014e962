//! The sink and its options.
//!
//! * A *marker* is the value that a job commits with its rows, in a topic of its own. An *intent* in that topic
//!   announces a transaction, and a *manifest* lists the *span* of entries that it has in each partition.
//! * An *entry* is one stored batch. A coordinator has *forgotten* a transaction once it has finished with it.
//! * A *derived* or *inferred* schema is one that a sink has built from its records, for a topic that had none.

mod batches;
mod buffers;
mod confirm;
mod encoding;
mod history;
mod identity;
mod inferred;
mod manifest;
mod markers;
mod orphans;
mod output;
mod repair;
mod routing;
mod session;
mod shapes;
mod stored;
mod transactions;

use std::{fmt, sync::Arc, time::Duration};

use ratified_runtime::{
    Cause,
    direct::{Direct, Spool},
    job::IntoSink,
    spi::SinkContext,
};
use serde::{Serialize, de::DeserializeOwned};

use self::{
    encoding::{Envelope, Format, Serde},
    session::Session,
};
pub use self::{routing::Hashing, transactions::PulsarTransaction};
use crate::{
    Compression, Pulsar, PulsarMessage, PulsarSchema,
    message::key_values,
    topic::{Topic, is_namespace},
    wire::TxnId,
};

type Annotate<R> = Box<dyn Fn(&R, &mut Envelope) + Send + Sync>;

#[derive(Clone)]
struct Settings {
    topic: Topic,
    marker_namespace: String,
    transaction_timeout: Duration,
    hashing: Hashing,
    compression: Compression,
    batch_messages: usize,
    /// `None` follows the topic's subscriptions.
    batches_by_key: Option<bool>,
    /// `None` for the topic's newest.
    schema: Option<PulsarSchema>,
    is_raw: bool,
    /// Whether messages can have keys, by which the topic may be compacted.
    has_keys: bool,
    accepted: Vec<TxnId>,
    allows_unconfirmed: bool,
}

/// Writes to an existing topic exactly once. Pass it to `Job::named`, or call [`write_ahead`](Self::write_ahead) for an
/// engine, half messages or dead letters.
///
/// By default, a job commits when it has caught up, at most ten times a second. Under a backlog, it commits once a
/// second. While the topic's backlog quota blocks producers, the job waits.
///
/// Added partitions are used within 10 seconds. Keys then move, as with any Pulsar producer. If a partition that the
/// job has written to is deleted and recreated, the job stops. The command `accept` continues without the lost output.
///
/// A tombstone is `None` of an `Option<T>`. To relay it with its key, read `PulsarEvent<Option<T>>` and set
/// [`metadata`](Self::metadata).
///
/// # Dropped commits
///
/// Pulsar can acknowledge a commit that never reaches a partition, so the sink confirms each commit. Confirming takes
/// one admin request per partition, or three if other transactions write there too. A job that has reached the admin
/// API waits out its outages, even 404s.
///
/// A partition that has missed a commit or an abort holds back its consumers until the job frees it. That is immediate
/// for a superuser, and on a broker without authorization. Other roles must wait for all older transactions of the same
/// Pulsar coordinator, which after a kill can take `transaction_timeout`. The job reports an outage meanwhile.
///
/// Pulsar 4.2.4 can drop a commit while a bundle moves. Pulsar 3.0.7 and 4.0.6 handle that failure with the same code.
/// The repair has these limits:
///
/// - A job does not start without the admin API, unless you set [`allow_unconfirmed`](Self::allow_unconfirmed).
/// - Without `consume` on the output topic, the job stops if it must read rows back. It must do so after a crash, or if
///   a checkpoint exceeds 16 MiB.
/// - If the job dies before it has confirmed, the broker may delete the rows that it needs. The job then stops, and
///   names the input range. [`accept_commit`](Self::accept_commit) continues without those rows. If you first `seek`
///   back to that range, its delivered rows are duplicated instead.
/// - If the job dies before it has confirmed, and other producers keep committing to the topic, the partition aborts
///   the dropped rows. If retention deletes that part of the topic before the restart, the loss can go unnoticed.
///
/// A retention policy on the output that outlasts the job's downtime rules out the last two cases.
///
/// # Late messages
///
/// A broker accepts messages of a transaction that has already ended. The sink therefore sends nothing in the last
/// fifth of `transaction_timeout`. Messages can still be duplicated in these cases:
///
/// - A frozen process or the network delays them for longer than that.
/// - They are in flight when another copy of the job takes over.
/// - The broker drops a commit, and a delayed copy of it arrives just as the sink commits its repair.
///
/// Such messages can also block a partition's consumers until the job next commits to it.
///
/// # Schemas
///
/// A source reads each message by its own schema version. A sink reads the topic's schema when it opens.
///
/// | The topic's schema | A source reads | A sink writes |
/// |---|---|---|
/// | Avro | By the rules of the crate `ratified-avro` | The same |
/// | JSON | As JSON | As JSON. A record that does not fit the schema is a dead letter |
/// | String | `typed` yields the text, and `json` parses it | `typed` writes a string as it is, and `json` writes its JSON |
/// | None | As JSON | As JSON, with a derived schema if the records are structs |
/// | Any other | The job stops and names the type | The same |
#[must_use]
pub struct PulsarSink<R> {
    settings: Settings,
    session: Arc<Session>,
    format: Format<R>,
    annotations: Vec<Annotate<R>>,
}

impl PulsarSink<PulsarMessage> {
    /// Writes messages as they are, and registers their schemas. A message without one must fit that of the topic.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn raw(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause> {
        Self::new(pulsar, topic, Format::Raw(|message| message))
    }
}

impl<R: Serialize> PulsarSink<R> {
    /// Writes each record by the topic's schema: as Avro, JSON or a string. `None` with a key is a tombstone.
    ///
    /// A topic without a schema gets JSON, and a JSON schema that is derived from the first records if they are
    /// structs. JSON with a NaN or an infinity is rejected.
    ///
    /// A JSON schema allows additional fields in a record.
    ///
    /// A derived schema lets typed consumers subscribe. It has the fields that the first records reveal, so it omits
    /// maps, variants with data, and options that are `None`. For an exact schema, set [`schema`](Self::schema).
    ///
    /// If a later batch does not fit a derived schema, the sink offers the broker a new version. A message that fits no
    /// version stops the job where schemas are enforced. Elsewhere the sink logs a warning and writes it without a
    /// schema version, as Apache's bytes producer does.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn typed(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause> {
        Self::new(pulsar, topic, Format::Serde(Serde::new(false)))
    }

    /// Like [`typed`](Self::typed), but a string schema gets the JSON of a string, with its quotes.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn json(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause> {
        Self::new(pulsar, topic, Format::Serde(Serde::new(true)))
    }
}

impl<R> PulsarSink<R> {
    fn new(pulsar: &Pulsar, topic: &str, format: Format<R>) -> Result<Self, Cause> {
        let topic = Topic::parse(topic)?;
        let settings = Settings {
            marker_namespace: topic.namespace.clone(),
            topic,
            transaction_timeout: Duration::from_secs(300),
            hashing: Hashing::default(),
            compression: Compression::default(),
            batch_messages: 1000,
            batches_by_key: None,
            schema: None,
            is_raw: matches!(format, Format::Raw(_)),
            has_keys: matches!(format, Format::Raw(_)),
            accepted: Vec::new(),
            allows_unconfirmed: false,
        };
        Ok(Self { session: Session::new(pulsar, &settings.topic), settings, format, annotations: Vec::new() })
    }

    fn annotated(mut self, annotate: impl Fn(&R, &mut Envelope) + Send + Sync + 'static) -> Self {
        self.annotations.push(Box::new(annotate));
        self
    }

    /// Writes with this schema, which the broker adds if it is new and compatible. Default: the topic's newest.
    pub fn schema(mut self, schema: PulsarSchema) -> Self {
        self.settings.schema = Some(schema);
        self
    }

    /// Takes each message's keys, properties and times from another message, as in `.metadata(|event| &event.message)`.
    /// It replaces what earlier options have set.
    pub fn metadata(mut self, message: impl Fn(&R) -> &PulsarMessage + Send + Sync + 'static) -> Self {
        self.settings.has_keys = true;
        self.annotated(move |record, envelope| {
            let null_value = envelope.metadata.null_value;
            *envelope = Envelope::of(message(record));
            envelope.metadata.null_value = null_value;
        })
    }

    /// Delays each message's delivery to Shared and Key_Shared subscriptions until a time, in milliseconds since 1970.
    pub fn deliver_at(self, millis: impl Fn(&R) -> Option<u64> + Send + Sync + 'static) -> Self {
        self.annotated(move |record, envelope| envelope.deliver_at = millis(record))
    }

    /// Sets each message's key, which chooses its partition. Messages without one are spread over all partitions.
    ///
    /// Compaction keeps the last message of each key, so `redrive` then needs `--overwrite`.
    pub fn key<K: Into<Option<String>>>(mut self, key: impl Fn(&R) -> K + Send + Sync + 'static) -> Self {
        self.settings.has_keys = true;
        self.annotated(move |record, Envelope { metadata, .. }| {
            metadata.partition_key = key(record).into();
            metadata.partition_key_b64_encoded = None;
        })
    }

    /// Adds properties to each message.
    pub fn properties<I, K, V>(self, properties: impl Fn(&R) -> I + Send + Sync + 'static) -> Self
    where
        I: IntoIterator<Item = (K, V)>,
        K: Into<String>,
        V: Into<String>,
    {
        self.annotated(move |record, Envelope { metadata, .. }| {
            let pairs = properties(record).into_iter().map(|(name, value)| (name.into(), value.into()));
            metadata.properties.extend(key_values(pairs));
        })
    }

    /// Sets each message's event time, in milliseconds since 1970.
    pub fn event_time(self, millis: impl Fn(&R) -> u64 + Send + Sync + 'static) -> Self {
        self.annotated(move |record, Envelope { metadata, .. }| metadata.event_time = Some(millis(record)))
    }

    /// Sets how keys choose partitions. Default: [`Hashing::JavaString`].
    ///
    /// Choose Murmur3 if the topic's other producers use `Murmur3_32Hash`.
    pub fn hashing(mut self, hashing: Hashing) -> Self {
        self.settings.hashing = hashing;
        self
    }

    /// Compresses each batch with LZ4, zlib, Zstandard or Snappy. Default: none.
    pub fn compression(mut self, compression: Compression) -> Self {
        self.settings.compression = compression;
        self
    }

    /// Gives each key its own batches, so that a Key_Shared subscription spreads the keys over its consumers. Messages
    /// of different keys then change their order. Without it, one consumer gets all keys of a partition. Default: on
    /// while the topic has such a subscription.
    pub fn batch_by_key(mut self, is_enabled: bool) -> Self {
        self.settings.batches_by_key = Some(is_enabled);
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

    /// Lets the job start if the admin API is forbidden or unreachable. It then confirms no commit until the API
    /// responds, so a [dropped commit](#dropped-commits) can lose or duplicate rows. After the crash of a job that had
    /// access, the start still waits for the API. Default: `false`.
    pub fn allow_unconfirmed(mut self, allows: bool) -> Self {
        self.settings.allows_unconfirmed = allows;
        self
    }

    /// Continues after a transaction whose commit Pulsar has dropped, although some of its rows may be missing.
    ///
    /// The sink normally repairs such a commit. If the broker has already deleted the rows, the job stops and names the
    /// transaction, such as `"3:1207"`. This call affects no other transaction. It is needed for one start only.
    ///
    /// # Errors
    /// The text is not the id of a Pulsar transaction.
    pub fn accept_commit(mut self, transaction: &str) -> Result<Self, Cause> {
        let invalid = |_| {
            Cause::new(format!("invalid Pulsar transaction {transaction:?}; copy it from the error, as in \"3:1207\""))
        };
        self.settings.accepted.push(transaction.parse().map_err(invalid)?);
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

/// The options of a [`PulsarSink`] that only tests need.
pub trait PulsarTuning: Sized {
    /// The most messages in a batch, from 1 to 100,000. A batch also ends at 128 KiB. Default: 1,000.
    fn batch_messages(self, count: usize) -> Self;
}

impl<R> PulsarTuning for PulsarSink<R> {
    fn batch_messages(mut self, count: usize) -> Self {
        self.settings.batch_messages = count.clamp(1, 100_000);
        self
    }
}

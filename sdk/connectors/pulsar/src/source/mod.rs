//! The source and its options.
//!
//! * A partition stores *entries*, each a message or a batch, in a sequence of *ledgers*, like Kafka's segments.
//! * A *cursor* is the job's position in one partition. The job's *subscription* retains the entries after it.
//! * The *seal* is a subscription property that each acknowledgement sets, and that a reset erases; see `loss`.

mod chunks;
mod compacted;
mod job;
mod lag;
mod loss;
mod moves;
mod partition;
mod position;
mod reading;
mod record;
mod schemas;
mod subscription;

use std::{fmt, sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use ratified_avro::Problem;
use ratified_runtime::{
    Cause,
    spi::{CauseExt as _, at_input},
};
use serde::de::DeserializeOwned;

pub use self::{
    moves::PulsarStart,
    position::PulsarPosition,
    record::{PulsarEvent, PulsarRecord},
};
use self::{
    reading::Reading,
    record::Received,
    schemas::{Schemas, json, typed},
    subscription::Subscription,
};
use crate::{
    Pulsar, PulsarMessage,
    error::{Error, Result},
    message::EntryId,
    topic::Topic,
    wire::Client,
};

/// The position of this many partitions must fit in a commit.
const MAX_PARTITIONS: usize = 512;
const MAX_READ_BYTES: u64 = 1 << 20;
const IDLE_WAIT: Duration = Duration::from_millis(100);

/// Reads the committed messages of all partitions of a topic, in order within each.
///
/// A delayed message is read at once, and its delivery time is part of its metadata. A new job on a compacted topic
/// also gets the keys whose original messages are gone. A dead letter keeps its message's key and properties.
///
/// The job acknowledges each commit, so the subscription's backlog is the job's lag. The lag is also exported in bytes
/// and seconds. Resetting the subscription or clearing its backlog does not move the job, which reads the skipped
/// messages if they still exist. The job waits while a topic moves or a broker restarts.
///
/// # Limits
///
/// | Subject | Limit |
/// |---|---|
/// | A message or a batch, after its chunks are joined and decompressed | 256 MiB |
/// | The incomplete chunked messages of a partition | 256 MiB together. The oldest give way |
/// | A batch | 500,000 messages and properties together |
/// | The key and properties of a message in a batch | 5 MiB |
///
/// A message or batch beyond a limit is one dead letter. That of a chunked message lacks the content. The job's sink
/// may have a lower limit: a `FileSink` takes 64 MiB by default.
///
/// The source reads about 16 MiB ahead, and at least one entry for each partition. A job needs several times the size
/// of its largest message in memory.
///
/// # Commands
///
/// | Command | Effect |
/// |---|---|
/// | `accept` | Gives up the missing messages, and continues with the oldest unread ones |
/// | `seek --to start`, `end` or a time | Moves all partitions |
/// | `seek --to 0=12:3,2=14:0` | Sets the next `LEDGER:ENTRY` of some partitions, up to their end |
/// | `reset` | Also deletes the job's subscription and marker topic |
///
/// # Deleted ledgers
///
/// Pulsar keeps no record of skipped or expired messages once their ledger is deleted and the topic has moved. If the
/// ledger of the job's position is deleted while the job is down, the source decides as follows:
///
/// - The job stops if the backlog was cleared, even an empty one, or has visibly expired. `accept` then reads every
///   unread message that still exists.
/// - The job stops if it was down for longer than the topic's TTL or age quota, and the topic has moved more than once.
///   If nothing was produced meanwhile, `accept` loses nothing.
/// - The job continues without noticing `expire-messages` on its subscription, if the topic has since moved twice, or
///   once for a partition with transactions. The same holds for a TTL that was set and removed again.
///
/// A retention policy that outlasts the job's downtime prevents a loss in all these cases.
#[must_use]
pub struct PulsarSource<T> {
    client: Arc<Client>,
    topic: Topic,
    subscription: Option<String>,
    start: PulsarStart,
    is_bounded: bool,
    discovery_interval: Duration,
    decode: Decode<T>,
    schemas: Schemas,
    reading: Reading,
    /// Where a bounded source ends in each partition. The first `seek` sets this.
    ends: Option<Vec<EntryId>>,
    /// How long the topic's settings keep an unread message, if they are readable and limit that.
    lifetime_seconds: Option<u64>,
    has_warned_of_unreadable_settings: bool,
    /// Set under `Job::named`, whose commands can take a subscription over.
    checks_subscription_owner: bool,
    /// Set if the last `seek` chose or changed the position.
    must_commit_start: bool,
    bytes_read: u64,
    /// The error of the next read, after the records that preceded it were returned.
    deferred_error: Option<Error>,
    /// The topic and id of a message that the command `skip` passes.
    message_to_skip: Option<String>,
}

type Decode<T> = fn(&Received) -> Result<T, Problem>;

impl PulsarSource<PulsarMessage> {
    /// Reads messages as they are, each with its schema.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn raw(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause> {
        let mut source = Self::new(pulsar, topic, |received| Ok(received.message.clone()))?;
        source.schemas.is_raw = true;
        Ok(source)
    }
}

impl<T: DeserializeOwned> PulsarSource<PulsarEvent<T>> {
    /// Like [`typed`](Self::typed), with each message's key, properties and times.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn typed_with_metadata(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause> {
        Self::new(pulsar, topic, |received| typed(received).map(|value| received.event(value)))
    }

    /// Like [`json`](Self::json), with each message's key, properties and times.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn json_with_metadata(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause> {
        Self::new(pulsar, topic, |received| json(received).map(|value| received.event(value)))
    }
}

impl<T> PulsarSource<T> {
    /// Reads each message by its schema: Avro, JSON or a string. Without a schema it is JSON. A tombstone is `None`.
    ///
    /// A message that is not a `T` is an unreadable record. At a schema of another type, or at an Avro schema that
    /// cannot fill `T`, the job commits the earlier messages and stops.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn typed(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause>
    where
        T: DeserializeOwned,
    {
        Self::new(pulsar, topic, typed)
    }

    /// Like [`typed`](Self::typed), but also parses the text of a string schema as JSON.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn json(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause>
    where
        T: DeserializeOwned,
    {
        Self::new(pulsar, topic, json)
    }

    fn new(pulsar: &Pulsar, topic: &str, decode: Decode<T>) -> Result<Self, Cause> {
        Ok(Self {
            client: Client::new(pulsar),
            topic: Topic::parse(topic)?,
            subscription: None,
            start: PulsarStart::default(),
            is_bounded: false,
            discovery_interval: Duration::from_secs(10),
            decode,
            schemas: Schemas::default(),
            reading: Reading::new(Vec::new()),
            ends: None,
            lifetime_seconds: None,
            has_warned_of_unreadable_settings: false,
            checks_subscription_owner: false,
            must_commit_start: false,
            bytes_read: 0,
            deferred_error: None,
            message_to_skip: None,
        })
    }

    /// Resolves every Avro message against this schema, strictly by the specification.
    ///
    /// By default, the reader schema is the topic's newest at the job's first start. Later versions add their new
    /// fields to it, and never change the name or the unit of a field that it has.
    ///
    /// # Errors
    /// The text is not an Avro schema.
    pub fn reader_schema(mut self, text: &str) -> Result<Self, Cause> {
        self.schemas.reader = Some(Arc::new(crate::schema::parse(text)?));
        Ok(self)
    }

    /// Names the subscription that retains unread messages. Nothing else may use it, and it must never change. Default:
    /// `ratified-` and the job's name. A source that is read outside a job needs this.
    ///
    /// A new job does not start on a subscription that another job relies on, until the command `accept` takes it over.
    pub fn subscription(mut self, name: &str) -> Self {
        let plain: String =
            name.chars().map(|c| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '_' }).collect();
        self.subscription =
            Some(if plain == name { plain } else { format!("{plain}-{:08x}", crc32c::crc32c(name.as_bytes())) });
        self
    }

    /// Sets where a new job starts. Default: at the oldest message.
    pub fn start_at(mut self, start: PulsarStart) -> Self {
        self.start = start;
        self
    }

    /// Ends once the messages that exist at the start have been read, or before an open transaction.
    pub fn until_end(mut self) -> Self {
        self.is_bounded = true;
        self
    }

    /// How often to look for added partitions. Default: 10 seconds.
    pub fn discovery_interval(mut self, interval: Duration) -> Self {
        self.discovery_interval = interval;
        self
    }

    async fn subscriptions(&self) -> Result<Vec<Subscription>> {
        let unnamed = "the Pulsar source has no subscription; name one with PulsarSource::subscription";
        let name = self.subscription.as_ref().ok_or_else(|| Error::Permanent(unnamed.to_owned()))?;
        let partitions = self.client.partitions(&self.topic).await?;
        if partitions.len() > MAX_PARTITIONS {
            let why = format!(
                "{} has {} partitions, more than {MAX_PARTITIONS}; run a job for each, on TOPIC-partition-N",
                self.topic,
                partitions.len()
            );
            return Err(Error::Permanent(why));
        }
        let subscription = |topic| Subscription {
            client: self.client.clone(),
            topic: Arc::new(topic),
            name: name.clone(),
            lifetime_seconds: self.lifetime_seconds,
            is_first_start: false,
        };
        Ok(partitions.into_iter().map(subscription).collect())
    }

    /// The subscription to each partition, if the job may read from this position.
    async fn subscriptions_for(&mut self, position: Option<&PulsarPosition>) -> Result<Vec<Subscription>, Cause> {
        if let Some(PulsarPosition { topic, .. }) = position.filter(|position| !self.is_in_topic(position)) {
            return Err(Cause::new(format!(
                "the job has read {topic}, not {}; correct the name, or use `seek --to start`",
                self.topic
            )));
        }
        let mut subscriptions = self.subscriptions_at(position).await?;
        if self.is_of_other_job(&subscriptions, position).await? {
            return Err(self.foreign_subscription());
        }
        subscriptions.iter_mut().for_each(|subscription| subscription.is_first_start = position.is_none());
        Ok(subscriptions)
    }

    fn is_in_topic(&self, position: &PulsarPosition) -> bool {
        position.topic == self.topic.to_string()
    }

    /// A job without a position in this topic would acknowledge the unread messages of the job that has one.
    async fn is_of_other_job(&self, subscriptions: &[Subscription], position: Option<&PulsarPosition>) -> Result<bool> {
        if !self.checks_subscription_owner || position.is_some_and(|position| self.is_in_topic(position)) {
            return Ok(false);
        }
        Ok(try_join_all(subscriptions.iter().map(Subscription::is_claimed)).await?.contains(&true))
    }

    fn foreign_subscription(&self) -> Cause {
        let subscription = self.subscription.as_deref().unwrap_or_default();
        let why = format!("the subscription {subscription} of {} retains the input of another job", self.topic);
        Cause::new(why).with_remedy(
            "Give this job another name or subscription. Only if the other job is gone for good, take its subscription \
             over with `accept`",
        )
    }

    /// The subscription to each partition, with the settings that have applied since this position.
    async fn subscriptions_at(&mut self, position: Option<&PulsarPosition>) -> Result<Vec<Subscription>> {
        let mut subscriptions = self.subscriptions().await?;
        let Client { admin, pulsar, .. } = &*self.client;
        // A job that has used the admin API waits for it, because it would otherwise skip the checks for lost messages.
        admin.set_optional(pulsar.trusts_settings || position.is_none_or(|position| position.lacks_admin));
        let expiry = admin.expiry(&self.topic).await?;
        let may_miss_loss = expiry.is_none() && !pulsar.trusts_settings;
        if may_miss_loss && !std::mem::replace(&mut self.has_warned_of_unreadable_settings, true) {
            let also = ", nor a cleared backlog, a recreated topic or another job on its subscription";
            tracing::warn!(
                "cannot read the settings of {}, so the job may not notice messages that expire while it is stopped{}; \
                 make the role an admin of the tenant, or check the topic and set Pulsar::trust_settings(true)",
                self.topic,
                if admin.is_absent() { also } else { "" }
            );
        }
        self.lifetime_seconds = expiry.and_then(|expiry| expiry.lifetime_seconds());
        let shortest =
            self.lifetime_seconds.into_iter().chain(position.and_then(|position| position.lifetime_seconds)).min();
        subscriptions.iter_mut().for_each(|subscription| subscription.lifetime_seconds = shortest);
        Ok(subscriptions)
    }

    fn position_of(&self, partitions: Vec<position::Cursor>) -> PulsarPosition {
        PulsarPosition {
            topic: self.topic.to_string(),
            partitions,
            schemas: self.schemas.ids().to_vec(),
            lifetime_seconds: self.lifetime_seconds,
            lacks_admin: self.client.admin.is_absent(),
            ..PulsarPosition::default()
        }
    }

    fn record(&self, received: Received) -> PulsarRecord<T> {
        PulsarRecord { value: decoded(self.decode, &received).map_err(|problem| problem.to_string()), received }
    }

    fn is_discovery_due(&self) -> bool {
        // If messages expire, idle cursors must regularly record that nothing is unread. `check_idle` does that.
        let interval = self.lifetime_seconds.map_or(Duration::MAX, Reading::note_interval).min(self.discovery_interval);
        !self.reading.has_pending() && self.reading.listed_at.elapsed() >= interval
    }

    async fn discover(&mut self) -> Result<()> {
        // Reading needs no admin API, so its outage keeps the last settings.
        if let Ok(Some(expiry)) = self.client.admin.expiry(&self.topic).await {
            self.lifetime_seconds = expiry.lifetime_seconds();
        }
        let subscriptions = self.subscriptions().await?;
        self.reading.open(subscriptions).await?;
        self.reading.check_idle(self.lifetime_seconds).await
    }

    /// Adds records until there are enough. Stops early at a message that stops the job, and returns its error. A
    /// `Mismatch` between the schema and `T` does that, whereas an `Invalid` value becomes a dead letter.
    async fn fill(&mut self, records: &mut Vec<PulsarRecord<T>>, max_records: usize) -> Result<Option<Cause>> {
        let limit = self.bytes_read + MAX_READ_BYTES;
        while records.len() < max_records && self.bytes_read < limit {
            let wait = if records.is_empty() { IDLE_WAIT } else { Duration::ZERO };
            let Some(received) = self.reading.peek(wait).await? else { break };
            let value = match self.schemas.attach(&self.client, &self.topic, received).await {
                Err(error) if error.is_temporary() => return Err(error),
                Err(error) => Err(Problem::Mismatch(error.to_string())),
                Ok(()) => decoded(self.decode, received),
            };
            if let Err(Problem::Mismatch(why)) = &value
                && self.message_to_skip != Some(received.place())
            {
                let name = std::any::type_name::<T>();
                let why = format!("cannot read {} as {name}: {why}. Change the type", received.place());
                return Ok(Some(at_input(Cause::new(why.clone()), received.dead_letter(why)).after_commit()));
            }
            self.bytes_read += received.message.bytes() as u64;
            let value = value.map_err(|problem| problem.to_string());
            records.extend(self.reading.take().map(|received| PulsarRecord { value, received }));
        }
        Ok(None)
    }
}

fn decoded<T>(decode: Decode<T>, received: &Received) -> Result<T, Problem> {
    let value = if let Some(why) = &received.damage { Err(Problem::Invalid(why.clone())) } else { decode(received) };
    value.map_err(Problem::shortened)
}

impl<T> fmt::Debug for PulsarSource<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PulsarSource").field("topic", &self.topic.to_string()).finish_non_exhaustive()
    }
}

//! The source and its options.

mod lag;
mod moves;
mod partition;
mod position;
mod reading;
mod record;

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::try_join_all;
use ratified_runtime::{
    Cause,
    job::{
        DeadLetter, JobError, JobSource, LagProbe, Read, Relocate, Relocation, Runner, Source, SourceCapabilities,
        SourceProgress, parse_json_line,
    },
};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use self::{lag::Lag, partition::Place, reading::Reading, record::Received};
pub use self::{
    moves::PulsarStart,
    position::PulsarPosition,
    record::{PulsarEvent, PulsarRecord},
};
use crate::{
    Pulsar, PulsarMessage,
    error::{Error, Result},
    message::EntryId,
    topic::Topic,
    wire::{Client, Consumer},
};

/// Their position must fit in a commit.
const MAX_PARTITIONS: usize = 512;
const MAX_READ_BYTES: u64 = 1 << 20;
/// A broker that restarts, or a topic that moves, interrupts a reader for less than this.
const SHORT_OUTAGE: Duration = Duration::from_secs(60);
const IDLE_WAIT: Duration = Duration::from_millis(100);

/// Reads the committed messages of all partitions of a topic, in order within each.
#[must_use]
pub struct PulsarSource<T> {
    client: Arc<Client>,
    topic: Topic,
    subscription: Option<String>,
    start: PulsarStart,
    is_bounded: bool,
    discovery_interval: Duration,
    decode: fn(&Received) -> Result<T, String>,
    reading: Reading,
    /// Where a bounded source ends.
    ends: Option<Vec<EntryId>>,
    has_ttl: bool,
    /// Set under `Job::named`, whose commands can take a subscription over.
    guards_subscription: bool,
    /// The last `seek` chose or changed the position.
    has_moved: bool,
    bytes_read: u64,
    /// When all partitions were last known to be open, and their cursors then.
    last_contact: Option<(Instant, Vec<position::Cursor>)>,
}

fn json<T: DeserializeOwned>(received: &Received) -> Result<T, String> {
    let text = received.message.value.as_deref().map_or(Ok("null"), str::from_utf8);
    parse_json_line(text.map_err(|_| "the message is not UTF-8, so it is not JSON")?)
}

impl PulsarSource<PulsarMessage> {
    /// Reads messages as they are.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn raw(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause> {
        Self::new(pulsar, topic, |received| Ok(received.message.clone()))
    }
}

impl<T: DeserializeOwned> PulsarSource<PulsarEvent<T>> {
    /// Like [`json`](Self::json), with each message's key, properties and times.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn json_with_metadata(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause> {
        Self::new(pulsar, topic, |received| json(received).map(|value| received.event(value)))
    }
}

impl<T> PulsarSource<T> {
    /// Reads each message as JSON, and a tombstone as `null`. A message that is not a `T` is an unreadable record.
    ///
    /// # Errors
    /// The topic's name is invalid.
    pub fn json(pulsar: &Pulsar, topic: &str) -> Result<Self, Cause>
    where
        T: DeserializeOwned,
    {
        Self::new(pulsar, topic, json)
    }

    fn new(pulsar: &Pulsar, topic: &str, decode: fn(&Received) -> Result<T, String>) -> Result<Self, Cause> {
        let (subscription, start, is_bounded, ends, has_ttl, has_moved, bytes_read) = Default::default();
        let (client, topic, reading) = (Client::new(pulsar), Topic::parse(topic)?, Reading::new(Vec::new()));
        let discovery_interval = Duration::from_secs(10);
        Ok(Self {
            client,
            topic,
            subscription,
            start,
            is_bounded,
            discovery_interval,
            decode,
            reading,
            ends,
            has_ttl,
            guards_subscription: false,
            has_moved,
            bytes_read,
            last_contact: None,
        })
    }

    /// Names the subscription that retains unread messages. Nothing else may use it, and it must never change. Default:
    /// `ratified-` and the job's name. `Job::new` needs this.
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

    /// Ends once the messages that exist at the start have been read.
    pub fn until_end(mut self) -> Self {
        self.is_bounded = true;
        self
    }

    /// How often to look for added partitions. Default: 10 seconds.
    pub fn discovery_interval(mut self, interval: Duration) -> Self {
        self.discovery_interval = interval;
        self
    }

    async fn places(&self) -> Result<Vec<Place>> {
        let unnamed = || {
            Error::Permanent(
                "the Pulsar source has no subscription; name one with PulsarSource::subscription".to_owned(),
            )
        };
        let (subscription, partitions) =
            (self.subscription.as_ref().ok_or_else(unnamed)?, self.client.partitions(&self.topic).await?);
        if partitions.len() > MAX_PARTITIONS {
            let why = format!(
                "{} has more than {MAX_PARTITIONS} partitions; run a job for each, on TOPIC-partition-N",
                self.topic
            );
            return Err(Error::Permanent(why));
        }
        let place = |topic| Place {
            client: self.client.clone(),
            topic: Arc::new(topic),
            subscription: subscription.clone(),
            was_just_idle: false,
            is_first_start: false,
        };
        Ok(partitions.into_iter().map(place).collect())
    }

    /// The partitions, if the job may read them from this position.
    async fn places_for(&self, position: Option<&PulsarPosition>) -> Result<Vec<Place>, Cause> {
        if let Some(PulsarPosition { topic, .. }) = position.filter(|position| !self.is_own(position)) {
            return Err(Cause::new(format!(
                "the job has read {topic}, not {}; correct the name, or use `seek --to start`",
                self.topic
            )));
        }
        let mut places = self.places().await?;
        if position.is_none() && self.is_claimed(&places).await? {
            return Err(self.foreign_subscription());
        }
        places.iter_mut().for_each(|place| place.is_first_start = position.is_none());
        Ok(places)
    }

    fn is_own(&self, position: &PulsarPosition) -> bool {
        position.topic == self.topic.to_string()
    }

    /// A job without a position would acknowledge the unread messages of the job that has one.
    async fn is_claimed(&self, places: &[Place]) -> Result<bool> {
        Ok(self.guards_subscription && try_join_all(places.iter().map(Place::is_claimed)).await?.contains(&true))
    }

    fn foreign_subscription(&self) -> Cause {
        let subscription = self.subscription.as_deref().unwrap_or_default();
        Cause::new(format!("the subscription {subscription} of {} retains the input of another job", self.topic)).with_remedy(
            "Give this job another name or subscription. Only if the other job is gone for good, take its subscription \
             over with `accept`",
        )
    }

    /// Expiry leaves no trace in a partition that the job has not read, so the setting must be known.
    async fn has_ttl(&self, Place { client, topic, .. }: &Place) -> Result<bool> {
        match client.admin.expiry(topic).await? {
            Some(expiry) => Ok(expiry.ttl_seconds.is_some()),
            None if client.pulsar.trusts_settings => Ok(false),
            None => Err(Error::Permanent(format!(
                "cannot read the messageTTL of {}, so expired messages could go unnoticed; make the role an admin of \
                 the tenant, or check that the topic has no TTL and set Pulsar::trust_settings(true)",
                self.topic
            ))),
        }
    }

    fn position_of(&self, partitions: Vec<position::Cursor>) -> PulsarPosition {
        PulsarPosition { topic: self.topic.to_string(), partitions, ..PulsarPosition::default() }
    }

    fn record(&self, received: Received) -> PulsarRecord<T> {
        PulsarRecord { value: received.damage.clone().map_or_else(|| (self.decode)(&received), Err), received }
    }

    async fn discover(&mut self) -> Result<()> {
        self.reading.check()?;
        let places = self.places().await?;
        self.reading.open(places).await?;
        self.reading.note_idle_partitions(self.has_ttl).await?;
        self.note_contact();
        Ok(())
    }

    fn note_contact(&mut self) {
        self.last_contact = Some((Instant::now(), self.reading.cursors.clone()));
    }
}

impl<T> fmt::Debug for PulsarSource<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PulsarSource").field("topic", &self.topic.to_string()).finish_non_exhaustive()
    }
}

#[async_trait]
impl<T: Send + 'static> Source for PulsarSource<T> {
    type Record = PulsarRecord<T>;
    type Position = PulsarPosition;

    async fn seek(&mut self, position: Option<&PulsarPosition>) -> Result<(), Cause> {
        let mut places = self.places_for(position).await?;
        if let Some((position, (_, seen))) =
            position.zip(self.last_contact.as_ref().filter(|(at, _)| at.elapsed() < SHORT_OUTAGE))
        {
            for (place, (cursor, seen)) in places.iter_mut().zip(position.partitions.iter().zip(seen)) {
                place.was_just_idle = cursor.stayed_idle(*seen);
            }
        }
        if let Some(first) = places.first() {
            self.has_ttl = self.has_ttl(first).await?;
        }
        self.reading = Reading::new(match position {
            Some(position) => position.partitions.clone(),
            None => self.start.cursors(&places).await?,
        });
        self.reading.open(places).await?;
        self.note_contact();
        self.has_moved = position.is_none_or(|position| position.partitions != self.reading.cursors);
        if self.is_bounded && self.ends.is_none() {
            self.ends = Some(self.reading.ends().await?);
        }
        Ok(())
    }

    async fn check_position(&mut self, position: Option<&PulsarPosition>) -> Result<(), Cause> {
        let places = self.places_for(position).await?;
        if let Some(first) = places.first() {
            self.has_ttl(first).await?;
        }
        let cursors = position.iter().flat_map(|position| &position.partitions);
        let checks: Vec<_> = places.iter().zip(cursors).map(|(place, cursor)| place.verify(*cursor)).collect();
        Ok(try_join_all(checks).await.map(drop)?)
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<PulsarRecord<T>>, Cause> {
        if self
            .ends
            .as_ref()
            .is_some_and(|ends| self.reading.cursors.iter().zip(ends).all(|(cursor, end)| cursor.has_reached(*end)))
        {
            return Ok(Read::End);
        }
        if self.reading.listed_at.elapsed() >= self.discovery_interval {
            self.discover().await?;
        }
        let (mut records, limit) = (Vec::new(), self.bytes_read + MAX_READ_BYTES);
        while records.len() < max_records && self.bytes_read < limit {
            let Some(received) = self.reading.next(if records.is_empty() { IDLE_WAIT } else { Duration::ZERO }).await?
            else {
                break;
            };
            self.bytes_read += received.value().len() as u64;
            records.push(self.record(received));
        }
        Ok(if records.is_empty() { Read::Idle } else { Read::Records(records) })
    }

    fn position(&self) -> PulsarPosition {
        self.position_of(self.reading.cursors.clone())
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(self.is_bounded).commits_start(self.has_moved)
    }

    ratified_runtime::deprecated_flags!(source);

    /// A second read would interleave the partitions differently.
    fn copy_record(&self, record: &PulsarRecord<T>) -> Option<PulsarRecord<T>> {
        Some(self.record(record.received.clone()))
    }

    fn advance(
        &self,
        position: &PulsarPosition,
        PulsarRecord { received, .. }: &PulsarRecord<T>,
    ) -> Option<PulsarPosition> {
        let mut partitions = position.partitions.clone();
        partitions.resize(partitions.len().max(received.partition + 1), position::Cursor::new(EntryId::EARLIEST));
        *partitions.get_mut(received.partition)? = received.cursor;
        Some(self.position_of(partitions))
    }

    fn progress(&self) -> SourceProgress {
        SourceProgress::default().bytes_read(self.bytes_read)
    }

    fn describe(&self, position: &PulsarPosition) -> String {
        position.to_string()
    }

    async fn acknowledge(&mut self, position: &PulsarPosition) -> Result<(), Cause> {
        self.reading.acknowledge(&position.partitions);
        Ok(())
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<PulsarPosition>>> {
        let (client, topic, subscription) = (self.client.clone(), self.topic.clone(), self.subscription.clone()?);
        Some(Arc::new(Lag { client, topic, subscription, caught_up_at: Default::default() }))
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&PulsarPosition>,
    ) -> Result<Option<Relocation<PulsarPosition>>, Cause> {
        let (places, empty) = (self.places().await?, self.position_of(Vec::new()));
        if !committed.is_some_and(|position| self.is_own(position)) && self.is_claimed(&places).await? {
            if *request != Relocate::PastLoss {
                return Err(Cause::new(format!("{}; take it over with `accept` first", self.foreign_subscription())));
            }
            let effect = "takes over the subscription; another job that uses it loses its unread messages";
            return Ok(Some(Relocation::forward(self.position_of(self.start.cursors(&places).await?), effect)));
        }
        Ok(moves::relocate(&places, empty, request, committed).await?)
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<PulsarRecord<T>, Cause> {
        Ok(self.record(Received::of_letter(letter, &self.topic)?))
    }

    async fn release(&mut self, committed: Option<&PulsarPosition>) -> Result<(), Cause> {
        if self.client.partition_count(&self.topic).await?.is_some() {
            let places = self.places().await?;
            if !committed.is_some_and(|position| self.is_own(position)) && self.is_claimed(&places).await? {
                tracing::warn!("{}, so it was not removed", self.foreign_subscription());
                return Ok(());
            }
            for Place { client, topic, subscription, .. } in places {
                Consumer::holder(&client, &topic, &subscription).await?.unsubscribe().await?;
            }
        }
        Ok(())
    }
}

#[async_trait]
impl<T: Send + 'static> JobSource for PulsarSource<T> {
    type Source = Self;
    type Value = T;

    fn value(record: PulsarRecord<T>) -> Result<T, DeadLetter> {
        record.value.map_err(|reason| record.received.dead_letter(reason))
    }

    fn value_ref(record: &PulsarRecord<T>) -> Option<&T> {
        record.value()
    }

    fn dead_letter(record: &PulsarRecord<T>, reason: String) -> DeadLetter {
        record.received.dead_letter(reason)
    }

    async fn run(mut self, job: Runner<Self>) -> Result<(), JobError> {
        self.guards_subscription = true;
        job.run(if self.subscription.is_some() { self } else { self.subscription(&format!("ratified-{}", job.name())) })
            .await
    }
}

//! A client's claims, as records `<owner>#<key>` in its partition of the marker topic. Earlier releases ignore such keys.
//!
//! Claims are read uncommitted, so an open transaction never delays them.

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use ratified_runtime::{ClaimStore, ClientName, SinkError, author::blocking};
use rdkafka::message::Message as _;

use super::{
    KafkaCommitter,
    cluster::{LOOK_AGAIN, PROPAGATION},
    config::Settings,
    marker_log::MAX_READ_GAP,
    markers::Owner,
    reader::Stop,
};

const SEPARATOR: char = '#';
/// The first byte of each value. It also keeps an empty value apart from a tombstone.
const VERSION: u8 = 1;
/// After this time, a request for the end of a partition is repeated with a check that its topic still exists.
const FIRST_TIMEOUT: Duration = Duration::from_secs(2);
/// A consumer group checks all partitions when it starts, and then needs few. An idle job uses its own more often.
const MAX_IDLE: Duration = Duration::from_secs(45);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn stored_key(owner: &Owner, key: &str) -> String {
    format!("{owner}{SEPARATOR}{key}")
}

/// The Kafka record that stores a claim, or removes it.
pub(super) fn encode(owner: &Owner, key: &str, value: Option<&[u8]>) -> (String, Option<Vec<u8>>) {
    (stored_key(owner, key), value.map(|value| [&[VERSION], value].concat()))
}

/// One [`ClaimLog`] for each marker partition, shared by all clients of a sink.
#[derive(Default)]
pub(super) struct ClaimLogs(Mutex<BTreeMap<i32, (Instant, Arc<ClaimLog>)>>);

impl ClaimLogs {
    pub(super) fn of(&self, owner: &Owner) -> Arc<ClaimLog> {
        let (mut logs, partition) = (lock(&self.0), owner.partition());
        logs.retain(|other, (used_at, _)| *other == partition || used_at.elapsed() < MAX_IDLE);
        let new = || (Instant::now(), Arc::new(ClaimLog { partition, ..ClaimLog::default() }));
        let (used_at, log) = logs.entry(partition).or_insert_with(new);
        *used_at = Instant::now();
        log.clone()
    }
}

/// Follows one marker partition without writing to it. All calls block.
#[derive(Default)]
pub(super) struct ClaimLog {
    partition: i32,
    has_seen_topic: AtomicBool,
    records: Mutex<Records>,
}

#[derive(Default)]
struct Records {
    values: BTreeMap<String, Vec<u8>>,
    read_to: i64,
    read_at: Option<Instant>,
}

impl Records {
    fn take(&mut self, offset: i64, key: Option<&[u8]>, value: Option<&[u8]>) {
        self.read_to = offset.saturating_add(1);
        let Some(key) = key.and_then(|key| str::from_utf8(key).ok()).filter(|key| key.contains(SEPARATOR)) else {
            return;
        };
        match value {
            Some(value) => self.values.insert(key.to_owned(), value.to_vec()),
            None => self.values.remove(key),
        };
    }
}

impl ClaimLog {
    /// The partition's high watermark; `None` if the marker topic does not exist.
    pub(super) fn end(&self, settings: &Settings) -> Result<Option<i64>, SinkError> {
        let (reader, topic, began) = (settings.readers.uncommitted.for_queries()?, settings.markers(), Instant::now());
        if self.has_seen_topic.load(Ordering::Relaxed)
            && let Some(end) = reader.end_within((&topic, self.partition), FIRST_TIMEOUT)
        {
            return Ok(Some(end));
        }
        while reader.partitions(&topic)?.is_none() {
            // A broker may not know a new topic yet.
            if !settings.has_marker_topic.load(Ordering::Relaxed) || began.elapsed() > PROPAGATION {
                settings.saw_marker_topic(false);
                self.has_seen_topic.store(false, Ordering::Relaxed);
                return Ok(None);
            }
            thread::sleep(LOOK_AGAIN);
        }
        self.has_seen_topic.store(true, Ordering::Relaxed);
        Ok(Some(reader.ends((&topic, self.partition))?.1))
    }

    fn current(&self, settings: &Settings) -> Result<MutexGuard<'_, Records>, SinkError> {
        let mut records = lock(&self.records);
        let end = self.end(settings)?.unwrap_or(0);
        if end < records.read_to {
            // The topic was truncated or recreated.
            *records = Records::default();
            settings.readers.clear();
        }
        if mem::take(&mut records.read_at).is_some_and(|at| at.elapsed() > MAX_READ_GAP) {
            *records = Records::default();
        }
        records.read_at = Some(Instant::now());
        let (topic, unread) = (settings.markers(), records.read_to..end);
        if unread.is_empty() {
            return Ok(records);
        }
        let read = settings.readers.uncommitted.read(|reader| {
            reader.read_range((&topic, self.partition), unread, |message| {
                records.take(message.offset(), message.key(), message.payload());
                Ok(())
            })
        });
        if matches!(read, Err(Stop::Gone(_))) {
            *records = Records::default();
        }
        read.map_err(Stop::into_error)?;
        records.read_to = records.read_to.max(end);
        Ok(records)
    }

    /// Saves a fetch if this process has written the next record. Does not block.
    pub(super) fn written(&self, offset: i64, key: &str, value: Option<&[u8]>) {
        if let Ok(mut records) = self.records.try_lock()
            && records.read_to == offset
        {
            records.take(offset, Some(key.as_bytes()), value);
        }
    }
}

pub(super) struct MarkerClaims {
    committer: KafkaCommitter,
    client: ClientName,
    owner: Owner,
}

impl MarkerClaims {
    pub(super) fn new(committer: KafkaCommitter, client: &ClientName) -> Self {
        Self { owner: committer.settings.owner(client), client: client.clone(), committer }
    }

    fn key(&self, key: &str) -> String {
        stored_key(&self.owner, key)
    }

    async fn read<T: Send + 'static>(&self, read: impl FnOnce(&Records) -> T + Send + 'static) -> Result<T, SinkError> {
        let (settings, owner) = (self.committer.settings.clone(), self.owner.clone());
        blocking(move || {
            let log = settings.claim_logs.of(&owner);
            let records = log.current(&settings)?;
            Ok(read(&records))
        })
        .await
    }

    async fn write(&self, key: &str, value: Option<&[u8]>) -> Result<(), SinkError> {
        let settings = &self.committer.settings;
        let (key, value) = encode(&self.owner, key, value);
        let offset = self.committer.note(&self.owner, &key, value.as_deref()).await?;
        settings.claim_logs.of(&self.owner).written(offset, &key, value.as_deref());
        Ok(())
    }
}

#[async_trait]
impl ClaimStore for MarkerClaims {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        let prefix = self.key("");
        self.read(move |records| {
            let keys = records.values.range(prefix.clone()..).map_while(|(key, _)| key.strip_prefix(&prefix));
            keys.map(str::to_owned).collect()
        })
        .await
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let full_key = self.key(key);
        match self.read(move |records| records.values.get(&full_key).cloned()).await?.as_deref() {
            None => Ok(None),
            Some([VERSION, value @ ..]) => Ok(Some(value.to_vec())),
            Some(_) => Err(SinkError::unusable(format!(
                "the record {} in Kafka topic {} has an unknown version; use the release that wrote it",
                self.key(key),
                self.committer.settings.markers()
            ))),
        }
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        self.committer.create_topics().await?;
        self.write(key, Some(value)).await
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        if !self.committer.settings.has_marker_topic.load(Ordering::Relaxed) && self.get(key).await?.is_none() {
            return Ok(());
        }
        self.write(key, None).await
    }

    // `forget_epoch` has nothing to remove: the sink fences through the brokers, and stores no epoch.

    async fn forget_commits(&self) -> Result<(), SinkError> {
        self.committer.forget_commits(&self.client).await
    }
}

//! Stores a client's claims: the small records, such as ownership and commit records, that the runtime keeps in the
//! destination. Each has the key `<owner>#<key>` in the client's partition of the marker topic. Earlier releases ignore
//! such keys.
//!
//! Claims are read uncommitted, so an open transaction never delays them. The records of direct commits are in
//! [slots](super::slots).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, SinkError,
    author::{ClaimStore, blocking},
    spi::{RecordChange, is_commit_record},
};
use rdkafka::message::Message as _;

use super::{
    KafkaCommitter,
    cluster::{PROPAGATION_TIMEOUT, RETRY_INTERVAL},
    config::Settings,
    markers::Owner,
    reader::Stop,
    scan_clock::{ScanClock, marker_retention},
    slots,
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

/// The Kafka record that stores a record of a direct commit.
pub(super) fn in_slot(settings: &Settings, owner: &Owner, key: &str, value: &[u8]) -> RecordChange {
    let slot = settings.slots.with(owner, |slots| slots.assign(key));
    (stored_key(owner, &slot), Some(slots::encode(key, value)))
}

/// One [`ClaimLog`] for each marker partition, shared by all clients of a sink.
#[derive(Default)]
pub(super) struct ClaimLogs(Mutex<BTreeMap<i32, (Instant, Arc<ClaimLog>)>>);

impl ClaimLogs {
    pub(super) fn of(&self, owner: &Owner) -> Arc<ClaimLog> {
        let mut logs = lock(&self.0);
        let partition = owner.partition();
        // A slow log would be read again under a deadline, and one that is in use may turn out to be slow.
        let is_needed = |log: &Arc<ClaimLog>| log.is_slow() || Arc::strong_count(log) > 1;
        logs.retain(|other, (used_at, log)| *other == partition || used_at.elapsed() < MAX_IDLE || is_needed(log));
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
    /// Outside `records`, which a scan keeps locked.
    is_slow: AtomicBool,
    records: Mutex<Records>,
}

#[derive(Default)]
struct Records {
    values: BTreeMap<String, Vec<u8>>,
    read_to: i64,
    clock: Option<ScanClock>,
}

impl Records {
    /// An owner's claims, each with its Kafka key and its stored value.
    fn of<'a>(&'a self, owner: &Owner) -> impl Iterator<Item = (&'a str, &'a str, &'a [u8])> + use<'a> {
        let prefix = stored_key(owner, "");
        self.values.range(prefix.clone()..).map_while(move |(stored_key, value)| {
            let key = stored_key.strip_prefix(&prefix)?;
            Some((slots::split(value).map_or(key, |(name, _)| name), stored_key.as_str(), value.as_slice()))
        })
    }

    fn stored_keys(&self, owner: &Owner, key: &str) -> Vec<String> {
        self.of(owner).filter(|(name, ..)| *name == key).map(|(_, stored_key, _)| stored_key.to_owned()).collect()
    }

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
        let reader = settings.readers.uncommitted.for_queries()?;
        let topic = settings.markers();
        let began = Instant::now();
        if self.has_seen_topic.load(Ordering::Relaxed)
            && let Some(end) = reader.end_within((&topic, self.partition), FIRST_TIMEOUT)
        {
            return Ok(Some(end));
        }
        while reader.partitions(&topic)?.is_none() {
            // A broker may not know a new topic yet.
            if !settings.has_marker_topic.load(Ordering::Relaxed) || began.elapsed() > PROPAGATION_TIMEOUT {
                settings.saw_marker_topic(false);
                self.has_seen_topic.store(false, Ordering::Relaxed);
                return Ok(None);
            }
            thread::sleep(RETRY_INTERVAL);
        }
        self.has_seen_topic.store(true, Ordering::Relaxed);
        Ok(Some(reader.ends((&topic, self.partition))?.1))
    }

    pub(super) fn catch_up(&self, settings: &Settings) -> Result<(), SinkError> {
        self.current(settings).map(drop)
    }

    /// Whether any scan of the partition was slow. Does not block.
    pub(super) fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    pub(super) fn read_to(&self) -> i64 {
        lock(&self.records).read_to
    }

    /// The Kafka keys that had this claim at the last read. A caller deletes only what it has listed or written.
    fn stored_keys(&self, settings: &Settings, owner: &Owner, key: &str) -> Result<Vec<String>, SinkError> {
        let has_read = lock(&self.records).clock.is_some();
        let records = if has_read { lock(&self.records) } else { self.current(settings)? };
        Ok(records.stored_keys(owner, key))
    }

    fn current(&self, settings: &Settings) -> Result<MutexGuard<'_, Records>, SinkError> {
        let mut records = lock(&self.records);
        let end = self.end(settings)?.unwrap_or(0);
        if end < records.read_to {
            // The topic was truncated or recreated.
            *records = Records::default();
            settings.readers.clear();
        }
        let began = Instant::now();
        if records.clock.is_some_and(|clock| clock.has_paused(began)) {
            *records = Records::default();
        }
        let topic = settings.markers();
        let unread = records.read_to..end;
        if unread.is_empty() {
            records.clock.get_or_insert(ScanClock::new(began)).up_to_date(began);
            return Ok(records);
        }
        let read = settings.readers.uncommitted.read(|reader| {
            reader.read_range((&topic, self.partition), unread, |message| {
                records.take(message.offset(), message.key(), message.payload());
                Ok(())
            })
        });
        let clock = records.clock.get_or_insert(ScanClock::new(began));
        clock.stopped(began, Instant::now());
        self.is_slow.fetch_or(clock.is_slow(), Ordering::Relaxed);
        if let Err(stop) = read {
            if matches!(stop, Stop::Gone(_)) {
                *records = Records::default();
            }
            return Err(stop.into_error());
        }
        if let Err(error) = clock.finish(began, Instant::now(), || marker_retention(settings)) {
            *records = Records::default();
            return Err(error);
        }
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
        let settings = self.committer.settings.clone();
        let owner = self.owner.clone();
        blocking(move || {
            let log = settings.claim_logs.of(&owner);
            let records = log.current(&settings)?;
            Ok(read(&records))
        })
        .await
    }

    /// The Kafka records that remove a claim. Call [`removed`](Self::removed) once they are acknowledged.
    pub(super) async fn tombstones(&self, key: &str) -> Result<Vec<RecordChange>, SinkError> {
        let settings = self.committer.settings.clone();
        let owner = self.owner.clone();
        let mut keys = Vec::from_iter(settings.slots.with(&owner, |slots| slots.find(key)).map(|slot| self.key(&slot)));
        if keys.is_empty() && is_commit_record(key) {
            let key = key.to_owned();
            keys = blocking(move || settings.claim_logs.of(&owner).stored_keys(&settings, &owner, &key)).await?;
        }
        if keys.is_empty() {
            keys.push(self.key(key));
        }
        Ok(keys.into_iter().map(|key| (key, None)).collect())
    }

    pub(super) fn removed(&self, key: &str) {
        self.committer.settings.slots.with(&self.owner, |slots| slots.free(key));
    }

    async fn write(&self, (key, value): RecordChange) -> Result<(), SinkError> {
        let settings = &self.committer.settings;
        let offset = self.committer.write_record(&self.owner, &key, value.as_deref()).await?;
        settings.claim_logs.of(&self.owner).written(offset, &key, value.as_deref());
        Ok(())
    }
}

#[async_trait]
impl ClaimStore for MarkerClaims {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        let owner = self.owner.clone();
        let keys: BTreeSet<_> =
            self.read(move |records| records.of(&owner).map(|(key, ..)| key.to_owned()).collect()).await?;
        Ok(keys.into_iter().collect())
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let owner = self.owner.clone();
        let wanted = key.to_owned();
        let find = move |records: &Records| {
            records.of(&owner).find(|(key, ..)| *key == wanted).map(|(.., value)| value.to_vec())
        };
        let Some(stored) = self.read(find).await? else { return Ok(None) };
        let value = match stored.as_slice() {
            [VERSION, value @ ..] => Some(value.to_vec()),
            other => slots::split(other).and_then(|(_, packed)| slots::unpack(packed)),
        };
        value.map(Some).ok_or_else(|| {
            SinkError::unusable(format!(
                "the record {} in Kafka topic {} has an unknown version; use the release that wrote it",
                self.key(key),
                self.committer.settings.markers()
            ))
        })
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        self.committer.create_topics().await?;
        let settings = &self.committer.settings;
        let owner = &self.owner;
        // A direct commit with dead letters gets its `done` record here.
        let commit = key.replacen("done_", "commit_", 1);
        if settings.slots.with(owner, |slots| slots.find(&commit)).is_some() {
            return self.write(in_slot(settings, owner, key, value)).await;
        }
        self.write((self.key(key), Some([&[VERSION], value].concat()))).await
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        if !self.committer.settings.has_marker_topic.load(Ordering::Relaxed) && self.get(key).await?.is_none() {
            return Ok(());
        }
        for tombstone in self.tombstones(key).await? {
            self.write(tombstone).await?;
        }
        self.removed(key);
        Ok(())
    }

    // `forget_epoch` has nothing to remove: the sink fences through the brokers, and stores no epoch.

    async fn forget_commits(&self) -> Result<(), SinkError> {
        self.committer.forget_commits(&self.client).await
    }
}

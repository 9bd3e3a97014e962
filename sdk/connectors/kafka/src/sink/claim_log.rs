//! Follows the partitions of the marker topic, and keeps the current value of each [claim](super::claims) in memory.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use ratified_runtime::SinkError;
use rdkafka::message::Message as _;

use super::{
    admin::{PROPAGATION_TIMEOUT, RETRY_INTERVAL},
    config::Settings,
    markers::Owner,
    reader::Stop,
    scan_clock::ScanClock,
    slots,
};
use crate::mutex::Mutex;

const SEPARATOR: char = '#';
/// After this time, a request for the end of a partition is repeated with a check that its topic still exists.
const FIRST_TIMEOUT: Duration = Duration::from_secs(2);
/// A consumer group checks all partitions when it starts, and then needs few. An idle job uses its own more often.
const MAX_IDLE: Duration = Duration::from_secs(45);

pub(crate) fn stored_key(owner: &Owner, key: &str) -> String {
    format!("{owner}{SEPARATOR}{key}")
}

/// One [`ClaimLog`] for each marker partition, shared by all clients of a sink.
#[derive(Default)]
pub(super) struct ClaimLogs(Mutex<BTreeMap<i32, (Instant, Arc<ClaimLog>)>>);

impl ClaimLogs {
    pub(super) fn of(&self, owner: &Owner) -> Arc<ClaimLog> {
        let mut logs = self.0.lock();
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
pub(crate) struct Records {
    values: BTreeMap<String, Vec<u8>>,
    read_to: i64,             // The next offset to read.
    clock: Option<ScanClock>, // Tells whether compaction can have removed an unread tombstone. `None` until read.
}

impl Records {
    /// An owner's claims: the name, the Kafka key and the stored value of each. A *slot* is a Kafka key that direct
    /// commits reuse, and has the claim's name in its value.
    pub(crate) fn of<'a>(&'a self, owner: &Owner) -> impl Iterator<Item = (&'a str, &'a str, &'a [u8])> + use<'a> {
        let prefix = stored_key(owner, "");
        self.values.range(prefix.clone()..).map_while(move |(stored_key, value)| {
            let key = stored_key.strip_prefix(&prefix)?;
            Some((slots::split(value).map_or(key, |(name, _)| name), stored_key.as_str(), value.as_slice()))
        })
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

    /// Whether any scan of the partition has taken a second or more. Does not block.
    pub(super) fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    pub(super) fn read_to(&self) -> i64 {
        self.records.lock().read_to
    }

    /// The Kafka keys that had this claim at the last read. A caller deletes only what it has listed or written.
    pub(crate) fn stored_keys(&self, settings: &Settings, owner: &Owner, key: &str) -> Result<Vec<String>, SinkError> {
        let has_read = self.records.lock().clock.is_some();
        let records = if has_read { self.records.lock() } else { self.current(settings)? };
        Ok(records.of(owner).filter(|(name, ..)| *name == key).map(|(_, stored, _)| stored.to_owned()).collect())
    }

    pub(crate) fn current(&self, settings: &Settings) -> Result<MutexGuard<'_, Records>, SinkError> {
        let mut records = self.records.lock();
        let end = self.end(settings)?.unwrap_or(0);
        if end < records.read_to {
            // The topic was truncated or recreated.
            *records = Records::default();
            settings.readers.clear();
        }
        let began = Instant::now();
        if records.clock.is_some_and(|clock| clock.has_paused(began)) {
            // Compaction may have removed an unread tombstone.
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
        if let Err(error) = clock.finish(began, Instant::now(), || settings.marker_retention()) {
            *records = Records::default();
            return Err(error); // The scan may have outlasted `delete.retention.ms`.
        }
        records.read_to = records.read_to.max(end);
        Ok(records)
    }

    /// Saves a fetch if this process has written the next record. Does not block.
    pub(super) fn written(&self, offset: i64, key: &str, value: Option<&[u8]>) {
        if let Some(mut records) = self.records.try_lock()
            && records.read_to == offset
        {
            records.take(offset, Some(key.as_bytes()), value);
        }
    }
}

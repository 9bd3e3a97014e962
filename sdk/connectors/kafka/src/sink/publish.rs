//! Copies a committed transaction's staged rows into a Kafka transaction, followed by the commit marker that proves it.
//! The caller commits that Kafka transaction. All calls block.

use std::{collections::BTreeMap, mem, thread, time::Instant};

use ratified_runtime::{SinkError, TxnContext};
use rdkafka::{
    error::{KafkaError as DriverError, RDKafkaErrorCode as Code},
    message::Message as _,
};

use super::{
    admin::{PROPAGATION_TIMEOUT, RETRY_INTERVAL},
    config::Settings,
    handle::{KafkaHandle, Staged},
    markers::{Owner, OwnerState},
    outputs::Outputs,
    reader::{Reader, Stop, stop_if},
    record::{Damaged, Row, now_ms},
    repair,
    reports::is_purged,
    spool,
    transactional::Transactional,
};
use crate::{
    failure::{FailureKind, code_of, determinate_error, error_text, kind_of},
    ffi::KeyValue,
};

/// The header that holds a record's original timestamp, in decimal milliseconds, if the sink had to replace it. See
/// [`KafkaSinkBuilder::strict_timestamps`](crate::KafkaSinkBuilder::strict_timestamps).
pub const ORIGINAL_TIMESTAMP_HEADER: &str = "ratified.timestamp";
/// Allows for clock skew, and for the time until the broker checks a timestamp.
const EXPIRY_MARGIN_MS: i64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timestamps {
    Original,
    /// Used only after the broker has rejected the original ones.
    ReplaceExpired,
}

pub(super) struct Publication<'a> {
    settings: &'a Settings,
    reader: &'a Reader,
    txn: &'a TxnContext,
    handle: &'a KafkaHandle,
    timestamps: Timestamps,
    /// The handle's topics with their numbers of partitions.
    targets: Vec<(&'a str, i32)>,
    /// The start of a row whose remaining bytes have not been read yet.
    rest: Vec<u8>,
    sent: u64,
    checksum: crc32fast::Hasher,
}

impl<'a> Publication<'a> {
    /// Fails with a temporary error if a topic was deleted after its rows were staged. The commit then waits for the
    /// topic, because the rows must be neither dropped nor published elsewhere.
    pub(super) fn new(
        settings: &'a Settings,
        reader: &'a Reader,
        txn: &'a TxnContext,
        handle: &'a KafkaHandle,
        timestamps: Timestamps,
    ) -> Result<Self, SinkError> {
        let mut targets = Vec::new();
        for topic in &handle.targets {
            let Some(partitions) = reader.partitions(topic)? else {
                let rows = handle.rows;
                let why = format!("Kafka topic {topic} no longer exists; recreate it to publish {rows} committed rows");
                tracing::warn!(topic, rows, "{why}");
                return Err(SinkError::determinate(why));
            };
            targets.push((topic.as_str(), partitions));
        }
        let checksum = crc32fast::Hasher::new();
        Ok(Self { settings, reader, txn, handle, timestamps, targets, rest: Vec::new(), sent: 0, checksum })
    }

    /// Sends everything and waits for the brokers to have it. The Kafka transaction is left open.
    ///
    /// `earlier` is set in a job that checks for lost output. The marker then lists those offsets and the new ones.
    pub(super) fn send(
        mut self,
        producer: &mut Transactional,
        owner: &Owner,
        state: &OwnerState,
        earlier: Option<&Outputs>,
    ) -> Result<(), Stop> {
        let partition = owner.partition();
        let note_key = owner.note_key(self.txn.txn_id);
        let (mut marker, pruned) = state.marker_with(self.txn.txn_id);
        // Kafka can miss an abort, and this commit would then publish those rows too. Such rows can come from an
        // earlier attempt to publish, which removes its transaction from `begun_here`. In a job that sets `earlier`,
        // they can also come from a direct commit.
        let is_first_attempt = |txn_id: &_| self.settings.begun_here.contains(owner, *txn_id);
        let is_checked = earlier.is_some() || !state.open_ids().iter().chain([&self.txn.txn_id]).all(is_first_attempt);
        if is_checked {
            self.send_checked_rows(producer, &note_key, &state.marker.outputs, earlier.unwrap_or(&Outputs::default()))?;
        } else {
            self.send_rows(producer, &note_key)?;
        }
        marker.outputs = earlier.cloned().unwrap_or_default();
        if earlier.is_some() {
            let reader = self.settings.readers.uncommitted.for_queries()?;
            // The commit is decided. The job's next check reports a loss.
            let _loss = marker.outputs.record(&reader, producer.take_row_offsets())?;
        }
        let marker = serde_json::to_vec(&marker).map_err(SinkError::unusable)?;
        // The marker goes first: a reader of uncommitted records must see it before the tombstones that depend on it.
        producer.send_marker(partition, owner.as_str(), Some(&marker)).map_err(|error| self.failed(producer, error))?;
        for key in pruned.into_iter().map(|txn_id| owner.abort_record(txn_id)).chain([note_key]) {
            producer.send_marker(partition, &key, None).map_err(|error| self.failed(producer, error))?;
        }
        producer.flush().map_err(|error| self.failed(producer, error))?;
        producer.check_coordinator().map_err(|error| Stop::Uncertain(error.to_string()))
    }

    /// Sends and flushes the rows, until no partition can have open rows of an aborted transaction. `committed` has the
    /// offsets of the last commit, and `guarded` those whose loss stops the job.
    fn send_checked_rows(
        &mut self,
        producer: &mut Transactional,
        key: &str,
        committed: &Outputs,
        guarded: &Outputs,
    ) -> Result<(), Stop> {
        for _ in 0..repair::MAX_CHECKS {
            self.send_rows(producer, key)?;
            producer.flush().map_err(|error| self.failed(producer, error))?;
            if !repair::abort_if_needed(producer, self.settings, committed, guarded, repair::GRACE)? {
                return Ok(());
            }
        }
        Err(repair::unrepaired().into())
    }

    fn send_rows(&mut self, producer: &mut Transactional, key: &str) -> Result<(), Stop> {
        let has_one_partition = matches!(self.targets[..], [(_, 1)]);
        producer.begin(!has_one_partition).map_err(|error| self.failed(producer, error))?;
        self.sent = 0;
        self.checksum.reset();
        let reader = self.reader;
        let handle = self.handle;
        match &handle.staged {
            None => {}
            Some(Staged::File { path }) => spool::read(path.as_ref(), |piece| self.take(producer, piece))?,
            Some(Staged::Topic { topic, partition, first, last }) => {
                let from = (topic.as_str(), *partition);
                reader.check(from, *first, *last)?;
                reader.read(from, *first, self.settings.brokers.call_timeout(), |message| {
                    // Other transactions stage their rows in the same partition.
                    if message.key() == Some(key.as_bytes()) {
                        self.take(producer, message.payload().unwrap_or_default())?;
                    }
                    Ok(stop_if(message.offset() >= *last))
                })?;
            }
        }
        if self.rest.is_empty() && self.checksum.clone().finalize() == handle.crc32 && self.sent == handle.rows {
            return Ok(());
        }
        Err(self.damaged())
    }

    /// Sends the rows that the next piece of staged bytes completes.
    fn take(&mut self, producer: &mut Transactional, piece: &[u8]) -> Result<(), Stop> {
        self.checksum.update(piece);
        let mut held = mem::take(&mut self.rest);
        held.extend_from_slice(piece);
        let mut staged = held.as_slice();
        let mut batches = BTreeMap::new();
        while let Some((row, rest)) = Row::first(staged).map_err(|Damaged| self.damaged())? {
            let to = (self.topic_of(&row)?, row.partition);
            let (_, batch) = batches.entry((row.target, row.partition)).or_insert_with(|| (to, Vec::new()));
            if row.timestamp_ms.is_none() && row.headers.is_empty() {
                batch.push((row.key, row.value));
            } else {
                // The partition's earlier rows go first.
                self.send_batch(producer, to, &mem::take(batch))?;
                self.send_row(producer, to.0, row)?;
            }
            self.sent += 1;
            staged = rest;
        }
        for (to, batch) in batches.into_values() {
            self.send_batch(producer, to, &batch)?;
        }
        held.drain(..held.len() - staged.len());
        self.rest = held;
        Ok(())
    }

    fn send_batch(&self, producer: &Transactional, to: (&str, i32), rows: &[KeyValue<'_>]) -> Result<(), Stop> {
        if rows.is_empty() {
            return Ok(());
        }
        producer.send_batch(to, rows).map_err(|error| self.failed(producer, error))
    }

    fn send_row(&self, producer: &mut Transactional, topic: &str, row: Row<'_>) -> Result<(), Stop> {
        let original = row.timestamp_ms.filter(|at| self.must_replace(topic, *at)).map(|at| at.to_string());
        let mut row = row;
        if let Some(original) = &original {
            row.timestamp_ms = None;
            row.headers.push((ORIGINAL_TIMESTAMP_HEADER, Some(original.as_bytes())));
        }
        producer.send_row(topic, &row).map_err(|error| self.failed(producer, error))
    }

    /// Uses the limit from when the row was staged. A limit that was lowered since is reported instead.
    fn must_replace(&self, topic: &str, timestamp_ms: i64) -> bool {
        let is_expired = |max: &i64| now_ms().saturating_sub(timestamp_ms) > max - EXPIRY_MARGIN_MS.min(max / 2);
        self.timestamps == Timestamps::ReplaceExpired && self.handle.max_age_ms.get(topic).is_some_and(is_expired)
    }

    fn topic_of(&mut self, row: &Row<'_>) -> Result<&'a str, Stop> {
        let Some((topic, partitions)) = self.targets.get_mut(row.target) else { return Err(self.damaged()) };
        let mut began = None;
        // Not every broker knows at once of partitions that were just added.
        while row.partition >= *partitions {
            if began.get_or_insert_with(Instant::now).elapsed() > PROPAGATION_TIMEOUT {
                return Err(Stop::Failed(SinkError::unusable(format!(
                    "Kafka topic {topic} has {partitions} partitions, but a committed row belongs in partition {}; \
                     add partitions and restart the job",
                    row.partition
                ))));
            }
            thread::sleep(RETRY_INTERVAL);
            *partitions = self.reader.partitions(topic)?.unwrap_or(0);
        }
        Ok(topic)
    }

    fn damaged(&self) -> Stop {
        Stop::Gone(format!("the {} rows of {} are incomplete or corrupt", self.handle.rows, self.txn.txn_id))
    }

    /// Classifies a failure before the commit of the Kafka transaction. No row of this attempt is visible.
    fn failed(&self, producer: &Transactional, error: DriverError) -> Stop {
        let (error, topic) = producer.explain(error);
        if is_purged(&error) || matches!(kind_of(&error), FailureKind::Fenced | FailureKind::Missing) {
            return Stop::Uncertain(error_text(&error));
        }
        let topic = topic.unwrap_or_else(|| self.handle.targets.join(" or "));
        let failed = determinate_error(&format!("write committed rows to Kafka topic {topic}"), &error);
        // librdkafka reports only InvalidRecord if several records of a batch fail.
        if matches!(code_of(&error), Some(Code::InvalidTimestamp | Code::InvalidRecord))
            && self.timestamps == Timestamps::Original
            && !self.settings.strict_timestamps
            && !self.handle.max_age_ms.is_empty()
        {
            return Stop::Expired(failed);
        }
        Stop::Failed(failed)
    }
}

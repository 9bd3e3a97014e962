//! One attempt of `Link::publish` to make a staged transaction's rows visible, after the decision to commit it.
//!
//! 1. Begin a Kafka transaction, and copy the rows into it from their file or the staging topic.
//! 2. If it could also publish *leftovers*, which are rows whose abort Kafka has missed, abort it and repeat step 1.
//! 3. Add the commit marker, and delete the begin note. The caller then commits the Kafka transaction.
//!
//! All calls block. After `Stop::Uncertain`, only the markers show whether the rows are published. `Stop::Expired`
//! means that the broker has rejected old timestamps, and `Stop::Gone` that the staged rows are lost.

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
    /// Staged bytes arrive in pieces, which can end within a row. This is the start of that row.
    partial_row: Vec<u8>,
    sent_rows: u64,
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
        Ok(Self { settings, reader, txn, handle, timestamps, targets, partial_row: Vec::new(), sent_rows: 0, checksum })
    }

    /// Sends everything and waits for the brokers to have it. The Kafka transaction is left open.
    ///
    /// `verified` is set in a job that checks for lost output. It has the offsets of the earlier output that the last
    /// check has found intact. The marker then lists those and the new ones.
    pub(super) fn send(
        mut self,
        producer: &mut Transactional,
        owner: &Owner,
        state: &OwnerState,
        verified: Option<&Outputs>,
    ) -> Result<(), Stop> {
        let note_key = owner.note_key(self.txn.txn_id);
        // A job that checks for lost output may also have made direct commits, whose aborts can leave rows too.
        let may_have_leftovers = verified.is_some() || self.may_follow_failed_attempt(owner, state);
        let mut outputs = verified.cloned().unwrap_or_default();
        if may_have_leftovers {
            self.send_rows_and_repair(producer, &note_key, &state.marker.outputs, &outputs)?;
        } else {
            self.send_rows(producer, &note_key)?;
        }
        if verified.is_some() {
            let reader = self.settings.readers.uncommitted.for_queries()?;
            // The commit is decided, so a loss must not fail it. The job's next check reports the loss.
            let _loss = outputs.record(&reader, producer.take_row_offsets())?;
        }
        let (mut marker, obsolete_aborts) = state.marker_with(self.txn.txn_id); // The commit deletes those records.
        marker.outputs = outputs;
        let marker = serde_json::to_vec(&marker).map_err(SinkError::unusable)?;
        // The marker goes first: a reader of uncommitted records must see it before the tombstones that depend on it.
        let partition = owner.partition();
        producer
            .send_marker(partition, owner.as_str(), Some(&marker))
            .map_err(|error| self.classify(producer, error))?;
        for key in obsolete_aborts.into_iter().map(|txn_id| owner.abort_record(txn_id)).chain([note_key]) {
            producer.send_marker(partition, &key, None).map_err(|error| self.classify(producer, error))?;
        }
        producer.flush().map_err(|error| self.classify(producer, error))?;
        // A commit might miss some rows if Kafka's transaction coordinator has moved twice since the begin.
        producer.check_coordinator().map_err(|error| Stop::Uncertain(error.to_string()))
    }

    /// Whether any process may have tried to publish this transaction, or another open one. `begun_here` has only the
    /// transactions that this process has begun and has not yet tried to publish.
    fn may_follow_failed_attempt(&self, owner: &Owner, state: &OwnerState) -> bool {
        let mut unpublished = state.open_ids().into_iter().chain([self.txn.txn_id]);
        unpublished.any(|txn_id| !self.settings.begun_here.contains(owner, txn_id))
    }

    /// Sends and flushes the rows, until no partition can have leftovers. `committed` has the offsets of the last
    /// commit, and `verified` those whose loss stops the job.
    fn send_rows_and_repair(
        &mut self,
        producer: &mut Transactional,
        key: &str,
        committed: &Outputs,
        verified: &Outputs,
    ) -> Result<(), Stop> {
        for _ in 0..repair::MAX_CHECKS {
            self.send_rows(producer, key)?;
            producer.flush().map_err(|error| self.classify(producer, error))?;
            let is_aborted = repair::abort_if_needed(producer, self.settings, committed, verified, repair::GRACE)?;
            if !is_aborted {
                return Ok(());
            }
        }
        Err(repair::unrepaired().into())
    }

    /// Begins the Kafka transaction and copies the rows. In the staging topic, their records have the key `key`.
    fn send_rows(&mut self, producer: &mut Transactional, key: &str) -> Result<(), Stop> {
        let has_several_partitions = !matches!(self.targets[..], [(_, 1)]);
        producer.begin(has_several_partitions).map_err(|error| self.classify(producer, error))?;
        self.sent_rows = 0;
        self.checksum.reset();
        let reader = self.reader;
        let handle = self.handle;
        match &handle.staged {
            None => {}
            Some(Staged::File { path }) => spool::read(path.as_ref(), |piece| self.send_piece(producer, piece))?,
            Some(Staged::Topic { topic, partition, first, last }) => {
                let from = (topic.as_str(), *partition);
                reader.check(from, *first, *last)?;
                reader.read(from, *first, self.settings.brokers.call_timeout(), |message| {
                    // Other transactions stage their rows in the same partition.
                    if message.key() == Some(key.as_bytes()) {
                        self.send_piece(producer, message.payload().unwrap_or_default())?;
                    }
                    Ok(stop_if(message.offset() >= *last))
                })?;
            }
        }
        let is_complete = self.partial_row.is_empty() && self.sent_rows == handle.rows;
        if is_complete && self.checksum.clone().finalize() == handle.crc32 { Ok(()) } else { Err(self.damaged()) }
    }

    /// Sends the rows that the next piece of staged bytes completes.
    fn send_piece(&mut self, producer: &mut Transactional, piece: &[u8]) -> Result<(), Stop> {
        self.checksum.update(piece);
        let mut bytes = mem::take(&mut self.partial_row);
        bytes.extend_from_slice(piece);
        let mut unsent = bytes.as_slice();
        // Rows without a timestamp or headers are much cheaper to send in a batch for each partition.
        let mut batches = BTreeMap::new();
        while let Some((row, after_row)) = Row::first(unsent).map_err(|Damaged| self.damaged())? {
            let topic = self.wait_for_partition(&row)?;
            let (_, batch) = batches.entry((row.target, row.partition)).or_insert_with(|| (topic, Vec::new()));
            if row.timestamp_ms.is_none() && row.headers.is_empty() {
                batch.push((row.key, row.value));
            } else {
                // The partition's earlier rows go first.
                self.send_batch(producer, (topic, row.partition), &mem::take(batch))?;
                self.send_row(producer, topic, row)?;
            }
            self.sent_rows += 1;
            unsent = after_row;
        }
        for ((_, partition), (topic, batch)) in batches {
            self.send_batch(producer, (topic, partition), &batch)?;
        }
        bytes.drain(..bytes.len() - unsent.len());
        self.partial_row = bytes;
        Ok(())
    }

    fn send_batch(&self, producer: &Transactional, to: (&str, i32), rows: &[KeyValue<'_>]) -> Result<(), Stop> {
        if rows.is_empty() {
            return Ok(());
        }
        producer.send_batch(to, rows).map_err(|error| self.classify(producer, error))
    }

    fn send_row(&self, producer: &mut Transactional, topic: &str, row: Row<'_>) -> Result<(), Stop> {
        let original = row.timestamp_ms.filter(|at| self.must_replace(topic, *at)).map(|at| at.to_string());
        let mut row = row;
        if let Some(original) = &original {
            row.timestamp_ms = None;
            row.headers.push((ORIGINAL_TIMESTAMP_HEADER, Some(original.as_bytes())));
        }
        producer.send_row(topic, &row).map_err(|error| self.classify(producer, error))
    }

    /// Uses the limit from when the row was staged. A limit that was lowered since is reported instead.
    fn must_replace(&self, topic: &str, timestamp_ms: i64) -> bool {
        let is_expired = |max: &i64| now_ms().saturating_sub(timestamp_ms) > max - EXPIRY_MARGIN_MS.min(max / 2);
        self.timestamps == Timestamps::ReplaceExpired && self.handle.max_age_ms.get(topic).is_some_and(is_expired)
    }

    /// Returns the row's topic once it has the row's partition. Not every broker knows at once of added partitions.
    fn wait_for_partition(&mut self, row: &Row<'_>) -> Result<&'a str, Stop> {
        let Some((topic, partitions)) = self.targets.get_mut(row.target) else { return Err(self.damaged()) };
        let mut began = None;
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
    fn classify(&self, producer: &Transactional, error: DriverError) -> Stop {
        let (error, topic) = producer.explain(error);
        // After these errors, the committer fences and reads the markers, which show whether another has published.
        if is_purged(&error) || matches!(kind_of(&error), FailureKind::Fenced | FailureKind::Missing) {
            return Stop::Uncertain(error_text(&error));
        }
        let topic = topic.unwrap_or_else(|| self.handle.targets.join(" or "));
        let failed = determinate_error(&format!("write committed rows to Kafka topic {topic}"), &error);
        // librdkafka reports only InvalidRecord if several records of a batch fail.
        let may_be_expired = matches!(code_of(&error), Some(Code::InvalidTimestamp | Code::InvalidRecord))
            && !self.handle.max_age_ms.is_empty();
        let may_replace = self.timestamps == Timestamps::Original && !self.settings.strict_timestamps;
        if may_be_expired && may_replace { Stop::Expired(failed) } else { Stop::Failed(failed) }
    }
}

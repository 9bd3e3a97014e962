//! The producer that writes rows and their commit marker in one Kafka transaction, staged or direct. All calls block.
//! *Incidents* are failures that librdkafka hides by retrying: a move of the transaction coordinator, or a repeated
//! `EndTxn`. `Reports` reads them from the debug log, or estimates them from statistics if it `uses_counters`.

use std::{
    mem,
    time::{Duration, Instant},
};

use ratified_runtime::SinkError;
use rdkafka::{
    error::{KafkaError as DriverError, RDKafkaErrorCode as Code},
    message::{Header, OwnedHeaders},
    producer::{BaseProducer, BaseRecord, Producer as _},
};

use super::{
    delivered::{Offsets, Spans},
    leftovers::Leftovers,
    limits::ProducerLimits,
    markers::Owner,
    record::{KafkaRecord, Row},
    reports::{
        Delivered, MARKER, POLL, ROW, Reports, STATISTICS_INTERVAL, await_incidents, await_reports, is_purged, poll,
        poll_all, poll_in_background, poll_report,
    },
};
use crate::{
    connection::{Brokers, enable_debug_log},
    ends::{connect_early, partitions_of},
    events::AutoClose,
    failure::{code_of, error_text, indeterminate_error},
    ffi::{self, KeyValue},
};

const QUEUE_KIB: usize = 32 * 1024;
/// Four full batches. librdkafka needs about 200 bytes for each queued record, which `QUEUE_KIB` does not count.
const QUEUE_RECORDS: &str = "40000";
/// Long, because librdkafka spins while records older than this wait for a response. Commits do not wait for it.
const LINGER_MS: &str = "100";
/// Delivery reports are polled after this many records.
const POLL_EVERY: u32 = 256;
/// How long an abort may take. The next producer with the same transactional id also ends the transaction.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);
/// About the cost of a new producer.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
const ABORT_STEP: Duration = Duration::from_millis(50);

/// The one producer that commits for an owner. The next one that opens with the same transactional id fences it.
pub(super) struct Transactional {
    producer: AutoClose<BaseProducer<Reports>>,
    pub(super) limits: ProducerLimits,
    timeout: Duration,
    sent: u32,
    /// Whether rows go to several partitions, so that the queue can fill before any batch does.
    is_spread: bool,
    pub(super) leftovers: Leftovers, // Tracks which partitions may still have open rows of an aborted transaction.
}

impl Transactional {
    /// Opens a producer, which fences all others with this id. The brokers abort their open transaction, or complete it
    /// if its commit had begun.
    pub(super) fn open(
        brokers: &Brokers,
        id: &str,
        markers: String,
        limits: ProducerLimits,
    ) -> Result<Self, SinkError> {
        let timeout = brokers.call_timeout();
        let mut config = brokers
            .with_defaults(&[("linger.ms", LINGER_MS), ("queue.buffering.max.messages", QUEUE_RECORDS)])
            .config();
        config
            .set("transactional.id", id)
            .set("enable.idempotence", "true")
            .set("transaction.timeout.ms", limits.transaction_timeout.as_millis().to_string())
            .set("socket.timeout.ms", timeout.min(limits.transaction_timeout).as_millis().to_string())
            .set("message.max.bytes", limits.record_bytes.to_string())
            .set("batch.size", limits.batch_bytes.to_string())
            .set("queue.buffering.max.kbytes", (QUEUE_KIB + limits.record_bytes / 1024).to_string());
        let reports = Reports::new(&markers, brokers.debug_log.clone());
        if reports.uses_counters {
            config.set("statistics.interval.ms", STATISTICS_INTERVAL.as_millis().to_string());
        } else {
            enable_debug_log(&mut config, "eos");
        }
        let failed = |error| indeterminate_error(&format!("initialize the Kafka transactional id {id}"), &error);
        let producer = brokers.connect(&config, reports, BaseProducer::client).map_err(failed)?;
        if producer.context().uses_counters {
            poll_in_background(&producer).map_err(|error| failed(DriverError::ClientCreation(error.to_string())))?;
        }
        let producer = AutoClose::new(producer);
        let opened = Self { producer, limits, timeout, sent: 0, is_spread: false, leftovers: Leftovers::default() };
        connect_early(opened.producer.client(), &markers);
        opened.producer.init_transactions(timeout).map_err(failed)?;
        opened.update_incidents()?;
        let reports = opened.reports();
        if !reports.uses_counters && !reports.incidents.lock().knows_coordinator() {
            // The debug log lacks an expected line. The next producer reads the statistics instead.
            reports.distrust_log();
            return Self::open(brokers, id, markers, limits);
        }
        Ok(opened)
    }

    fn update_incidents(&self) -> Result<(), SinkError> {
        if await_incidents(&self.producer, self.timeout) {
            return Ok(());
        }
        Err(SinkError::indeterminate(
            "librdkafka reports the transaction coordinator neither in its log nor in its statistics, so a commit \
             could lose rows; upgrade ratified-kafka, or use an earlier rdkafka-sys",
        ))
    }

    fn reports(&self) -> &Reports {
        self.producer.context()
    }

    pub(super) fn begin(&mut self, is_spread: bool) -> Result<(), DriverError> {
        self.is_spread = is_spread;
        poll_all(&self.producer);
        *self.reports().delivered.lock() = Delivered::default();
        self.reports().incidents.lock().begin();
        self.producer.begin_transaction()
    }

    pub(super) fn needs_new_epoch(&self) -> bool {
        self.reports().incidents.lock().needs_new_epoch
    }

    fn coordinator_moves(&self) -> u32 {
        self.reports().incidents.lock().coordinator_moves
    }

    /// Fails if the coordinator has moved twice, since a commit might then miss some rows. The second coordinator may
    /// have added a partition to the transaction without replicating that, so the third would not commit there.
    pub(super) fn check_coordinator(&self) -> Result<(), SinkError> {
        self.update_incidents()?;
        if self.coordinator_moves() < 2 {
            return Ok(());
        }
        Err(SinkError::indeterminate(
            "Kafka's transaction coordinator has moved twice during one transaction, which must be written again",
        ))
    }

    /// Returns the offsets of the transaction's rows. They are complete after a flush.
    pub(super) fn written(&self) -> Spans {
        self.reports().delivered.lock().rows.spans()
    }

    /// The root cause of a failure, and its topic if known. Once a transaction has failed, later calls only report
    /// that. The producer must be given up afterwards.
    pub(super) fn explain(&self, error: DriverError) -> (DriverError, Option<String>) {
        if let Some((code, _)) = self.producer.client().fatal_error() {
            return (DriverError::MessageProduction(code), None);
        }
        poll(&self.producer, ABORT_STEP);
        let first = self.reports().delivered.lock().first_failure.clone();
        if let Some((error, topic)) = first.filter(|(error, _)| !is_purged(error)) {
            return (error, Some(topic));
        }
        // In a failed transaction, this call sends nothing and returns the reason.
        match self.producer.begin_transaction() {
            Err(DriverError::Transaction(why)) if why.txn_requires_abort() => (DriverError::Transaction(why), None),
            _ => (error, None),
        }
    }

    /// The offset of the last transaction's marker, if the broker reported one.
    pub(super) fn take_marker_offset(&self) -> Option<i64> {
        self.reports().delivered.lock().marker_offset.take().filter(|offset| *offset >= 0)
    }

    pub(super) fn take_row_offsets(&self) -> Offsets {
        mem::take(&mut self.reports().delivered.lock().rows)
    }

    /// Fetches a topic's metadata, so that the producer knows all its partitions. Returns their number.
    pub(super) fn partitions(&self, topic: &str) -> Result<i32, DriverError> {
        let partitions = partitions_of(self.producer.client(), topic, self.timeout)?;
        partitions.ok_or(DriverError::MetadataFetch(Code::UnknownTopicOrPartition))
    }

    /// Sends records to one partition, in order.
    pub(super) fn send_records(&mut self, to: (&str, i32), records: &[&KafkaRecord]) -> Result<(), DriverError> {
        let is_plain = |record: &KafkaRecord| record.timestamp_ms.is_none() && record.headers.is_empty();
        for run in records.chunk_by(|one, next| is_plain(one) && is_plain(next)) {
            match run {
                [record] if !is_plain(record) => self.send_row(to.0, &record.as_row(to.1))?,
                _ => {
                    let rows = run.iter().map(|record| (record.key.as_deref(), record.value.as_deref()));
                    self.send_batch(to, &rows.collect::<Vec<_>>())?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn send_row(&mut self, topic: &str, row: &Row<'_>) -> Result<(), DriverError> {
        let mut record = BaseRecord::with_opaque_to(topic, ROW).partition(row.partition);
        record.key = row.key;
        record.payload = row.value;
        record.timestamp = row.timestamp_ms;
        if !row.headers.is_empty() {
            let headers = OwnedHeaders::new_with_capacity(row.headers.len());
            let headers =
                row.headers.iter().fold(headers, |all, (key, value)| all.insert(Header { key, value: *value }));
            record.headers = Some(headers);
        }
        self.send(record)
    }

    /// Sends rows that have neither headers nor a timestamp, at a fraction of the cost of `send_row`.
    pub(super) fn send_batch(&self, to: (&str, i32), mut rows: &[KeyValue<'_>]) -> Result<(), DriverError> {
        let began = Instant::now();
        poll_report(&self.producer);
        loop {
            self.check()?;
            rows = rows.get(ffi::produce_batch(&self.producer, to, rows)?..).unwrap_or_default();
            if rows.is_empty() {
                return Ok(());
            }
            if began.elapsed() > self.limits.transaction_timeout {
                return Err(DriverError::MessageProduction(Code::QueueFull));
            }
            await_reports(&self.producer, self.is_spread);
        }
    }

    pub(super) fn send_marker(&mut self, partition: i32, key: &str, value: Option<&[u8]>) -> Result<(), DriverError> {
        let topic = self.reports().markers.clone();
        let mut record = BaseRecord::with_opaque_to(&topic, MARKER).partition(partition).key(key.as_bytes());
        record.payload = value;
        self.send(record)
    }

    fn send(&mut self, mut record: BaseRecord<'_, [u8], [u8], usize>) -> Result<(), DriverError> {
        self.sent = self.sent.wrapping_add(1);
        if self.sent.is_multiple_of(POLL_EVERY) {
            poll_report(&self.producer);
        }
        let began = Instant::now();
        loop {
            self.check()?;
            match self.producer.send(record) {
                Ok(()) => return Ok(()),
                Err((error, unsent)) => {
                    let is_full = code_of(&error) == Some(Code::QueueFull);
                    if !is_full || began.elapsed() > self.limits.transaction_timeout {
                        return Err(error);
                    }
                    record = unsent;
                    await_reports(&self.producer, self.is_spread);
                }
            }
        }
    }

    fn check(&self) -> Result<(), DriverError> {
        let first = self.reports().delivered.lock().first_failure.clone();
        first.map_or(Ok(()), |(error, _)| Err(error))
    }

    /// Waits until the brokers have acknowledged all records. The transaction can still be aborted.
    pub(super) fn flush(&self) -> Result<(), DriverError> {
        self.flush_within(self.limits.transaction_timeout)
    }

    /// Waits briefly for the queued records before an abort. A record that the abort discards costs a new producer.
    pub(super) fn drain(&self) {
        let _ = self.flush_within(DRAIN_TIMEOUT);
    }

    fn flush_within(&self, timeout: Duration) -> Result<(), DriverError> {
        let began = Instant::now();
        while self.producer.in_flight_count() > 0 {
            await_reports(&self.producer, true);
            self.check()?;
            if began.elapsed() > timeout {
                return Err(DriverError::Flush(Code::OperationTimedOut));
            }
        }
        self.check()
    }

    /// Commits the transaction. After any error, its outcome is unknown. A failed barrier is no error, because the
    /// commit has succeeded by then.
    pub(super) fn end(&mut self, owner: &Owner) -> Result<(), DriverError> {
        self.commit()?;
        if self.coordinator_moves() > 0
            && let Err(error) = self.commit_barrier(owner)
        {
            tracing::debug!(error = error_text(&error), "cannot commit a barrier; replacing the producer");
            self.roll_back();
            self.reports().incidents.lock().needs_new_epoch = true;
        }
        Ok(())
    }

    fn commit(&self) -> Result<(), DriverError> {
        self.producer.commit_transaction(self.timeout)?;
        self.check_end();
        Ok(())
    }

    /// Sets `needs_new_epoch` if the `EndTxn` that has just succeeded was a retry, or may have been. The first request
    /// could otherwise still arrive, and end the next transaction.
    fn check_end(&self) {
        let reports = self.reports();
        // librdkafka may skip the request if no record has reached a broker.
        let is_expected = reports.delivered.lock().has_records;
        if await_incidents(&self.producer, self.timeout) && is_expected && !reports.incidents.lock().expect_end() {
            reports.distrust_log();
        }
    }

    /// A moved coordinator can miss the marker's partition. A *barrier*, another commit there, ends the marker too.
    fn commit_barrier(&mut self, owner: &Owner) -> Result<(), DriverError> {
        self.begin(false)?;
        self.send_marker(owner.partition(), &owner.barrier(), None)?;
        self.flush()?;
        self.commit()
    }

    /// Like [`roll_back`](Self::roll_back), but remembers the checked partitions, for rows that are written again.
    pub(super) fn abort_for_repair(&mut self) -> bool {
        let mut leftovers = mem::take(&mut self.leftovers);
        leftovers.aborted(self.written());
        let is_aborted = self.roll_back();
        // A coordinator that has moved can miss this abort too, so all partitions then stay unchecked.
        if self.coordinator_moves() == 0 {
            self.leftovers = leftovers;
        }
        is_aborted
    }

    /// Aborts the transaction, so that it blocks no consumer. Returns `false` if the producer must be replaced,
    /// as it must if any record was not acknowledged.
    pub(super) fn roll_back(&mut self) -> bool {
        self.leftovers = Leftovers::default();
        let began = Instant::now();
        // Each call resumes the same abort. The delivery reports of the purged records must be polled in between.
        while let Err(error) = self.producer.abort_transaction(ABORT_STEP) {
            let is_retriable = matches!(&error, DriverError::Transaction(why) if why.is_retriable());
            if !is_retriable || began.elapsed() > ABORT_TIMEOUT.min(self.timeout) {
                let error = error_text(&error);
                tracing::debug!(error, "cannot abort a Kafka transaction; the next committer will");
                return false;
            }
            poll(&self.producer, POLL);
        }
        // An abort succeeds only once every delivery report has been handled.
        self.check_end();
        !self.needs_new_epoch()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rdkafka::mocking::{MockCluster, MockCoordinator};

    use super::*;

    /// A real coordinator cannot be moved at an exact point, so this uses librdkafka's mock.
    #[test]
    fn coordinator_moves_are_noticed_without_their_log_lines_after_one_warning() {
        for (suppressed, warnings) in [("no such line", 0), ("coordinator changed", 1), ("EndTxn", 1)] {
            let log = tempfile::NamedTempFile::new().unwrap();
            let logger = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
            let _logging = tracing::subscriber::set_default(logger);
            let cluster = MockCluster::new(3).unwrap();
            cluster.create_topic("t", 3, 1).unwrap();
            let move_to = |broker| cluster.coordinator(MockCoordinator::Transaction("id".to_owned()), broker).unwrap();
            move_to(1);
            let brokers = Brokers::new(&cluster.bootstrap_servers()).unwrap().suppress_log_lines(suppressed);
            let limits = ProducerLimits::minimal(Duration::from_secs(60));
            let open = || Transactional::open(&brokers, "id", "t".to_owned(), limits).unwrap();
            let write = |producer: &mut Transactional, partition| {
                producer.send_marker(partition, "key", None).unwrap();
                producer.flush().unwrap();
            };

            let mut producer = open();
            producer.begin(false).unwrap();
            write(&mut producer, 0);
            producer.commit().unwrap();
            assert_eq!(producer.needs_new_epoch(), suppressed == "EndTxn", "{suppressed}");

            let mut producer = open();
            producer.begin(false).unwrap();
            let is_safe = [0, 1, 2].map(|partition| {
                move_to(partition + 1);
                write(&mut producer, partition);
                producer.check_coordinator().is_ok()
            });
            assert!(is_safe[0] && !is_safe[2], "{suppressed}: {is_safe:?}");
            assert!(producer.roll_back(), "{suppressed}");
            assert_eq!(fs::read_to_string(&log).unwrap().matches("expected words").count(), warnings, "{suppressed}");
        }
    }
}

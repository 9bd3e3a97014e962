//! The events of a transactional producer: delivery reports, log lines and statistics. All calls block. The log's
//! wording is not a stable API, so statistics replace it once an expected line is missing. `needs_new_epoch` demands a
//! new producer epoch, which makes the brokers reject the late requests of this one.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    ClientContext,
    config::RDKafkaLogLevel,
    error::{KafkaError as DriverError, RDKafkaErrorCode as Code},
    message::{DeliveryResult, Message as _},
    producer::{BaseProducer, Producer as _, ProducerContext},
};

use super::{counters::Counters, delivered::Offsets, incidents::Incidents};
use crate::{debug_log::DebugLog, events::Events, failure::code_of, ffi, mutex::Mutex};

/// The delivery opaques of rows and of marker topic records. `ROW` must be 0, which `ffi::produce_batch` sends.
pub(super) const ROW: usize = 0;
pub(super) const MARKER: usize = 1;
pub(super) const POLL: Duration = Duration::from_millis(1);
pub(super) const STATISTICS_INTERVAL: Duration = Duration::from_millis(50);
/// One sample may be in the hands of the polling thread, and librdkafka may be writing another.
const STALE_SAMPLES: u64 = 2;

#[derive(Default)]
pub(super) struct Reports {
    pub(super) markers: Arc<str>,
    debug_log: Arc<DebugLog>,
    /// Whether the *incidents*, the failures that librdkafka hides by retrying, come from statistics or from its log.
    pub(super) uses_counters: bool,
    /// Held while an event is handled, so that two threads keep the order of events.
    polling: Mutex<()>,
    pub(super) delivered: Mutex<Delivered>,
    pub(super) incidents: Mutex<Incidents>,
    /// Whether the last poll has handled a log line.
    has_logged: AtomicBool,
}

#[derive(Default)]
pub(super) struct Delivered {
    /// Whether a broker has acknowledged any record of the transaction.
    pub(super) has_records: bool,
    /// The transaction's first failed delivery, and its topic.
    pub(super) first_failure: Option<(DriverError, String)>,
    /// The offset of the transaction's first record in the marker topic. Callers send the commit marker first.
    pub(super) marker_offset: Option<i64>,
    pub(super) rows: Offsets,
}

impl Reports {
    pub(super) fn new(markers: &str, debug_log: Arc<DebugLog>) -> Self {
        let uses_counters = debug_log.transactions.is_missing();
        Self { markers: markers.into(), uses_counters, debug_log, ..Self::default() }
    }

    /// Makes later producers use statistics.
    pub(super) fn distrust_log(&self) {
        self.debug_log.transactions.set_missing("the steps of a transaction", "each commit waits for its statistics");
    }
}

impl ClientContext for Reports {
    fn log(&self, level: RDKafkaLogLevel, what: &str, message: &str) {
        self.has_logged.store(true, Relaxed);
        if !self.uses_counters && !self.debug_log.is_suppressed(message) {
            self.incidents.lock().read(what, message);
        }
        Events.log(level, what, message);
    }

    fn stats_raw(&self, json: &[u8]) {
        if !self.uses_counters {
            Events.stats_raw(json);
        } else if let Some(counters) = Counters::parse(json) {
            self.incidents.lock().count(counters);
        }
    }

    fn error(&self, error: DriverError, reason: &str) {
        Events.error(error, reason);
    }
}

impl ProducerContext for Reports {
    type DeliveryOpaque = usize;

    fn delivery(&self, report: &DeliveryResult<'_>, kind: usize) {
        let mut delivered = self.delivered.lock();
        delivered.has_records |= report.is_ok();
        match report {
            Ok(message) if kind == MARKER => {
                delivered.marker_offset.get_or_insert(message.offset());
            }
            Ok(message) => delivered.rows.add(message.topic(), message.partition(), message.offset()),
            Err((error, message)) => {
                // The broker may have stored the record, whatever the error is. After an abort, librdkafka reuses its
                // sequence number, and the broker would acknowledge the new record without writing it.
                self.incidents.lock().needs_new_epoch = true;
                let first = &mut delivered.first_failure;
                // Records queued after a failed one are reported only as purged, so prefer any other error.
                if first.as_ref().is_none_or(|(known, _)| is_purged(known) && !is_purged(error)) {
                    *first = Some((error.clone(), message.topic().to_owned()));
                }
            }
        }
    }
}

/// Whether a record was thrown away because others before it had failed.
pub(super) fn is_purged(error: &DriverError) -> bool {
    matches!(code_of(error), Some(Code::PurgeQueue | Code::PurgeInflight | Code::InvalidDifferentRecord))
}

/// Handles one event, and further ones until the timeout.
pub(super) fn poll(producer: &BaseProducer<Reports>, timeout: Duration) {
    let _polling = producer.context().polling.lock();
    producer.poll(timeout);
}

/// Handles the queued log lines, and one other event.
pub(super) fn poll_report(producer: &BaseProducer<Reports>) {
    poll(producer, Duration::ZERO);
    while producer.context().has_logged.swap(false, Relaxed) {
        poll(producer, Duration::ZERO);
    }
}

/// Handles all events that are queued now. `in_flight_count` includes them.
pub(super) fn poll_all(producer: &BaseProducer<Reports>) {
    for _ in 0..producer.in_flight_count() {
        poll(producer, Duration::ZERO);
    }
}

/// Handles one delivery report, or waits briefly if there is none. A `poll` with a short timeout would spin.
pub(super) fn await_reports(producer: &BaseProducer<Reports>, sends_partial_batches: bool) {
    let before = producer.in_flight_count();
    poll_report(producer);
    if producer.in_flight_count() != before {
        return;
    }
    if sends_partial_batches { ffi::send_lingering(producer) } else { thread::sleep(POLL / 2) }
}

/// Waits until the incidents include everything that has happened so far. Returns `false` if no statistics arrive.
pub(super) fn await_incidents(producer: &BaseProducer<Reports>, timeout: Duration) -> bool {
    poll_all(producer);
    let reports = producer.context();
    let began = Instant::now();
    let last_stale = reports.incidents.lock().samples + STALE_SAMPLES;
    while reports.uses_counters && reports.incidents.lock().samples <= last_stale {
        if began.elapsed() > timeout {
            reports.incidents.lock().needs_new_epoch = true;
            return false;
        }
        await_reports(producer, false);
    }
    true
}

/// Keeps the statistics of an idle producer from filling the memory.
pub(super) fn poll_in_background(producer: &Arc<BaseProducer<Reports>>) -> io::Result<()> {
    let weak = Arc::downgrade(producer);
    let run = move || {
        while let Some(producer) = weak.upgrade() {
            poll_all(&producer);
            drop(producer);
            thread::sleep(STATISTICS_INTERVAL);
        }
    };
    thread::Builder::new().name("ratified-kafka-statistics".to_owned()).spawn(run).map(drop)
}

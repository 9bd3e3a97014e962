//! Records outside of Kafka transactions: staged rows and notes.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ratified_runtime::{RecordChange, SinkError};
use rdkafka::{
    ClientContext, Statistics,
    config::RDKafkaLogLevel,
    error::{KafkaError as DriverError, KafkaResult, RDKafkaErrorCode as Code},
    message::{DeliveryResult, Message as _},
    producer::{BaseRecord, Producer as _, ProducerContext, ThreadedProducer},
};
use tokio::sync::Notify;

use crate::{
    connection::Brokers,
    ends::{connect_early, ends_of, partitions_of},
    events::{Events, close},
    failure::{code_of, harmless},
    login::{Refusal, Unanswered, first_answer},
};

/// What the queue of librdkafka holds at most before writers wait, in KiB.
const QUEUE_KIB: &str = "8192";
/// librdkafka sends five records of a partition at a time, and spins while more are queued.
const MAX_IN_FLIGHT: u64 = 5;
/// How long a writer waits before it looks again whether the queue has room.
const QUEUE_WAIT: Duration = Duration::from_millis(2);
/// How often a note is written whose place the brokers do not tell.
const NOTES: u32 = 3;
const NO_OFFSET: &str = "the Kafka broker stored a record but did not report its offset";

/// Records that are on their way, of one transaction.
#[derive(Debug, Default)]
pub(super) struct Flight {
    state: Mutex<State>,
    landed: Notify,
}

#[derive(Debug, Default, Clone)]
struct State {
    on_their_way: u64,
    offsets: Option<(i64, i64)>,
    /// Brokers that get a record twice keep it once, and may not know any longer where: librdkafka then tells a negative offset.
    is_place_unknown: bool,
    failed: Option<SinkError>,
}

impl Flight {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn starts(&self) {
        self.state().on_their_way += 1;
    }

    fn lands(&self, report: Result<i64, SinkError>) {
        let mut state = self.state();
        state.on_their_way = state.on_their_way.saturating_sub(1);
        match report {
            Ok(..0) => state.is_place_unknown = true,
            Ok(offset) => {
                let (first, last) = state.offsets.unwrap_or((offset, offset));
                state.offsets = Some((first.min(offset), last.max(offset)));
            }
            Err(why) => state.failed = state.failed.take().or(Some(why)),
        }
        drop(state);
        self.landed.notify_waiters();
    }

    async fn until_fewer_than(&self, count: u64) {
        loop {
            let landed = self.landed.notified();
            if self.state().on_their_way < count {
                return;
            }
            landed.await;
        }
    }

    /// What has failed already.
    fn check(&self) -> Result<(), SinkError> {
        self.state().failed.clone().map_or(Ok(()), Err)
    }

    /// Whether a record was written, and nobody knows where.
    fn is_place_unknown(&self) -> bool {
        self.state().is_place_unknown
    }

    /// Waits for every report: the first and the last offset, if there was any record; or the first failure.
    pub(super) async fn settled(&self) -> Result<Option<(i64, i64)>, SinkError> {
        self.until_fewer_than(1).await;
        self.check()?;
        if self.is_place_unknown() {
            return Err(SinkError::determinate(NO_OFFSET));
        }
        Ok(self.state().offsets)
    }
}

/// Tells each flight what became of its records, and hears why brokers let nobody in.
#[derive(Default)]
struct Reports {
    refusal: Refusal,
}

impl ClientContext for Reports {
    fn log(&self, level: RDKafkaLogLevel, what: &str, message: &str) {
        Events.log(level, what, message);
    }

    fn stats(&self, statistics: Statistics) {
        Events.stats(statistics);
    }

    fn error(&self, error: DriverError, reason: &str) {
        self.refusal.hear(&error, reason);
        Events.error(error, reason);
    }
}

impl ProducerContext for Reports {
    type DeliveryOpaque = Arc<Flight>;

    fn delivery(&self, report: &DeliveryResult<'_>, flight: Arc<Flight>) {
        flight.lands(match report {
            Ok(message) => Ok(message.offset()),
            Err((error, message)) => Err(not_written(message.topic(), error)),
        });
    }
}

fn not_written(topic: &str, error: &DriverError) -> SinkError {
    harmless(&format!("write to Kafka topic {topic}"), error)
}

/// The one plain producer of a cluster's sinks, made again once it cannot go on.
pub(super) struct SharedPlain {
    brokers: Brokers,
    current: Mutex<Option<Arc<Plain>>>,
}

impl SharedPlain {
    pub(super) fn new(brokers: Brokers) -> Self {
        Self { brokers, current: Mutex::default() }
    }

    pub(super) fn get(&self) -> Result<Arc<Plain>, SinkError> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(plain) = current.as_ref().filter(|plain| plain.is_usable()) {
            return Ok(plain.clone());
        }
        let plain = Arc::new(Plain::open(&self.brokers)?);
        *current = Some(plain.clone());
        Ok(plain)
    }
}

/// A producer that writes each record once and in order, acknowledged by all replicas in sync.
///
/// It is kept after a failed record. It never aborts, and only an abort makes librdkafka reuse a sequence number within
/// one epoch.
pub(super) struct Plain {
    producer: Option<Arc<ThreadedProducer<Reports>>>,
}

impl Drop for Plain {
    fn drop(&mut self) {
        close(self.producer.take());
    }
}

impl Plain {
    /// Connects in the background.
    fn open(brokers: &Brokers) -> Result<Self, SinkError> {
        let mut config = brokers.config();
        config
            .set("enable.idempotence", "true")
            .set("message.timeout.ms", brokers.call_timeout().as_millis().to_string())
            .set("queue.buffering.max.kbytes", QUEUE_KIB)
            // What is sent is large, or waited for.
            .set("linger.ms", "0");
        let producer = brokers
            .connect(&config, Reports::default(), ThreadedProducer::client)
            .map_err(|error| harmless("create a Kafka producer", &error))?;
        Ok(Self { producer: Some(producer) })
    }

    /// Whether it can go on. An idempotent producer that has lost count never can.
    fn is_usable(&self) -> bool {
        self.producer.as_ref().is_some_and(|producer| producer.client().fatal_error().is_none())
    }

    /// The first answer that another client of these brokers gets. Why there is none is only told to this one. Blocks.
    pub(super) fn first_answer<T>(
        &self,
        brokers: &Brokers,
        ask: impl Fn(Duration) -> KafkaResult<T>,
    ) -> Result<T, SinkError> {
        let producer = self.producer.as_ref().ok_or_else(|| SinkError::determinate("the producer is closed"))?;
        first_answer(brokers, &producer.client().context().refusal, ask).map_err(|why| match why {
            Unanswered::Refused(_) => SinkError::unusable(why.to_string()),
            Unanswered::Failed { .. } | Unanswered::NoToken(_) => SinkError::determinate(why.to_string()),
        })
    }

    /// Blocks.
    pub(super) fn connect(&self, topic: &str) {
        self.producer.iter().for_each(|producer| connect_early(producer.client(), topic));
    }

    /// The offset behind the last record of a partition. Blocks.
    pub(super) fn end(&self, (topic, partition): (&str, i32), timeout: Duration) -> Result<i64, SinkError> {
        let producer = self.producer.as_ref().ok_or(DriverError::Canceled);
        let ends = producer.and_then(|producer| ends_of(producer.client(), (topic, partition), timeout));
        ends.map(|(_, end)| end)
            .map_err(|error| harmless(&format!("list the offsets of {topic} [{partition}]"), &error))
    }

    /// The current number of a topic's partitions, if a broker reports it in time. Blocks.
    pub(super) fn partitions(&self, topic: &str, timeout: Duration) -> Option<i32> {
        partitions_of(self.producer.as_ref()?.client(), topic, timeout).ok()?
    }

    /// Sends a record, and waits while the queue is full. What becomes of it is the flight's to tell.
    pub(super) async fn send(
        &self,
        flight: &Arc<Flight>,
        (topic, partition): (&str, i32),
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), SinkError> {
        flight.until_fewer_than(MAX_IN_FLIGHT).await;
        loop {
            flight.check()?;
            match self.try_to_send(flight, (topic, partition), key, value) {
                Err(error) if code_of(&error) == Some(Code::QueueFull) => tokio::time::sleep(QUEUE_WAIT).await,
                sent => return sent.map_err(|error| not_written(topic, &error)),
            }
        }
    }

    fn try_to_send(
        &self,
        flight: &Arc<Flight>,
        (topic, partition): (&str, i32),
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), DriverError> {
        let producer = self.producer.as_ref().ok_or(DriverError::Canceled)?;
        let mut record = BaseRecord::with_opaque_to(topic, flight.clone()).partition(partition).key(key);
        record.payload = value;
        flight.starts();
        producer.send(record).map_err(|(error, _)| {
            flight.state().on_their_way -= 1;
            error
        })
    }

    /// Writes records in order, and waits until they are acknowledged. Returns the last known offset.
    pub(super) async fn note_all(&self, to: (&str, i32), notes: &[RecordChange]) -> Result<Option<i64>, SinkError> {
        let flight = Arc::new(Flight::default());
        for (key, value) in notes {
            self.send(&flight, to, key.as_bytes(), value.as_deref()).await?;
        }
        flight.until_fewer_than(1).await;
        flight.check()?;
        Ok(flight.state().offsets.map(|(_, last)| last))
    }

    /// Writes one record and waits until it is acknowledged: its offset. For notes, which may be written twice.
    pub(super) async fn note(&self, to: (&str, i32), key: &str, value: Option<&[u8]>) -> Result<i64, SinkError> {
        for _ in 0..NOTES {
            let flight = Arc::new(Flight::default());
            self.send(&flight, to, key.as_bytes(), value).await?;
            match flight.settled().await {
                Ok(Some((offset, _))) => return Ok(offset),
                Err(error) if !flight.is_place_unknown() => return Err(error),
                _ => {}
            }
        }
        Err(SinkError::determinate(NO_OFFSET))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_flight_is_settled_with_its_first_and_last_offset_or_its_first_failure() {
        let flight = Flight::default();
        assert_eq!(flight.settled().await.unwrap(), None);
        (0..3).for_each(|_| flight.starts());
        flight.lands(Ok(7));
        flight.lands(Ok(5));
        let (settled, ()) = tokio::join!(flight.settled(), async { flight.lands(Ok(6)) });
        assert_eq!(settled.unwrap(), Some((5, 7)));
        (0..2).for_each(|_| flight.starts());
        flight.lands(Err(SinkError::determinate("first")));
        flight.lands(Err(SinkError::determinate("second")));
        for _ in 0..2 {
            assert!(flight.settled().await.unwrap_err().to_string().contains("first"));
        }
    }

    #[tokio::test]
    async fn a_record_whose_place_nobody_tells_is_no_first_offset() {
        // librdkafka's RD_KAFKA_OFFSET_INVALID, for a batch that the brokers had already.
        let flight = Flight::default();
        (0..2).for_each(|_| flight.starts());
        flight.lands(Ok(7));
        flight.lands(Ok(-1001));
        assert!(flight.is_place_unknown());
        assert!(flight.settled().await.unwrap_err().to_string().contains(NO_OFFSET));
    }
}

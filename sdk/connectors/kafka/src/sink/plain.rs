//! The *plain* producer: an idempotent producer that writes outside Kafka transactions. It writes staged rows, and
//! records of the marker topic such as begin notes, abort records and claims.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ratified_runtime::{SinkError, spi::RecordChange};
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
    events::{AutoClose, Events},
    failure::{code_of, determinate_error},
    login::{ConnectError, LoginRejection, first_response},
    mutex::Mutex,
};

/// The capacity of librdkafka's queue, in KiB. Writers wait while it is full.
const QUEUE_KIB: &str = "8192";
/// librdkafka sends five records of a partition at a time, and spins while more are queued.
const MAX_IN_FLIGHT: u64 = 5;
const QUEUE_WAIT: Duration = Duration::from_millis(2);
/// How often a record is written if the brokers do not report its offset.
const WRITE_ATTEMPTS: u32 = 3;
const NO_OFFSET: &str = "the Kafka broker stored a record but did not report its offset";

/// Tracks the delivery of a group of records, such as the staged rows of one transaction.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    state: Mutex<State>,
    reported: Notify,
}

#[derive(Debug, Default, Clone)]
struct State {
    in_flight: u64,
    /// The lowest and the highest offset that were reported.
    offsets: Option<(i64, i64)>,
    /// Whether a record was stored at an unknown offset. A broker stores a retried record only once, and may have
    /// forgotten its offset. librdkafka then reports a negative one.
    is_offset_unknown: bool,
    failed: Option<SinkError>,
}

impl Deliveries {
    fn record_send(&self) {
        self.state.lock().in_flight += 1;
    }

    fn record_report(&self, report: Result<i64, SinkError>) {
        let mut state = self.state.lock();
        state.in_flight = state.in_flight.saturating_sub(1);
        match report {
            Ok(..0) => state.is_offset_unknown = true,
            Ok(offset) => {
                let (first, last) = state.offsets.unwrap_or((offset, offset));
                state.offsets = Some((first.min(offset), last.max(offset)));
            }
            Err(why) => state.failed = state.failed.take().or(Some(why)),
        }
        drop(state);
        self.reported.notify_waiters();
    }

    async fn until_fewer_than(&self, count: u64) {
        loop {
            let reported = self.reported.notified();
            if self.state.lock().in_flight < count {
                return;
            }
            reported.await;
        }
    }

    fn check(&self) -> Result<(), SinkError> {
        self.state.lock().failed.clone().map_or(Ok(()), Err)
    }

    fn is_offset_unknown(&self) -> bool {
        self.state.lock().is_offset_unknown
    }

    /// Waits for all reports. Returns the first and the last offset, `None` if nothing was sent, or the first failure.
    pub(super) async fn settled(&self) -> Result<Option<(i64, i64)>, SinkError> {
        self.until_fewer_than(1).await;
        self.check()?;
        if self.is_offset_unknown() {
            return Err(SinkError::determinate(NO_OFFSET));
        }
        Ok(self.state.lock().offsets)
    }
}

/// The producer's context. It passes each delivery report to the record's [`Deliveries`], and records a rejected login.
#[derive(Default)]
struct Reports {
    rejection: LoginRejection,
    /// The brokers have denied the producer an id. librdkafka then reports its records only as purged.
    is_denied: AtomicBool,
}

impl ClientContext for Reports {
    fn log(&self, level: RDKafkaLogLevel, what: &str, message: &str) {
        Events.log(level, what, message);
    }

    fn stats(&self, statistics: Statistics) {
        Events.stats(statistics);
    }

    fn error(&self, error: DriverError, reason: &str) {
        self.rejection.record(&error, reason);
        self.is_denied.fetch_or(code_of(&error) == Some(Code::ClusterAuthorizationFailed), Relaxed);
        Events.error(error, reason);
    }
}

impl ProducerContext for Reports {
    type DeliveryOpaque = Arc<Deliveries>;

    fn delivery(&self, report: &DeliveryResult<'_>, deliveries: Arc<Deliveries>) {
        deliveries.record_report(match report {
            Ok(message) => Ok(message.offset()),
            Err((_, message)) if self.is_denied.load(Relaxed) => {
                Err(not_written(message.topic(), &DriverError::MessageProduction(Code::ClusterAuthorizationFailed)))
            }
            Err((error, message)) => Err(not_written(message.topic(), error)),
        });
    }
}

fn not_written(topic: &str, error: &DriverError) -> SinkError {
    determinate_error(&format!("write to Kafka topic {topic}"), error)
}

/// The one plain producer that all sinks on a cluster share. It is recreated after a fatal error.
pub(super) struct SharedPlain {
    brokers: Brokers,
    current: Mutex<Option<Arc<PlainProducer>>>,
}

impl SharedPlain {
    pub(super) fn new(brokers: Brokers) -> Self {
        Self { brokers, current: Mutex::default() }
    }

    pub(super) fn get(&self) -> Result<Arc<PlainProducer>, SinkError> {
        let mut current = self.current.lock();
        // An idempotent producer never recovers from a fatal error, such as lost sequence numbers.
        if let Some(plain) = current.as_ref().filter(|plain| plain.producer.client().fatal_error().is_none()) {
            return Ok(plain.clone());
        }
        let plain = Arc::new(PlainProducer::open(&self.brokers)?);
        *current = Some(plain.clone());
        Ok(plain)
    }
}

/// A producer that writes each record once and in order, acknowledged by all replicas in sync.
///
/// It is kept after a failed record. It never aborts, and only an abort makes librdkafka reuse a sequence number within
/// one epoch.
pub(super) struct PlainProducer {
    producer: AutoClose<ThreadedProducer<Reports>>,
}

impl PlainProducer {
    /// Connects in the background.
    fn open(brokers: &Brokers) -> Result<Self, SinkError> {
        let mut config = brokers.config();
        config
            .set("enable.idempotence", "true")
            .set("message.timeout.ms", brokers.call_timeout().as_millis().to_string())
            .set("queue.buffering.max.kbytes", QUEUE_KIB)
            // Lingering would not help: each record is either large, or awaited by its caller.
            .set("linger.ms", "0");
        let producer = brokers
            .connect(&config, Reports::default(), ThreadedProducer::client)
            .map_err(|error| determinate_error("create a Kafka producer", &error))?;
        Ok(Self { producer: AutoClose::new(producer) })
    }

    /// Repeats `request`, which uses another client of these brokers, until its first response. Only this producer's
    /// callback learns of a rejected login, so the wait goes through it. Blocks.
    pub(super) fn first_response<T>(
        &self,
        brokers: &Brokers,
        request: impl Fn(Duration) -> KafkaResult<T>,
    ) -> Result<T, SinkError> {
        first_response(brokers, &self.producer.client().context().rejection, request).map_err(|why| match why {
            ConnectError::Refused(_) => SinkError::unusable(why.to_string()),
            ConnectError::Failed { .. } | ConnectError::NoToken(_) => SinkError::determinate(why.to_string()),
        })
    }

    /// Connects ahead of the first record. Blocks.
    pub(super) fn connect(&self, topic: &str) {
        connect_early(self.producer.client(), topic);
    }

    /// Returns the end offset of a partition. Blocks.
    pub(super) fn end(&self, (topic, partition): (&str, i32), timeout: Duration) -> Result<i64, SinkError> {
        let failed = |error| determinate_error(&format!("list the offsets of {topic} [{partition}]"), &error);
        let (_, end) = ends_of(self.producer.client(), (topic, partition), timeout).map_err(failed)?;
        Ok(end)
    }

    /// Returns the current number of a topic's partitions, if a broker reports it in time. Blocks.
    pub(super) fn partitions(&self, topic: &str, timeout: Duration) -> Option<i32> {
        partitions_of(self.producer.client(), topic, timeout).ok()?
    }

    pub(super) async fn send(
        &self,
        deliveries: &Arc<Deliveries>,
        (topic, partition): (&str, i32),
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), SinkError> {
        deliveries.until_fewer_than(MAX_IN_FLIGHT).await;
        loop {
            deliveries.check()?;
            match self.try_to_send(deliveries, (topic, partition), key, value) {
                Err(error) if code_of(&error) == Some(Code::QueueFull) => tokio::time::sleep(QUEUE_WAIT).await,
                sent => return sent.map_err(|error| not_written(topic, &error)),
            }
        }
    }

    fn try_to_send(
        &self,
        deliveries: &Arc<Deliveries>,
        (topic, partition): (&str, i32),
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), DriverError> {
        let mut record = BaseRecord::with_opaque_to(topic, deliveries.clone()).partition(partition).key(key);
        record.payload = value;
        deliveries.record_send();
        self.producer.send(record).map_err(|(error, _)| {
            deliveries.state.lock().in_flight -= 1;
            // After a fatal error, `send` does not report its cause.
            self.producer.client().fatal_error().map_or(error, |(code, _)| DriverError::MessageProduction(code))
        })
    }

    /// Writes records in order, and waits until they are acknowledged. Returns the last known offset.
    pub(super) async fn write_records(
        &self,
        to: (&str, i32),
        records: &[RecordChange],
    ) -> Result<Option<i64>, SinkError> {
        let deliveries = Arc::new(Deliveries::default());
        for (key, value) in records {
            self.send(&deliveries, to, key.as_bytes(), value.as_deref()).await?;
        }
        deliveries.until_fewer_than(1).await;
        deliveries.check()?;
        Ok(deliveries.state.lock().offsets.map(|(_, last)| last))
    }

    /// Writes one record, possibly more than once, and returns its offset once it is acknowledged.
    pub(super) async fn write_record(
        &self,
        to: (&str, i32),
        key: &str,
        value: Option<&[u8]>,
    ) -> Result<i64, SinkError> {
        for _ in 0..WRITE_ATTEMPTS {
            let deliveries = Arc::new(Deliveries::default());
            self.send(&deliveries, to, key.as_bytes(), value).await?;
            match deliveries.settled().await {
                Ok(Some((offset, _))) => return Ok(offset),
                Err(error) if !deliveries.is_offset_unknown() => return Err(error),
                _ => {}
            }
        }
        Err(SinkError::determinate(NO_OFFSET))
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::{
        mocking::MockCluster,
        types::{RDKafkaApiKey, RDKafkaRespErr},
    };

    use super::*;

    #[tokio::test]
    async fn deliveries_settle_with_their_first_and_last_offset_or_their_first_failure() {
        let deliveries = Deliveries::default();
        assert_eq!(deliveries.settled().await.unwrap(), None);
        (0..3).for_each(|_| deliveries.record_send());
        deliveries.record_report(Ok(7));
        deliveries.record_report(Ok(5));
        let (settled, ()) = tokio::join!(deliveries.settled(), async { deliveries.record_report(Ok(6)) });
        assert_eq!(settled.unwrap(), Some((5, 7)));
        (0..2).for_each(|_| deliveries.record_send());
        deliveries.record_report(Err(SinkError::determinate("first")));
        deliveries.record_report(Err(SinkError::determinate("second")));
        for _ in 0..2 {
            assert!(deliveries.settled().await.unwrap_err().to_string().contains("first"));
        }
    }

    #[tokio::test]
    async fn a_record_stored_at_an_unknown_offset_is_an_error() {
        // librdkafka's RD_KAFKA_OFFSET_INVALID, for a batch that the brokers had already.
        let deliveries = Deliveries::default();
        (0..2).for_each(|_| deliveries.record_send());
        deliveries.record_report(Ok(7));
        deliveries.record_report(Ok(-1001));
        assert!(deliveries.is_offset_unknown());
        assert!(deliveries.settled().await.unwrap_err().to_string().contains(NO_OFFSET));
    }

    /// Apache Kafka has no ACL that denies only the id, as MSK's IAM does.
    #[tokio::test]
    async fn a_denied_producer_id_is_permanent_and_names_its_permission() {
        let cluster = MockCluster::new(1).unwrap();
        cluster.create_topic("t", 1, 1).unwrap();
        let denied = RDKafkaRespErr::RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED;
        cluster.request_errors(RDKafkaApiKey::InitProducerId, &[denied]);
        let plain = PlainProducer::open(&Brokers::new(&cluster.bootstrap_servers()).unwrap()).unwrap();
        // The first record is queued before the denial, and the second is not.
        for _ in 0..2 {
            let error = plain.write_record(("t", 0), "key", None).await.unwrap_err();
            assert!(matches!(error, SinkError::Rejected(_)), "{error}");
            assert!(error.to_string().contains("WriteDataIdempotently"), "{error}");
        }
    }
}

//! The plain librdkafka producers: the feed of the input, the baseline, and the neighbour in the jobs' output topics.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    thread::sleep,
    time::Duration,
};

use ratified_crash::job::INPUT;
use ratified_servers::process::WAIT_TIMEOUT;
use rdkafka::{
    ClientConfig,
    error::{KafkaError, KafkaResult},
    producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer},
};

use super::{
    BASELINE, KEYS, PARTITIONS,
    cluster::quick_client,
    log::{Log, now_ms},
};
use crate::drills::Repeated;

/// The `value` of a row that the jobs copy.
pub(super) const VALID: f64 = 1.0;
/// The `value` of an input that the jobs cannot deserialize.
pub(super) const UNREADABLE: f64 = -1.0;
/// The `value` of an input that the jobs' sinks reject.
pub(super) const REJECTED: f64 = 2.0;
/// The `value` of the neighbour's rows.
pub(super) const FOREIGN: f64 = 0.0;
/// Has no factor in common with the number of keys, so each key gets dead letters.
const UNREADABLE_EVERY: u64 = 97;
/// In ticks, so that each burst has a rejected input.
const REJECTED_EVERY: u64 = 5;
pub(super) const TICK: Duration = Duration::from_millis(500);
const BURST_MS: i64 = 2500;

type Producer = ThreadedProducer<DefaultProducerContext>;

fn send(producer: &Producer, topic: &str, n: u64, value: f64) -> KafkaResult<()> {
    let key = (n % KEYS).to_string();
    let payload = format!(r#"{{"key":{key},"n":{n},"value":{value}}}"#);
    let record = BaseRecord::to(topic).partition((n % KEYS) as i32 % PARTITIONS).key(&key).payload(&payload);
    producer.send(record).map_err(|(error, _)| error)
}

/// Writes a row for each key in every fourth tick, or in every tick of a burst. An idempotent producer would wait for a
/// frozen leader's responses, so this one may repeat a row. The outputs are therefore compared with the input topic.
pub(super) struct Feed {
    producer: Producer,
    burst_end_ms: Arc<AtomicI64>,
    ticks: Repeated<()>,
}

impl Feed {
    pub(super) fn start(brokers: &str) -> Self {
        let producer: Producer = quick_client(brokers).create().unwrap();
        let sender = producer.clone();
        let burst_end_ms = Arc::new(AtomicI64::new(0));
        let end_ms = burst_end_ms.clone();
        let mut tick = 0_u64;
        let ticks = Repeated::start(TICK, move || {
            if tick.is_multiple_of(4) || now_ms() < end_ms.load(Ordering::Relaxed) {
                Self::send_round(&sender, tick);
                if tick.is_multiple_of(REJECTED_EVERY) {
                    // It follows the rows of its round, so that the jobs have something to abort.
                    send(&sender, INPUT, tick * KEYS + tick / REJECTED_EVERY % KEYS, REJECTED).unwrap();
                }
            }
            tick += 1;
        });
        Self { producer, burst_end_ms, ticks }
    }

    /// Keeps the jobs busy for a moment, so that an event meets open transactions.
    pub(super) fn burst(&self) {
        self.burst_end_ms.store(now_ms() + BURST_MS, Ordering::Relaxed);
    }

    /// Sends rows in the next tick.
    pub(super) fn hurry(&self) {
        self.burst_end_ms.fetch_max(now_ms() + TICK.as_millis() as i64, Ordering::Relaxed);
    }

    /// Ends the input with one more row for each key. Returns the lowest `n` of those rows.
    pub(super) fn finish(self) -> u64 {
        let round = self.ticks.stop().len() as u64;
        self.producer.flush(WAIT_TIMEOUT).unwrap();
        Self::send_round(&self.producer, round);
        self.producer.flush(WAIT_TIMEOUT).unwrap();
        round * KEYS
    }

    fn send_round(producer: &Producer, round: u64) {
        for n in round * KEYS..(round + 1) * KEYS {
            if n.is_multiple_of(UNREADABLE_EVERY) {
                send(producer, INPUT, n, UNREADABLE).unwrap();
            }
            send(producer, INPUT, n, VALID).unwrap();
        }
    }
}

/// Keeps committing a row for each key to its own topic.
pub(super) fn baseline(brokers: &str, log: Log) -> Repeated<bool> {
    transact(brokers, BASELINE, TICK, log, |producer, round| {
        (0..KEYS).try_for_each(|key| send(producer, BASELINE, round * KEYS + key, VALID))
    })
}

/// Keeps committing a row to each partition of the topics, and holds every fifth transaction open.
pub(super) fn neighbour(brokers: &str, topics: Vec<String>, log: Log) -> Repeated<bool> {
    transact(brokers, "neighbour", Duration::from_secs(5), log, move |producer, round| {
        for topic in &topics {
            (0..PARTITIONS as u64).try_for_each(|key| send(producer, topic, round * KEYS + key, FOREIGN))?;
        }
        if round.is_multiple_of(5) {
            sleep(Duration::from_secs(3));
        }
        Ok(())
    })
}

/// Repeats a transaction, and collects whether each one committed.
fn transact(
    brokers: &str,
    id: &'static str,
    interval: Duration,
    log: Log,
    write: impl Fn(&Producer, u64) -> KafkaResult<()> + Send + 'static,
) -> Repeated<bool> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers).set("transactional.id", id).set("socket.timeout.ms", "10000");
    let mut usable: Option<Producer> = None;
    let mut round = 0;
    let mut attempt = move || -> KafkaResult<()> {
        round += 1;
        let producer = usable.take().map_or_else(|| initialized(&config), Ok)?;
        producer.begin_transaction()?;
        let result = write(&producer, round).and_then(|()| commit(&producer));
        // After a fatal error the abort fails too, and the next attempt creates a producer.
        if result.is_ok() || producer.abort_transaction(WAIT_TIMEOUT).is_ok() {
            usable = Some(producer);
        }
        result
    };
    Repeated::start(interval, move || attempt().inspect_err(|error| log.write(&format!("{id}: {error}"))).is_ok())
}

fn initialized(config: &ClientConfig) -> KafkaResult<Producer> {
    let producer: Producer = config.create()?;
    producer.init_transactions(WAIT_TIMEOUT)?;
    Ok(producer)
}

fn commit(producer: &Producer) -> KafkaResult<()> {
    match producer.commit_transaction(WAIT_TIMEOUT) {
        Err(KafkaError::Transaction(error)) if error.is_retriable() => producer.commit_transaction(WAIT_TIMEOUT),
        result => result,
    }
}

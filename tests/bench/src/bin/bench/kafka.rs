//! Kafka: what exactly once costs there, beside Kafka's own transactions.

mod latency;
mod memory;
mod rows;
mod transactions;

use std::{sync::Arc, time::Duration};

use ratified_kafka::{Brokers, KafkaRecord, KafkaSink, Staging};
use ratified_servers::Kafka;
use ratified_tests::process::Ratifyd;
use rdkafka::{
    ClientConfig,
    error::{KafkaError, RDKafkaErrorCode},
    producer::{BaseProducer, BaseRecord, Producer as _},
};

pub(crate) use self::memory::write_rows;
use super::{median, table};

/// How long Kafka may take for anything.
const PATIENCE: Duration = Duration::from_secs(60);
/// What the brokers of the tests are spared: as many threads and partitions as Kafka has by default.
const BY_DEFAULT: [&str; 4] =
    ["num.network.threads=3", "num.io.threads=8", "background.threads=10", "transaction.state.log.num.partitions=50"];
const NOTE: &str = "a row of a usual size, some hundred bytes with its number, its text and what goes around";

/// All parts; nothing where there is no Kafka.
pub(crate) async fn measure(ratifyd: &Ratifyd, round: Duration, rounds: u64) -> Vec<table::Figure> {
    if !Kafka::install() {
        println!("Kafka cannot be fetched, or Java is missing: nothing is measured with it");
        return Vec::new();
    }
    println!("Kafka {}", Kafka::version());
    let kafka = Kafka::start_for_figures(1, &BY_DEFAULT);
    let mut figures = rows::measure(&kafka, ratifyd, round, rounds).await;
    figures.push(latency::measure(&kafka, ratifyd).await);
    figures.push(memory::measure(&kafka, ratifyd));
    drop(kafka);
    figures.extend(transactions::measure(ratifyd, round, rounds).await);
    figures
}

fn sink(brokers: &str, topic: &str, staging: Staging) -> KafkaSink {
    let brokers = Brokers::new(brokers).expect("brokers");
    KafkaSink::builder(brokers, [topic]).staging(staging).build().expect("a sink")
}

/// A row for this topic.
fn row(topic: &str) -> impl Fn(u64) -> KafkaRecord + use<> {
    let topic: Arc<str> = topic.into();
    move |id| KafkaRecord::new(topic.clone(), format!("{id} {NOTE}"))
}

/// A producer of librdkafka with transactions of its own.
struct Plain(BaseProducer);

impl Plain {
    fn new(brokers: &str, id: &str) -> Self {
        let mut config = ClientConfig::new();
        let config = config.set("bootstrap.servers", brokers).set("transactional.id", id);
        let producer: BaseProducer = config.create().expect("a producer");
        producer.init_transactions(PATIENCE).expect("its transactions");
        Self(producer)
    }

    fn begin(&self) {
        self.0.begin_transaction().expect("begin");
    }

    /// Hands a row over; waits while too many are on their way.
    fn send(&self, topic: &str, partition: i32, row: &str) {
        let mut record = BaseRecord::<(), str>::to(topic).partition(partition).payload(row);
        while let Err((error, again)) = self.0.send(record) {
            let is_full = matches!(error, KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull));
            assert!(is_full, "a row is refused: {error}");
            self.0.poll(Duration::from_millis(1));
            record = again;
        }
    }

    fn flush(&self) {
        self.0.flush(PATIENCE).expect("flush");
    }

    fn commit(&self) {
        self.0.commit_transaction(PATIENCE).expect("commit");
    }
}

//! The helpers that the tests share: a Kafka cluster, a consumer that checks the output, and functions that stage and
//! commit transactions as the runtime does.

use std::{
    future::Future,
    sync::{
        Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use ratified::{
    ClientName, Committed, Epoch, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, TxnContext, TxnId, spi::Certainty,
};
use ratified_kafka::{
    Brokers, KafkaRecord, KafkaSink, KafkaSinkBuilder,
    spi::{KafkaCommitter, KafkaHandle},
};
use ratified_servers::{Kafka, process::wait_for};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier, TopicReplication},
    client::DefaultClientContext,
    consumer::{BaseConsumer, Consumer as _},
    error::{KafkaError, RDKafkaErrorCode},
    message::OwnedMessage,
    producer::{BaseProducer, BaseRecord, Producer as _},
};

/// The timeout of every wait in the tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The size at which the sink sends its buffered rows before `pre_commit`.
pub(crate) const SEND_THRESHOLD_BYTES: usize = 256 * 1024;

/// One broker, unless a test starts more.
pub(crate) struct Cluster {
    server: RwLock<Kafka>,
    pub(crate) brokers: String,
}

impl Cluster {
    /// Starts a private cluster, for a test that stops or damages its broker.
    pub(crate) fn start() -> Arc<Self> {
        Self::of(Kafka::start())
    }

    pub(crate) fn of(server: Kafka) -> Arc<Self> {
        let brokers = server.brokers();
        Arc::new(Self { server: RwLock::new(server), brokers })
    }

    /// Returns the cluster that concurrent tests share. Each test uses its own topic names.
    pub(crate) fn shared() -> Arc<Self> {
        Self::of(Kafka::shared())
    }

    pub(crate) fn server(&self) -> RwLockReadGuard<'_, Kafka> {
        self.server.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the server for stopping, killing or restarting a broker.
    pub(crate) fn server_mut(&self) -> RwLockWriteGuard<'_, Kafka> {
        self.server.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates a topic with a unique name that starts with `name`, and returns that name.
    pub(crate) fn topic(&self, name: &str, partitions: u32, settings: &[(&str, &str)]) -> String {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let topic = format!("{name}-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::SeqCst));
        self.server().create_topic(&topic, partitions, settings);
        topic
    }

    /// Creates a topic whose only partition is on these nodes. The first one leads it.
    pub(crate) async fn topic_on(&self, topic: &str, nodes: &[i32]) {
        let assignment = [nodes];
        let new = NewTopic::new(topic, 1, TopicReplication::Variable(&assignment)).set("min.insync.replicas", "1");
        self.admin().create_topics([&new], &admin_options()).await.unwrap().remove(0).unwrap();
        // The brokers apply metadata in order.
        self.topic("after-creation", 1, &[]);
    }

    /// Creates the marker topic of a prefix with all its partitions on one node.
    pub(crate) async fn markers_on(&self, prefix: &str, node: i32) {
        let topic = format!("{prefix}.markers");
        let nodes = [node];
        let assignment = [&nodes[..]; 16];
        let new = NewTopic::new(&topic, 16, TopicReplication::Variable(&assignment));
        let new = new.set("min.insync.replicas", "1").set("cleanup.policy", "compact");
        self.admin().create_topics([&new], &admin_options()).await.unwrap().remove(0).unwrap();
    }

    /// Returns the settings for connecting to this cluster, with a short reconnect backoff.
    pub(crate) fn connection(&self) -> Brokers {
        connection_to(&self.brokers)
    }

    /// Configures a sink for this topic. It is named after the topic, so its markers are separate from those of other
    /// tests.
    pub(crate) fn sink(&self, topic: &str) -> KafkaSinkBuilder {
        KafkaSink::builder(self.connection(), [topic]).name(&topic[topic.len().saturating_sub(24)..])
    }

    /// Returns the committed values as Kafka's Java consumer reads them, ordered by partition and offset.
    pub(crate) fn read_with_java(&self, topic: &str) -> Vec<String> {
        let records = self.server().consume_committed(topic);
        records.into_iter().map(|record| record.value.unwrap()).collect()
    }

    /// Returns the committed values of the first partition, once no transaction is open in it.
    pub(crate) fn visible(&self, topic: &str) -> Vec<String> {
        Observer::new(&self.brokers).read(topic)
    }

    pub(crate) fn admin(&self) -> AdminClient<DefaultClientContext> {
        config(&self.brokers).create().unwrap()
    }

    pub(crate) async fn delete_topic(&self, topic: &str) {
        let admin = self.admin();
        let deleted = admin.delete_topics(&[topic], &admin_options()).await.unwrap();
        assert_eq!(deleted, [Ok(topic.to_owned())]);
        // The broker accepts records for the topic until it learns of the deletion.
        wait_for("the broker to forget a topic", || {
            let metadata = admin.inner().fetch_metadata(Some(topic), TIMEOUT).ok()?;
            let error = metadata.topics().first()?.error().map(RDKafkaErrorCode::from);
            (error == Some(RDKafkaErrorCode::UnknownTopicOrPartition)).then_some(())
        });
    }

    pub(crate) async fn grow_topic(&self, topic: &str, partitions: usize) {
        let grown =
            self.admin().create_partitions(&[NewPartitions::new(topic, partitions)], &admin_options()).await.unwrap();
        assert_eq!(grown, [Ok(topic.to_owned())]);
    }

    /// Replaces a topic's settings.
    pub(crate) async fn configure(&self, topic: &str, settings: &[(&str, &str)]) {
        let change = AlterConfig::new(ResourceSpecifier::Topic(topic));
        let change = settings.iter().fold(change, |change, (key, value)| change.set(key, value));
        self.admin().alter_configs([&change], &admin_options()).await.unwrap().remove(0).unwrap();
        // The broker applies metadata in order.
        self.topic("after-change", 1, &[]);
    }

    /// Writes one record in a batch of its own.
    pub(crate) fn put(&self, topic: &str, partition: i32, key: &str, value: &str) {
        let producer: BaseProducer = config(&self.brokers).create().unwrap();
        producer.send(BaseRecord::to(topic).partition(partition).key(key).payload(value)).unwrap();
        producer.flush(TIMEOUT).unwrap();
    }

    /// Makes the broker compact a partition until one record with this key is left.
    pub(crate) async fn compact(&self, topic: &str, partition: i32, key: &str) {
        self.configure(
            topic,
            &[("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0")],
        )
        .await;
        let observer = Observer::new(&self.brokers);
        wait_for("compaction", || {
            // The active segment is never compacted.
            self.put(topic, partition, "roll", "");
            let records = observer.records(topic, partition);
            (records.iter().filter(|record| record.key() == Some(key.as_bytes())).count() == 1).then_some(())
        });
    }

    /// Deletes all records of the topic, as retention would.
    pub(crate) async fn empty_topic(&self, topic: &str, partitions: i32) {
        let mut all = TopicPartitionList::new();
        (0..partitions).for_each(|partition| all.add_partition_offset(topic, partition, Offset::End).unwrap());
        self.admin().delete_records(&all, &admin_options()).await.unwrap();
    }
}

fn admin_options() -> AdminOptions {
    AdminOptions::new().request_timeout(Some(TIMEOUT)).operation_timeout(Some(TIMEOUT))
}

pub(crate) fn config(brokers: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers).set("allow.auto.create.topics", "false");
    config
}

/// Returns the settings for connecting to these addresses, with a short reconnect backoff.
pub(crate) fn connection_to(brokers: &str) -> Brokers {
    let brokers = Brokers::new(brokers).unwrap();
    brokers.set("reconnect.backoff.max.ms", "200").unwrap().set("topic.metadata.propagation.max.ms", "1000").unwrap()
}

/// Reads topics to check a test's output. It starts faster than Kafka's Java consumer.
pub(crate) struct Observer {
    committed: BaseConsumer,
    all: BaseConsumer,
}

impl Observer {
    pub(crate) fn new(brokers: &str) -> Self {
        let consumer = |isolation| {
            let mut config = config(brokers);
            config.set("group.id", "judge").set("enable.auto.commit", "false").set("enable.partition.eof", "true");
            config.set("fetch.wait.max.ms", "5").set("isolation.level", isolation).create().unwrap()
        };
        Self { committed: consumer("read_committed"), all: consumer("read_uncommitted") }
    }

    /// Returns the first offset that a partition still has.
    pub(crate) fn first(&self, topic: &str, partition: i32) -> i64 {
        self.all.fetch_watermarks(topic, partition, TIMEOUT).unwrap().0
    }

    /// Waits until consumers can read the first partition up to this offset. Returns how far they can.
    pub(crate) fn await_stable(&self, topic: &str, offset: i64) -> i64 {
        let end = || self.committed.fetch_watermarks(topic, 0, TIMEOUT).ok().filter(|(_, end)| *end >= offset);
        wait_for("a transaction to end", end).1
    }

    /// Waits until a partition has an open transaction, and returns its first offset.
    pub(crate) fn await_open(&self, topic: &str, partition: i32) -> i64 {
        let end = |consumer: &BaseConsumer| Some(consumer.fetch_watermarks(topic, partition, TIMEOUT).ok()?.1);
        wait_for("an open transaction", || {
            let all = end(&self.all)?;
            end(&self.committed).filter(|stable| *stable < all)
        })
    }

    /// Returns the values of the first partition, once no transaction is open in it.
    pub(crate) fn read(&self, topic: &str) -> Vec<String> {
        self.records(topic, 0).iter().map(text).collect()
    }

    /// Like `read`, but stops at an open transaction instead of waiting for it.
    pub(crate) fn read_beside_open(&self, topic: &str) -> Vec<String> {
        let (_, end) = self.committed.fetch_watermarks(topic, 0, TIMEOUT).unwrap();
        self.records_below(topic, 0, end).iter().map(text).collect()
    }

    pub(crate) fn records(&self, topic: &str, partition: i32) -> Vec<OwnedMessage> {
        let end = |consumer: &BaseConsumer| consumer.fetch_watermarks(topic, partition, TIMEOUT).ok();
        let (_, end) =
            wait_for("transactions to end", || end(&self.committed).filter(|stable| Some(*stable) == end(&self.all)));
        self.records_below(topic, partition, end)
    }

    fn records_below(&self, topic: &str, partition: i32, end: i64) -> Vec<OwnedMessage> {
        let mut values = Vec::new();
        if end == 0 {
            return values;
        }
        let mut first = TopicPartitionList::new();
        first.add_partition_offset(topic, partition, Offset::Beginning).unwrap();
        self.committed.assign(&first).unwrap();
        loop {
            match self.committed.poll(TIMEOUT).unwrap() {
                Ok(message) => values.push(message.detach()),
                Err(KafkaError::PartitionEOF(_)) => break,
                // The consumer also reports a stopped broker that it does not need.
                Err(KafkaError::MessageConsumption(RDKafkaErrorCode::BrokerTransportFailure)) => {}
                Err(error) => panic!("{topic}: {error}"),
            }
        }
        self.committed.unassign().unwrap();
        values
    }
}

fn text(record: &OwnedMessage) -> String {
    String::from_utf8(record.payload().unwrap_or_default().to_vec()).unwrap()
}

/// Runs a future on this thread, which the future may block.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

pub(crate) fn client() -> ClientName {
    "shop.sink.0".parse().unwrap()
}

/// The n-th transaction of the client.
pub(crate) fn txn(n: u32) -> TxnContext {
    txn_of(client(), n)
}

pub(crate) fn txn_of(client: ClientName, n: u32) -> TxnContext {
    let id: TxnId = format!("0190f2c4-7a61-7c3e-9d0a-0d0f{n:08x}").parse().unwrap();
    TxnContext::new(client, id, Epoch::FIRST)
}

/// Stages these values in a new transaction, and calls `pre_commit`.
pub(crate) async fn stage(sink: &KafkaSink, txn: &TxnContext, topic: &str, values: &[&str]) -> KafkaHandle {
    stage_records(sink, txn, values.iter().map(|value| KafkaRecord::new(topic, (*value).to_owned())).collect()).await
}

pub(crate) async fn stage_records(sink: &KafkaSink, txn: &TxnContext, records: Vec<KafkaRecord>) -> KafkaHandle {
    let mut writer = sink.writer().await.unwrap();
    let mut handle = loop {
        match writer.begin(txn).await {
            // The call had no effect, so retry it as the runtime does.
            Err(SinkError::Retry { certainty: Certainty::Determinate, .. }) => tokio::task::yield_now().await,
            begun => break begun.unwrap(),
        }
    };
    writer.write(txn, &mut handle, records).await.unwrap();
    writer.pre_commit(txn, &mut handle).await.unwrap();
    handle
}

/// Retries `call` with a new committer after each temporary error, as the runtime does.
async fn with_retries<T>(sink: &KafkaSink, call: impl AsyncFn(KafkaCommitter) -> Result<T, SinkError>) -> T {
    loop {
        let result = match sink.committer().await {
            Ok(committer) => call(committer).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(value) => return value,
            Err(SinkError::Retry { .. }) => tokio::task::yield_now().await,
            Err(rejected) => panic!("{rejected}"),
        }
    }
}

pub(crate) async fn commit_with_retries(sink: &KafkaSink, txn: &TxnContext, handle: &KafkaHandle) -> Committed {
    with_retries(sink, async |committer| committer.commit(txn, handle).await).await
}

pub(crate) async fn abort_with_retries(sink: &KafkaSink, txn: &TxnContext, handle: &KafkaHandle) {
    with_retries(sink, async |committer| committer.abort(txn, Some(handle)).await).await;
}

/// Returns the text of a permanent error, and panics on any other result.
#[track_caller]
pub(crate) fn permanent<T: std::fmt::Debug>(result: Result<T, SinkError>) -> String {
    match result {
        Err(SinkError::Rejected(why)) => why.to_string(),
        other => panic!("{other:?}"),
    }
}

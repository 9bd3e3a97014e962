//! A relay between Kafka topics. Of three brokers, the leader of a partition that the job needs is killed, stopped or
//! frozen until others lead it.

use std::{collections::BTreeMap, time::Duration};

use ratified_crash::{
    check::parse_rows,
    job::{Connector, INPUT, JobSpec, KafkaMode, OUT, Row},
};
use ratified_kafka::{Brokers, DEFAULT_PREFIX, KafkaSink};
use ratified_servers::{
    Kafka,
    process::{WAIT_TIMEOUT, wait_for},
};
use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    client::DefaultClientContext,
    consumer::{BaseConsumer, Consumer as _},
    producer::{BaseProducer, BaseRecord, Producer as _},
};

use super::{
    catches_a_lost_commit,
    relay::{Broker, POSTGRES_KILLED, Relay, SEED},
    run, sized,
};
use crate::{
    case::{Checked, Destination, block_on},
    kafka::read_committed,
};

const PARTITIONS: i32 = 2;
/// A frozen broker never responds, and the next request goes to another one.
const METADATA_TIMEOUT: Duration = Duration::from_secs(1);

type Action = fn(&mut Kafka, usize);

struct Cluster {
    /// Missing for an existing cluster, which is never killed.
    server: Option<Kafka>,
    brokers: String,
    nodes: usize,
    faults_injected: usize,
}

impl Cluster {
    fn start(nodes: usize, existing: Option<String>) -> Relay<Self> {
        let server = existing.is_none().then(|| Kafka::cluster(nodes));
        let brokers = server.as_ref().map(Kafka::brokers).or(existing).unwrap();
        Relay::new(Self { server, brokers, nodes, faults_injected: 0 })
    }

    fn config(&self) -> ClientConfig {
        ClientConfig::new().set("bootstrap.servers", &self.brokers).clone()
    }

    /// Twelve faults hit each of the four leaders in each of the three ways.
    fn strike_leader(&mut self, job: &JobSpec) -> String {
        let sink = KafkaSink::builder(Brokers::new(&self.brokers).unwrap(), [OUT]).build().unwrap();
        let own = sink.partition_of(&job.name.parse().unwrap());
        let (led, partition) = match self.faults_injected % 4 {
            0 => ("output", (job.location(OUT), (self.faults_injected / 4) as i32 % PARTITIONS)),
            1 => ("staging", (format!("{DEFAULT_PREFIX}.staging"), own)),
            2 => ("markers", (format!("{DEFAULT_PREFIX}.markers"), own)),
            _ => ("transactions", ("__transaction_state".to_owned(), 0)),
        };
        let (how, stop, resume): (_, Action, Action) = match self.faults_injected % 3 {
            0 => ("killed", Kafka::kill, Kafka::start_again),
            1 => ("restarted", Kafka::stop, Kafka::start_again),
            _ => ("frozen", |kafka, node| kafka.pause(node), |kafka, node| kafka.resume(node)),
        };
        self.faults_injected += 1;
        let client = self.config().set("socket.timeout.ms", METADATA_TIMEOUT.as_millis().to_string()).create().unwrap();
        // With two brokers behind, nothing could be written.
        let node = wait_for("all replicas to be in sync", || leaders(&client, self.nodes)?.get(&partition).copied());
        let server = self.server.as_mut().unwrap();
        stop(server, node);
        wait_for("others to lead", || leaders(&client, 1)?.values().all(|leader| *leader != node).then_some(()));
        resume(server, node);
        format!("leader of {led} {how}")
    }
}

/// The leader of each partition, if each has a leader and this many replicas in sync.
fn leaders(client: &BaseConsumer, in_sync: usize) -> Option<BTreeMap<(String, i32), usize>> {
    let metadata = client.fetch_metadata(None, METADATA_TIMEOUT).ok()?;
    let partitions = metadata.topics().iter().flat_map(|topic| {
        topic.partitions().iter().map(|partition| {
            let leader = usize::try_from(partition.leader()).ok().filter(|_| partition.isr().len() >= in_sync);
            Some(((topic.name().to_owned(), partition.id()), leader?))
        })
    });
    partitions.collect()
}

impl Destination for Cluster {
    fn connector(&self) -> Connector {
        Connector::Kafka { brokers: self.brokers.clone(), mode: KafkaMode::Topic }
    }

    fn steps(&self) -> &[&str] {
        &[]
    }

    fn hides_staging(&self) -> bool {
        true
    }

    /// Kafka's own consumer starts slowly, so only the run with three brokers uses it.
    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        let topic = job.location(part);
        let Some(server) = self.server.as_ref().filter(|_| self.nodes > 1) else {
            return (0..PARTITIONS).flat_map(|partition| read_committed(&self.brokers, &topic, partition)).collect();
        };
        let records = server.consume_committed(&topic).into_iter();
        records.flat_map(|record| parse_rows(record.value.unwrap().as_bytes())).collect()
    }
}

impl Broker for Cluster {
    fn weight(&self) -> usize {
        match self.server {
            None => 0,
            Some(_) if self.nodes > 1 => 5,
            Some(_) => 1,
        }
    }

    fn fill(&mut self, job: &JobSpec, messages: Vec<String>) {
        let admin: AdminClient<DefaultClientContext> = self.config().create().unwrap();
        let names = [INPUT, OUT].map(|part| job.location(part));
        let topics = names.each_ref().map(|name| NewTopic::new(name, PARTITIONS, TopicReplication::Fixed(-1)));
        let options = AdminOptions::new().operation_timeout(Some(WAIT_TIMEOUT));
        for created in block_on(admin.create_topics(&topics, &options)).unwrap() {
            created.unwrap();
        }
        let producer: BaseProducer = self.config().set("enable.idempotence", "true").create().unwrap();
        for (message, partition) in messages.iter().zip((0..PARTITIONS).cycle()) {
            producer.send(BaseRecord::<(), _>::to(&names[0]).partition(partition).payload(message)).unwrap();
        }
        producer.flush(WAIT_TIMEOUT).unwrap();
    }

    fn inject_fault(&mut self, job: &JobSpec) -> String {
        if self.nodes > 1 {
            return self.strike_leader(job);
        }
        let server = self.server.as_mut().unwrap();
        server.kill(0);
        server.start_again(0);
        "Kafka killed".to_owned()
    }
}

#[test]
fn slow_one_broker() -> Checked {
    run(sized(8, SEED, 600, 20), |given| Cluster::start(1, given.brokers.clone()), &[POSTGRES_KILLED, "Kafka killed"])
}

#[test]
#[ignore = "scripts/campaign kafka"]
fn slow_three_brokers() -> Checked {
    run(sized(12, SEED, 2000, 20), |_| Cluster::start(3, None), &["leader of output killed"])
}

#[test]
fn slow_a_lost_commit_is_caught() {
    catches_a_lost_commit(Cluster::start(1, None), "out: lost rows");
}

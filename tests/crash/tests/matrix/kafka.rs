//! The Kafka sink, read by a `read_committed` consumer.

use ratified_crash::{
    check::parse_rows,
    job::{Api, Connector, JobSpec, KafkaMode, LETTERS, OUT, Row},
    plan::Fault,
};
use ratified_servers::{
    Kafka,
    process::{WAIT_TIMEOUT, wait_for},
    tally,
};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions},
    client::DefaultClientContext,
    consumer::{BaseConsumer, Consumer as _},
    error::KafkaError,
};

use crate::{
    case::{Checked, Destination, Harness, backup, block_on},
    changes::{copy_dir, is_campaign},
    wrong_copies::{WrongCopy, aliased},
};

pub(crate) struct Topics {
    server: Kafka,
    mode: KafkaMode,
}

impl Topics {
    pub(crate) fn start(mode: KafkaMode) -> Harness<Self> {
        Harness::new(Self { server: Kafka::shared(), mode })
    }
}

/// The committed rows of a partition, once all of its transactions have ended.
pub(crate) fn read_committed(brokers: &str, topic: &str, partition: i32) -> Vec<Row> {
    read_partition(brokers, topic, partition, false)
}

pub(crate) fn read_partition(brokers: &str, topic: &str, partition: i32, includes_aborted: bool) -> Vec<Row> {
    let [committed, all] = ["read_committed", "read_uncommitted"].map(|isolation| -> BaseConsumer {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", brokers).set("group.id", "reader");
        config.set("enable.auto.commit", "false").set("enable.partition.eof", "true").set("fetch.wait.max.ms", "5");
        config.set("isolation.level", isolation).create().unwrap()
    });
    let end = |consumer: &BaseConsumer| consumer.fetch_watermarks(topic, partition, WAIT_TIMEOUT).ok();
    wait_for("Kafka transactions to end", || end(&committed).filter(|stable| Some(*stable) == end(&all)));
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset(topic, partition, Offset::Beginning).unwrap();
    let consumer = if includes_aborted { all } else { committed };
    consumer.assign(&partitions).unwrap();
    let mut rows = Vec::new();
    loop {
        match consumer.poll(WAIT_TIMEOUT).unwrap() {
            Err(KafkaError::PartitionEOF(_)) => return rows,
            message => rows.extend(parse_rows(message.unwrap().payload().unwrap())),
        }
    }
}

impl Destination for Topics {
    fn connector(&self) -> Connector {
        Connector::Kafka { brokers: self.server.brokers(), mode: self.mode }
    }

    fn steps(&self) -> &[&str] {
        if self.decides() {
            return &[];
        }
        &["out.Begin", "out.Stage", "out.Prepare", "out.Prepared", "out.Show", "out.Shown", "out.End"]
    }

    fn decides(&self) -> bool {
        self.mode == KafkaMode::Direct
    }

    fn crash(&mut self, meanwhile: &mut dyn FnMut()) {
        self.server.kill(0);
        tally::fault("SIGKILL Kafka");
        meanwhile();
        self.server.start_again(0);
    }

    fn create(&self, job: &JobSpec) {
        [OUT, LETTERS].iter().for_each(|part| self.server.create_topic(&job.location(part), 1, &[]));
    }

    fn wrong_copies(&mut self, job: &JobSpec) -> Vec<WrongCopy> {
        vec![("a missing topic", aliased(job, "missing"))]
    }

    fn hides_staging(&self) -> bool {
        true
    }

    /// Only a campaign starts a broker for itself.
    fn can_restore(&self) -> bool {
        is_campaign()
    }

    /// A backup while the job runs would cost another start of the broker.
    fn backs_up_staged_data(&self) -> bool {
        false
    }

    fn back_up(&mut self, job: &JobSpec) {
        self.server.pause(0);
        copy_dir(&self.server.data(0), &backup(job));
        self.server.resume(0);
    }

    fn restore(&mut self, job: &JobSpec) {
        self.server.kill(0);
        copy_dir(&backup(job), &self.server.data(0));
        self.server.start_again(0);
    }

    /// The marker topic stays.
    fn recreate(&mut self, job: &JobSpec) {
        let admin: AdminClient<DefaultClientContext> =
            ClientConfig::new().set("bootstrap.servers", self.server.brokers()).create().unwrap();
        let topics = [OUT, LETTERS].map(|part| job.location(part));
        let options = AdminOptions::new().operation_timeout(Some(WAIT_TIMEOUT)).request_timeout(Some(WAIT_TIMEOUT));
        for deleted in block_on(admin.delete_topics(&topics.each_ref().map(String::as_str), &options)).unwrap() {
            let partition = self.server.data(0).join(format!("{}-0", deleted.unwrap()));
            wait_for("a topic to be deleted", || (!partition.exists()).then_some(()));
        }
        self.create(job);
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        read_committed(&self.server.brokers(), &job.location(part), 0)
    }
}

#[test]
fn slow_a_named_job_that_stages_in_a_topic_survives_kills_everywhere() -> Checked {
    Topics::start(KafkaMode::Topic).kill_everywhere(Api::Named)
}

fn survive_changes(mode: KafkaMode) -> Checked {
    let server = if is_campaign() { Kafka::start() } else { Kafka::shared() };
    Harness::new(Topics { server, mode }).survives_changes()
}

#[test]
fn slow_a_job_survives_changes() -> Checked {
    survive_changes(KafkaMode::Direct)?;
    if is_campaign() { survive_changes(KafkaMode::Topic) } else { Ok(()) }
}

#[test]
fn direct_commits_survive_kills_of_job_and_coordinator_and_lost_responses() -> Checked {
    let mut harness = Topics::start(KafkaMode::Direct);
    harness.strike_direct_steps(&[Fault::KillJob, Fault::KillCoordinator, Fault::Zombie])?;
    harness.lose_direct_commits()
}

#[test]
fn slow_direct_commits_survive_kills_of_the_broker() -> Checked {
    let mut harness = Harness::new(Topics { server: Kafka::start(), mode: KafkaMode::Direct });
    if is_campaign() {
        return harness.strike_direct_steps(&[Fault::KillServer(0), Fault::KillJobAndServer(0)]);
    }
    harness.strike_direct_steps(&[Fault::KillServer(0)])
}

#[test]
fn slow_the_other_apis_survive_kills() -> Checked {
    let mut harness = Topics::start(KafkaMode::Topic);
    harness.kill_each(&[Api::Engine, Api::HalfTakeover])?;
    harness.kill_composite()?;
    harness.catches_broken_sinks();
    Ok(())
}

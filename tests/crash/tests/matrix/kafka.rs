//! The Kafka sink, read by a `read_committed` consumer.

use ratified_crash::{
    check::parse_rows,
    job::{Api, Connector, JobSpec, LETTERS, OUT, Row},
};
use ratified_servers::{
    Kafka,
    process::{PATIENCE, wait_for},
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
    changes::{Steps, copy_dir},
};

struct Topics {
    server: Kafka,
    stages_in_files: bool,
}

impl Topics {
    fn start(stages_in_files: bool) -> Harness<Self> {
        Harness::new(Self { server: Kafka::shared(), stages_in_files })
    }

    fn consumer(&self, isolation: &str) -> BaseConsumer {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.server.brokers()).set("group.id", "reader");
        config.set("enable.auto.commit", "false").set("enable.partition.eof", "true").set("fetch.wait.max.ms", "5");
        config.set("isolation.level", isolation).create().unwrap()
    }
}

impl Destination for Topics {
    fn connector(&self) -> Connector {
        Connector::Kafka { brokers: self.server.brokers(), stages_in_files: self.stages_in_files }
    }

    fn steps(&self) -> &[&str] {
        &["out.Begin", "out.Stage", "out.Prepare", "out.Prepared", "out.Show", "out.Shown", "out.End"]
    }

    fn create(&self, job: &JobSpec) {
        [OUT, LETTERS].iter().for_each(|part| self.server.create_topic(&job.location(part), 1, &[]));
    }

    fn hides_staging(&self) -> bool {
        true
    }

    /// Only a campaign starts a broker for itself.
    fn can_restore(&self) -> bool {
        Steps::affordable() == Steps::Every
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
        let options = AdminOptions::new().operation_timeout(Some(PATIENCE)).request_timeout(Some(PATIENCE));
        for deleted in block_on(admin.delete_topics(&topics.each_ref().map(String::as_str), &options)).unwrap() {
            let partition = self.server.data(0).join(format!("{}-0", deleted.unwrap()));
            wait_for("a topic to be deleted", || (!partition.exists()).then_some(()));
        }
        self.create(job);
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        let (topic, committed, all) =
            (job.location(part), self.consumer("read_committed"), self.consumer("read_uncommitted"));
        let end = |consumer: &BaseConsumer| consumer.fetch_watermarks(&topic, 0, PATIENCE).ok();
        wait_for("Kafka transactions to end", || end(&committed).filter(|stable| Some(*stable) == end(&all)));
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_offset(&topic, 0, Offset::Beginning).unwrap();
        committed.assign(&partitions).unwrap();
        let mut rows = Vec::new();
        loop {
            match committed.poll(PATIENCE).unwrap() {
                Err(KafkaError::PartitionEOF(_)) => return rows,
                message => rows.extend(parse_rows(message.unwrap().payload().unwrap())),
            }
        }
    }
}

#[test]
fn a_named_job_that_stages_in_a_topic_survives_kills_everywhere() -> Checked {
    Topics::start(false).kill_everywhere(Api::Named)
}

#[test]
fn a_named_job_that_stages_in_files_survives_kills() -> Checked {
    Topics::start(true).kill_each(&[Api::Named])
}

#[test]
fn a_job_survives_changes() -> Checked {
    let server = if Steps::affordable() == Steps::Every { Kafka::start() } else { Kafka::shared() };
    Harness::new(Topics { server, stages_in_files: false }).survives_changes()
}

#[test]
fn the_other_apis_survive_kills() -> Checked {
    let mut harness = Topics::start(false);
    harness.kill_each(&[Api::Engine, Api::HalfTakeover])?;
    harness.kill_composite()?;
    harness.catches_broken_sinks();
    Ok(())
}

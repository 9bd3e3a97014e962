//! The job `kafka-relay` under the kill drill, with a Kafka and a PostgreSQL of the drill's own that are killed, too.

mod job;
mod leaders;
mod topics;

use std::{
    process::ExitCode,
    time::{Duration, SystemTime},
};

use clap::Args;
use ratified_drill::{
    DrillError, Fault, JobOptions, NO_POSTGRES, Pass, Plan, Report, Targets, cli, composite, need, of_subject,
    relay::{self, Broker, Pair, RelayFindings, purchases},
};
use ratified_servers::{Kafka, Postgres};
use tokio::runtime::Handle;

use self::{
    leaders::{BROKERS, Leaders},
    topics::Topics,
};

const NO_KAFKA: &str = "cannot start Kafka without Java, Maven and access to Maven Central: apt-get install \
                        default-jre-headless maven; or pass --brokers to use an existing cluster";
/// Of three brokers, most kills are theirs.
const FAULTS_OF_THREE: [Fault; 8] = [
    Fault::KillCoordinator,
    Fault::KillJobAndCoordinator,
    Fault::KillJob,
    Fault::KillServer(0),
    Fault::KillServer(1),
    Fault::KillServer(1),
    Fault::KillServer(1),
    Fault::KillServer(1),
];

/// Crash test: runs `kafka-relay` while killing the job, coordinator, PostgreSQL and Kafka, then verifies both outputs.
/// Starts its own servers.
#[derive(Debug, Args)]
struct Cli {
    /// Use these existing brokers. They are not killed, and the ratified-drill-* topics are not deleted afterwards.
    #[arg(long, value_name = "HOST:PORT")]
    brokers: Option<String>,
    /// Start three brokers (3 replicas, min.insync.replicas=2) and force leader changes by killing, stopping or pausing
    /// them.
    #[arg(long, conflicts_with = "brokers")]
    three_brokers: bool,
    /// Purchases per pass. The default is 20000 with --three-brokers.
    #[arg(long, value_name = "N", default_value_t = 2000, default_value_if("three_brokers", "true", "20000"),
          value_parser = clap::value_parser!(u64).range(1..=50_000))]
    purchases: u64,
    /// Purchases per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=50_000))]
    checkpoint_records: u64,
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::start("kafka", Cli::run, job::JobArgs::run).await
}

impl Cli {
    /// Starts the servers, kills as planned, and compares. Blocks; the runtime is for making topics.
    fn run(self, plan: Plan, runtime: Handle) -> Result<Report<RelayFindings>, DrillError> {
        need(Postgres::is_installed(), NO_POSTGRES)?;
        need(self.brokers.is_some() || Kafka::install(), NO_KAFKA)?;
        let kafka = self.brokers.is_none().then(|| Kafka::cluster(if self.three_brokers { BROKERS } else { 1 }));
        let topics = Topics::new(self.brokers.clone().or_else(|| Some(kafka.as_ref()?.brokers())).unwrap_or_default());
        let leaders = self.three_brokers.then(|| Leaders::new(&topics.brokers())).transpose()?;
        let since = SystemTime::UNIX_EPOCH.elapsed().map_err(of_subject)?;
        let prefix = format!("ratified-drill-{}", since.as_millis());
        let (messages, expected) = purchases(self.purchases, plan.seed);
        let mut cluster = Cluster { runtime, kafka, leaders, topics, prefix, sales: String::new() };
        cluster.runtime.block_on(cluster.topics.make(&cluster.purchases()))?;
        cluster.topics.fill(&cluster.purchases(), &messages)?;
        relay::run(plan, &mut cluster, expected, self.checkpoint_records)
    }
}

struct Cluster {
    runtime: Handle,
    /// Missing if the brokers are not the crash test's own. Those are never killed.
    kafka: Option<Kafka>,
    leaders: Option<Leaders>,
    topics: Topics,
    /// Starts every topic's name, because other runs may use the same brokers.
    prefix: String,
    /// The output of the current pass.
    sales: String,
}

impl Cluster {
    fn purchases(&self) -> String {
        format!("{}-purchases", self.prefix)
    }
}

impl Broker for Cluster {
    fn targets(&self) -> Targets {
        Targets {
            points: &composite::WITH_TOPIC,
            faults: if self.leaders.is_some() { &FAULTS_OF_THREE } else { Targets::WITH_SERVERS },
            servers: if self.kafka.is_some() { vec!["PostgreSQL", "Kafka"] } else { vec!["PostgreSQL"] },
            longest_delay: Duration::from_secs(1),
            checkpoint_flag: "--checkpoint-records",
        }
    }

    fn create_topic(&mut self, pass: &Pass) -> Result<(), DrillError> {
        self.sales = format!("{}-{}", self.prefix, pass.name());
        self.runtime.block_on(self.topics.make(&self.sales))
    }

    fn job_options(&self) -> JobOptions {
        vec![("brokers", self.topics.brokers()), ("purchases", self.purchases()), ("sales", self.sales.clone())]
    }

    fn crash(&mut self) -> Result<(), DrillError> {
        let kafka = self.kafka.as_mut().ok_or_else(|| of_subject("existing brokers cannot be killed"))?;
        if let Some(leaders) = &mut self.leaders {
            return leaders.strike(kafka, &self.sales);
        }
        kafka.kill(0);
        kafka.start_again(0);
        Ok(())
    }

    fn read(&self) -> Result<Vec<Pair>, DrillError> {
        // Kafka's own consumer starts slowly, so only the long run with three brokers uses it.
        let Some(kafka) = self.kafka.as_ref().filter(|_| self.leaders.is_some()) else {
            return self.topics.read(&self.sales);
        };
        let records = kafka.consume_committed(&self.sales).into_iter();
        Ok(records.map(|record| (record.key.unwrap_or_default(), record.value.unwrap_or_default())).collect())
    }

    fn version(&self) -> Option<String> {
        self.kafka.as_ref().map(|_| format!("Kafka {}", Kafka::version()))
    }

    fn fault_table(&self) -> Option<String> {
        self.leaders.as_ref().map(Leaders::to_string)
    }
}

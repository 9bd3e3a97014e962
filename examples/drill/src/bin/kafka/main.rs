//! The job `kafka-relay` under the kill drill, with a Kafka and a PostgreSQL of the drill's own that are killed, too.

mod job;
mod leaders;
mod topics;

use std::{
    fmt,
    path::Path,
    process::ExitCode,
    time::{Duration, SystemTime},
};

use clap::Args;
use ratified_drill::{
    DrillError, KillPoint, NO_POSTGRES, Plan, Subject, Victim, cli, need, of_subject,
    places::{POINTS, Place, PlacesReport},
    purchases::{Pair, found_rows, in_order, purchases},
};
use ratified_servers::{Kafka, Postgres};
use tokio::runtime::Handle;

use self::{
    leaders::{BROKERS, Leaders},
    topics::Topics,
};

const NO_KAFKA: &str = "cannot start Kafka without Java, Maven and access to Maven Central: apt-get install \
                        default-jre-headless maven; or pass --brokers to use an existing cluster";
const SERVERS: [&str; 2] = ["PostgreSQL", "Kafka"];
/// A Kafka that is not the drill's own is not killed.
const VICTIMS: [Victim; 6] =
    [Victim::Coordinator, Victim::Both, Victim::Job, Victim::Job, Victim::Server(0), Victim::Server(1)];
/// Of three brokers, most kills are theirs.
const VICTIMS_OF_THREE: [Victim; 8] = [
    Victim::Coordinator,
    Victim::Both,
    Victim::Job,
    Victim::Server(0),
    Victim::Server(1),
    Victim::Server(1),
    Victim::Server(1),
    Victim::Server(1),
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
    fn run(self, plan: Plan, runtime: Handle) -> Result<Found, DrillError> {
        need(Postgres::is_installed(), NO_POSTGRES)?;
        need(self.brokers.is_some() || Kafka::install(), NO_KAFKA)?;
        let kafka = self.brokers.is_none().then(|| Kafka::cluster(if self.three_brokers { BROKERS } else { 1 }));
        let topics = Topics::new(self.brokers.clone().or_else(|| Some(kafka.as_ref()?.brokers())).unwrap_or_default());
        let leaders = self.three_brokers.then(|| Leaders::new(&topics.brokers())).transpose()?;
        let since = SystemTime::UNIX_EPOCH.elapsed().map_err(of_subject)?;
        let prefix = format!("ratified-drill-{}", since.as_millis());
        let (messages, expected) = purchases(self.purchases, plan.seed);
        let mut subject = Drilled {
            cli: self,
            runtime,
            postgres: Postgres::start(),
            kafka,
            leaders,
            topics,
            prefix,
            made: None,
            expected: [
                in_order(expected.iter().filter_map(|expected| expected.sale.clone())),
                in_order(expected.iter().map(|expected| expected.row.clone())),
            ],
            topic: Place::default(),
            tables: Place::default(),
        };
        let from = subject.purchases();
        subject.runtime.block_on(subject.topics.make(&from))?;
        subject.topics.fill(&from, &messages)?;
        let survived = plan.run(&mut subject)?;
        let Drilled { topic, tables, postgres, kafka, leaders, .. } = subject;
        let kafka = kafka.map(|_| format!(", Kafka {}", Kafka::version())).unwrap_or_default();
        let servers = postgres.version() + &kafka;
        let Plan { dir, seed, .. } = plan;
        let places = PlacesReport { seed, dir, servers, purchases: messages.len() as u64, topic, tables, survived };
        Ok(Found { places, leaders })
    }
}

/// What a drill found, and what it did to the leaders of three brokers.
struct Found {
    places: PlacesReport,
    leaders: Option<Leaders>,
}

impl cli::Report for Found {
    fn is_exact(&self) -> bool {
        self.places.is_exact()
    }
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(leaders) = &self.leaders {
            write!(f, "{leaders}")?;
        }
        write!(f, "{}", self.places)
    }
}

/// The job while it is drilled, its servers, and what was found so far.
struct Drilled {
    cli: Cli,
    runtime: Handle,
    postgres: Postgres,
    kafka: Option<Kafka>,
    leaders: Option<Leaders>,
    topics: Topics,
    /// Of all names in Kafka: it may be somebody else's, and have those of other drills.
    prefix: String,
    /// The topic of sales of the pass that runs.
    made: Option<String>,
    /// What must be in the topic, and in the tables.
    expected: [Vec<String>; 2],
    topic: Place,
    tables: Place,
}

/// Key and value of all that is committed in a topic, as [`Topics::read`] tells them.
fn read_by_kafka(kafka: &Kafka, topic: &str) -> Vec<Pair> {
    let records = kafka.consume_committed(topic).into_iter();
    records.map(|record| (record.key.unwrap_or_default(), record.value.unwrap_or_default())).collect()
}

/// A pass has a schema, a job and a topic of its own, named as its directory.
fn name_of(dir: &Path) -> String {
    dir.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

impl Drilled {
    fn purchases(&self) -> String {
        format!("{}-purchases", self.prefix)
    }

    fn sales(&self, dir: &Path) -> String {
        format!("{}-{}", self.prefix, name_of(dir))
    }
}

impl Subject for Drilled {
    fn points(&self) -> &'static [KillPoint] {
        &POINTS
    }

    fn victims(&self) -> &'static [Victim] {
        if self.leaders.is_some() {
            return &VICTIMS_OF_THREE;
        }
        let all = VICTIMS.len();
        VICTIMS.get(..if self.kafka.is_some() { all } else { all - 1 }).unwrap_or(&VICTIMS)
    }

    fn servers(&self) -> &'static [&'static str] {
        SERVERS.get(..if self.kafka.is_some() { 2 } else { 1 }).unwrap_or(&SERVERS)
    }

    fn longest_random(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn checkpoint_flag(&self) -> &'static str {
        "--checkpoint-records"
    }

    fn job_args(&mut self, dir: &Path) -> Result<Vec<(&'static str, String)>, DrillError> {
        let sales = self.sales(dir);
        if self.made.as_ref() != Some(&sales) {
            self.runtime.block_on(self.topics.make(&sales))?;
            self.made = Some(sales.clone());
        }
        Ok(vec![
            ("brokers", self.topics.brokers()),
            ("purchases", self.purchases()),
            ("sales", sales),
            ("postgres", self.postgres.url()),
            ("schema", name_of(dir).replace('-', "_")),
            ("checkpoint-records", self.cli.checkpoint_records.to_string()),
        ])
    }

    fn crash_server(&mut self, server: usize) -> Result<(), DrillError> {
        match (server, &mut self.kafka, &mut self.leaders) {
            (1, Some(kafka), Some(leaders)) => leaders.strike(kafka, self.made.as_deref().unwrap_or_default())?,
            (1, Some(kafka), None) => {
                kafka.kill(0);
                kafka.start_again(0);
            }
            _ => self.postgres.crash(),
        }
        Ok(())
    }

    fn passed(&mut self, dir: &Path, _words: &str) -> Result<(), DrillError> {
        let [sales, rows] = &self.expected;
        let topic = self.sales(dir);
        let visible = match &self.kafka {
            // The long drill has the time that Kafka's own consumer takes to start.
            Some(kafka) if self.leaders.is_some() => read_by_kafka(kafka, &topic),
            _ => self.topics.read(&topic)?,
        };
        self.topic.compare(sales, &in_order(visible.into_iter()));
        let schema = name_of(dir).replace('-', "_");
        self.tables.compare(rows, &found_rows(&schema, |query| self.postgres.sql(query)));
        Ok(())
    }
}

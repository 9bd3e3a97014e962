//! The crash test of `pulsar-relay`.

use std::{collections::BTreeSet, error::Error, path::Path, process::ExitCode, time::Duration};

use clap::Args;
use pulsar_relay::{Purchase, sink};
use ratified::{pending::FileStore, prelude::*};
use ratified_drill::{
    Control, DrillError, DrilledSink, KillPoint, NO_POSTGRES, NearCoordinator, Plan, Subject, Victim, cli, need,
    places::{Place, PlacesReport},
    purchases::{Expected, found_rows, in_order, purchases, tables},
};
use ratified_servers::{Postgres, Pulsar as Brokers};
use serde_json::{Value, json};
use tokio::runtime::Handle;

const NO_PULSAR: &str =
    "cannot start Pulsar without Java, Maven and access to Maven Central: apt-get install default-jdk-headless maven";
const POINTS: [KillPoint; 7] = [
    KillPoint::BEGUN,
    KillPoint::PRE_COMMITTED,
    KillPoint::PREPARED,
    KillPoint::new(KillPoint::LOCALLY_COMMITTED.word, "committed in Pulsar, not yet recorded"),
    KillPoint::DECIDED,
    KillPoint::APPLIED,
    KillPoint::ACKED,
];
const VICTIMS: [Victim; 8] = [
    Victim::Coordinator,
    Victim::Both,
    Victim::Both,
    Victim::Job,
    Victim::Job,
    Victim::Job,
    Victim::Server(0),
    Victim::Server(1),
];

/// Crash test: runs `pulsar-relay` while killing the job, coordinator, PostgreSQL and Pulsar, then verifies both outputs.
/// Starts its own servers. Every other pass has deduplication on.
#[derive(Debug, Args)]
struct Cli {
    /// Start two brokers. The topics and the transaction coordinator are moved to the second before each of its kills.
    #[arg(long)]
    two_brokers: bool,
    /// Purchases per pass.
    #[arg(long, value_name = "N", default_value_t = 1500, value_parser = clap::value_parser!(u64).range(1..=50_000))]
    purchases: u64,
    /// Purchases per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=50_000))]
    checkpoint_records: u64,
}

#[derive(Debug, Args)]
struct JobArgs {
    #[arg(long)]
    url: String,
    #[arg(long)]
    admin_url: String,
    #[arg(long)]
    from: String,
    #[arg(long)]
    to: String,
    #[arg(long)]
    postgres: String,
    /// Also the job's name.
    #[arg(long)]
    schema: String,
    #[arg(long)]
    checkpoint_records: u64,
    #[command(flatten)]
    common: cli::CommonArgs,
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::start("pulsar", Cli::run, JobArgs::run).await
}

impl JobArgs {
    async fn run(self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (control, cli::CommonArgs { data_dir, coordinator, sabotage }) = (Control::start()?, self.common);
        let (pulsar, database, schema) =
            (Pulsar::new(&self.url, &self.admin_url)?, Database::new(&self.postgres)?, self.schema);
        let coordinator = NearCoordinator::start(coordinator.as_deref(), &data_dir.join("coordinator")).await?;
        let both = sink(&pulsar, &self.to, PostgresSink::table(&database, &format!("{schema}.sale")))?;
        let (pending, points) = (FileStore::new(data_dir.join("pending")), control.clone());
        let summary = Job::named(&schema)
            .source(PulsarSource::<Purchase>::json(&pulsar, &self.from)?.until_end())
            .sink(DrilledSink::new(both, control.clone(), sabotage))
            .dead_letters(PostgresSink::table(&database, &format!("{schema}.refused")))
            .coordinator_api(coordinator.api()?)
            .sink_options(move |options| options.pending(pending).on_point(move |point| points.point(point)))
            .checkpoint_records(self.checkpoint_records)
            .run()
            .await?;
        coordinator.stop().await?;
        control.done(&summary.records_in.to_string());
        Ok(())
    }
}

impl Cli {
    fn run(self, plan: Plan, _: Handle) -> Result<PlacesReport, DrillError> {
        need(Postgres::is_installed(), NO_POSTGRES)?;
        need(Brokers::install(), NO_PULSAR)?;
        let brokers = if self.two_brokers { Brokers::cluster() } else { Brokers::start(&[]) };
        let ((messages, expected), from) = (purchases(self.purchases, plan.seed), brokers.create_topic(3));
        let messages: Value = messages.into_iter().map(|(key, value)| json!({"key": key, "value": value})).collect();
        brokers.call(
            &json!({"command": "produce", "topic": from, "batch": 7, "compression": "LZ4", "messages": messages}),
        );
        let (to, passes, topic, tables) = Default::default();
        let mut subject =
            Drilled { cli: self, brokers, postgres: Postgres::start(), from, to, passes, expected, topic, tables };
        let (survived, Plan { dir, seed, .. }) = (plan.run(&mut subject)?, plan);
        let Drilled { cli, postgres, topic, tables, .. } = subject;
        Ok(PlacesReport {
            seed,
            dir,
            servers: postgres.version() + ", Pulsar",
            purchases: cli.purchases,
            topic,
            tables,
            survived,
        })
    }
}

struct Drilled {
    cli: Cli,
    brokers: Brokers,
    postgres: Postgres,
    from: String,
    /// The output of the current pass.
    to: String,
    passes: BTreeSet<String>,
    expected: Vec<Expected>,
    topic: Place,
    tables: Place,
}

fn schema_of(dir: &Path) -> String {
    dir.file_name().unwrap_or_default().to_string_lossy().replace('-', "_")
}

impl Subject for Drilled {
    fn points(&self) -> &'static [KillPoint] {
        &POINTS
    }

    fn victims(&self) -> &'static [Victim] {
        &VICTIMS
    }

    fn servers(&self) -> &'static [&'static str] {
        &["PostgreSQL", "Pulsar"]
    }

    fn longest_random(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn checkpoint_flag(&self) -> &'static str {
        "--checkpoint-records"
    }

    fn job_args(&mut self, dir: &Path) -> Result<Vec<(&'static str, String)>, DrillError> {
        let schema = schema_of(dir);
        if self.passes.insert(schema.clone()) {
            let (namespace, deduplicates) = (self.brokers.create_namespace(), self.passes.len().is_multiple_of(2));
            self.brokers.admin("POST", &format!("v2/namespaces/{namespace}/deduplication"), &deduplicates.to_string());
            self.to = format!("{namespace}/sales");
            self.brokers.create_named_topic(&self.to, 2);
            self.brokers.topic_admin("PUT", &self.to, "/subscription/keep", "");
            self.postgres.sql(&tables(&schema));
        }
        Ok(vec![
            ("url", self.brokers.url()),
            ("admin-url", self.brokers.admin_url()),
            ("from", self.from.clone()),
            ("to", self.to.clone()),
            ("postgres", self.postgres.url()),
            ("schema", schema),
            ("checkpoint-records", self.cli.checkpoint_records.to_string()),
        ])
    }

    fn crash_server(&mut self, server: usize) -> Result<(), DrillError> {
        let node = usize::from(self.cli.two_brokers);
        if server == 0 {
            self.postgres.crash();
            return Ok(());
        }
        for topic in [&self.from, &self.to, "pulsar/system/transaction_coordinator_assign"].iter().filter(|_| node > 0)
        {
            self.brokers.move_topic(&format!("{topic}-partition-0"), node);
        }
        self.brokers.kill(node);
        self.brokers.start_again(node);
        Ok(())
    }

    fn passed(&mut self, dir: &Path, _: &str) -> Result<(), DrillError> {
        let text = |message: &Value, name| message.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        let sales =
            self.brokers.read(&self.to).into_iter().map(|message| (text(&message, "key"), text(&message, "value")));
        self.topic
            .compare(&in_order(self.expected.iter().filter_map(|expected| expected.sale.clone())), &in_order(sales));
        let rows = in_order(self.expected.iter().map(|expected| expected.row.clone()));
        self.tables.compare(&rows, &found_rows(&schema_of(dir), |query| self.postgres.sql(query)));
        Ok(())
    }
}

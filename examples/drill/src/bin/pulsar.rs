//! The crash test of `pulsar-relay`.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use pulsar_relay::{Purchase, sink};
use ratified::{BoxError, prelude::*};
use ratified_drill::{
    DrillError, Fault, JobOptions, KillPoint, NO_POSTGRES, Pass, Plan, Report, Targets, cli, need,
    relay::{self, Broker, Pair, RelayArgs, RelayFindings, purchases},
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
const FAULTS: [Fault; 8] = [
    Fault::KillCoordinator,
    Fault::KillJobAndCoordinator,
    Fault::KillJobAndCoordinator,
    Fault::KillJob,
    Fault::KillJob,
    Fault::KillJob,
    Fault::KillServer(0),
    Fault::KillServer(1),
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
    #[command(flatten)]
    relay: RelayArgs,
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::start("pulsar", Cli::run, JobArgs::run).await
}

impl JobArgs {
    async fn run(self) -> Result<(), BoxError> {
        let RelayArgs { postgres, schema, checkpoint_records, common } = self.relay;
        let drilled = common.start().await?;
        let pulsar = Pulsar::new(&self.url, &self.admin_url)?;
        let database = Database::new(&postgres)?;
        let both = sink(&pulsar, &self.to, PostgresSink::table(&database, &format!("{schema}.sale")))?;
        let job = Job::named(&schema)
            .source(PulsarSource::<Purchase>::json(&pulsar, &self.from)?.until_end())
            .sink(drilled.sink(both))
            .dead_letters(PostgresSink::table(&database, &format!("{schema}.refused")))
            .checkpoint_records(checkpoint_records);
        let summary = drilled.run(job).await?;
        Ok(drilled.finish(&summary.records_in.to_string()).await?)
    }
}

impl Cli {
    fn run(self, plan: Plan, _: Handle) -> Result<Report<RelayFindings>, DrillError> {
        need(Postgres::is_installed(), NO_POSTGRES)?;
        need(Brokers::install(), NO_PULSAR)?;
        let brokers = if self.two_brokers { Brokers::cluster() } else { Brokers::start(&[]) };
        let ((messages, expected), from) = (purchases(self.purchases, plan.seed), brokers.create_topic(3));
        let messages: Value = messages.into_iter().map(|(key, value)| json!({"key": key, "value": value})).collect();
        brokers.call(
            &json!({"command": "produce", "topic": from, "batch": 7, "compression": "LZ4", "messages": messages}),
        );
        let mut cluster = Cluster { brokers, victim: usize::from(self.two_brokers), from, to: String::new() };
        relay::run(plan, &mut cluster, expected, self.checkpoint_records)
    }
}

struct Cluster {
    brokers: Brokers,
    /// The broker that is killed.
    victim: usize,
    from: String,
    /// The output of the current pass.
    to: String,
}

impl Broker for Cluster {
    fn targets(&self) -> Targets {
        Targets {
            points: &POINTS,
            faults: &FAULTS,
            servers: vec!["PostgreSQL", "Pulsar"],
            longest_delay: Duration::from_secs(1),
            checkpoint_flag: "--checkpoint-records",
        }
    }

    fn create_topic(&mut self, pass: &Pass) -> Result<(), DrillError> {
        let namespace = self.brokers.create_namespace();
        let deduplicates = pass.number.is_multiple_of(2);
        self.brokers.admin("POST", &format!("v2/namespaces/{namespace}/deduplication"), &deduplicates.to_string());
        self.to = format!("{namespace}/sales");
        self.brokers.create_named_topic(&self.to, 2);
        self.brokers.topic_admin("PUT", &self.to, "/subscription/keep", "");
        Ok(())
    }

    fn job_options(&self) -> JobOptions {
        vec![
            ("url", self.brokers.url()),
            ("admin-url", self.brokers.admin_url()),
            ("from", self.from.clone()),
            ("to", self.to.clone()),
        ]
    }

    fn crash(&mut self) -> Result<(), DrillError> {
        if self.victim > 0 {
            for topic in [&self.from, &self.to, "pulsar/system/transaction_coordinator_assign"] {
                self.brokers.move_topic(&format!("{topic}-partition-0"), self.victim);
            }
        }
        self.brokers.kill(self.victim);
        self.brokers.start_again(self.victim);
        Ok(())
    }

    fn read(&self) -> Result<Vec<Pair>, DrillError> {
        let text = |message: &Value, name| message.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        Ok(self.brokers.read(&self.to).iter().map(|message| (text(message, "key"), text(message, "value"))).collect())
    }

    fn version(&self) -> Option<String> {
        Some("Pulsar".to_owned())
    }
}

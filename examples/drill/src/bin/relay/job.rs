//! The job as a process of a drill: decorated from outside, it knows nothing of it.

use std::{
    error::Error,
    path::{Path, PathBuf},
};

use clap::Args;
use ratified::{
    BoxError, Cause,
    job::{Job, Read, Source as _},
    pending::FileStore,
    topic::{
        Delivered, LocalLog, Topic,
        nats::{Durability, NatsLog},
    },
};
use ratified_drill::{
    Control, DrilledSink, NearCoordinator, cli,
    places::{HALF_STAGED, HALF_VISIBLE},
};
use ratified_postgres::{Database, PostgresSink, PostgresStep, Table};
use relay::{Output, sink};

use crate::PURCHASES;

/// How the job is run.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// Where the topic of purchases is.
    #[arg(long)]
    purchases: PathBuf,
    /// Where the topic of sales is.
    #[arg(long)]
    sales: PathBuf,
    /// The name of that topic, and of the schema in the database.
    #[arg(long)]
    name: String,
    /// The database.
    #[arg(long)]
    postgres: String,
    /// The server that holds the topics, if one does.
    #[arg(long)]
    nats: Option<String>,
    /// A checkpoint is taken after so many purchases.
    #[arg(long)]
    checkpoint_records: u64,
    #[command(flatten)]
    common: cli::CommonArgs,
}

/// A topic in a directory, or in a server.
pub(crate) async fn open(nats: Option<&str>, dir: &Path, name: &str) -> Result<Topic, Box<dyn Error + Send + Sync>> {
    let Some(urls) = nats else { return Ok(Topic::new(LocalLog::open(dir.join(name)).await?)?) };
    Ok(Topic::new(NatsLog::builder(urls, name.parse()?, Durability::SyncAlways).connect().await?)?)
}

/// Every sale in the topic: its basket, and what it says.
pub(crate) async fn read_all(sales: &Topic) -> Result<Vec<String>, Cause> {
    let mut reader = sales.reader().until_end();
    reader.seek(None).await?;
    let mut all = Vec::new();
    loop {
        match reader.read(1000).await? {
            Read::End => return Ok(all),
            Read::Idle => {}
            Read::Records(read) => all.extend(read.into_iter().map(|sale| {
                let key = sale.message.key.unwrap_or_default();
                format!("{} {}", String::from_utf8_lossy(&key), String::from_utf8_lossy(&sale.message.payload))
            })),
        }
    }
}

fn parse(purchase: &Delivered) -> Result<Output, BoxError> {
    match relay::read(&String::from_utf8_lossy(&purchase.message.payload)) {
        Output::Refused { .. } => Err("the row is not a purchase".into()),
        sale => Ok(sale),
    }
}

impl JobArgs {
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let control = Control::start()?;
        let cli::CommonArgs { data_dir, coordinator, sabotage } = self.common;
        let purchases = open(self.nats.as_deref(), &self.purchases, PURCHASES).await?;
        let sales = open(self.nats.as_deref(), &self.sales, &self.name).await?;
        let (database, schema) = (Database::new(&self.postgres)?, self.name);
        // No key keeps a sale from being there twice: nothing but the transactions does.
        let seq = "seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY";
        database
            .run(&format!(
                "DO $$ BEGIN IF to_regclass('{schema}.sale') IS NULL THEN CREATE SCHEMA IF NOT EXISTS {schema}; \
                 CREATE TABLE {schema}.sale ({seq}, basket bigint, product bigint, cents bigint CHECK (cents >= 0)); \
                 CREATE TABLE {schema}.refused (position text, content text, reason text); END IF; END $$"
            ))
            .await
            .map_err(|error| format!("PostgreSQL: {error}"))?;
        let tables = [Table::new("sale", ["basket", "product", "cents"])?.in_schema(&schema)?];
        let refused = PostgresSink::table(&database, &format!("{schema}.refused")).name(&format!("{schema}_letters"));
        let coordinator = NearCoordinator::start(coordinator.as_deref(), &data_dir.join("coordinator")).await?;
        let (points, steps) = (control.clone(), control.clone());
        let tables = PostgresSink::builder(database, tables).name(&schema).on_step(move |step| match step {
            PostgresStep::Prepared => steps.pass(HALF_STAGED),
            PostgresStep::Committed => steps.pass(HALF_VISIBLE),
            _ => {}
        });
        let both = sink(tables.build()?, &sales)?;
        let pending = FileStore::new(data_dir.join("pending"));
        let summary = Job::named("relay")
            .source(purchases.reader().until_end())
            .parse(parse)
            .sink(DrilledSink::new(both, control.clone(), sabotage))
            .dead_letters(refused)
            .coordinator_api(coordinator.api()?)
            .sink_options(move |options| options.pending(pending).on_point(move |point| points.point(point)))
            // A topic cannot list its commits, so the job cannot prove a first start.
            .first_start(true)
            .checkpoint_records(self.checkpoint_records)
            .batch_records(usize::try_from(self.checkpoint_records.min(256))?)
            .run()
            .await?;
        coordinator.stop().await?;
        control.done(&summary.records_in.to_string());
        Ok(())
    }
}

//! The job as a process of a drill: decorated from outside, it knows nothing of it.

use std::error::Error;

use clap::Args;
use kafka_relay::{Output, sink};
use ratified::{job::Job, pending::FileStore};
use ratified_drill::{
    Control, DrilledSink, NearCoordinator, cli,
    places::{HALF_STAGED, HALF_VISIBLE},
    purchases,
};
use ratified_kafka::{Brokers, KafkaSink, KafkaSource};
use ratified_postgres::{Database, PostgresSink, PostgresStep, Table};

/// How the job is run.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// The brokers.
    #[arg(long)]
    brokers: String,
    /// The topic of purchases.
    #[arg(long)]
    purchases: String,
    /// The topic of sales, and the name of the job.
    #[arg(long)]
    sales: String,
    /// The database.
    #[arg(long)]
    postgres: String,
    /// The schema of its tables.
    #[arg(long)]
    schema: String,
    /// A checkpoint is taken after so many purchases.
    #[arg(long)]
    checkpoint_records: u64,
    #[command(flatten)]
    common: cli::CommonArgs,
}

impl JobArgs {
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let control = Control::start()?;
        let cli::CommonArgs { data_dir, coordinator, sabotage } = self.common;
        // Brokers that were killed are soon found again.
        let brokers = Brokers::new(&self.brokers)?.set("reconnect.backoff.max.ms", "200")?;
        let (database, schema) = (Database::new(&self.postgres)?, self.schema);
        database.run(&purchases::tables(&schema)).await.map_err(|error| format!("PostgreSQL: {error}"))?;
        let tables = [Table::new("sale", ["basket", "product", "cents"])?.in_schema(&schema)?];
        let refused = PostgresSink::table(&database, &format!("{schema}.refused")).name(&format!("{schema}_letters"));
        let coordinator = NearCoordinator::start(coordinator.as_deref(), &data_dir.join("coordinator")).await?;
        let (points, steps) = (control.clone(), control.clone());
        let tables = PostgresSink::builder(database, tables).name(&schema).on_step(move |step| match step {
            PostgresStep::Prepared => steps.pass(HALF_STAGED),
            PostgresStep::Committed => steps.pass(HALF_VISIBLE),
            _ => {}
        });
        let both = sink(tables.build()?, KafkaSink::builder(brokers.clone(), [&self.sales]).build()?, &self.sales)?;
        let pending = FileStore::new(data_dir.join("pending"));
        let summary = Job::named(&self.sales)
            .source(KafkaSource::new(brokers, &self.purchases, &self.sales)?.until_end().json())
            .map(Output::Sale)
            .sink(DrilledSink::new(both, control.clone(), sabotage))
            .dead_letters(refused)
            .coordinator_api(coordinator.api()?)
            .sink_options(move |options| options.pending(pending).on_point(move |point| points.point(point)))
            .checkpoint_records(self.checkpoint_records)
            .batch_records(usize::try_from(self.checkpoint_records.min(256))?)
            .run()
            .await?;
        coordinator.stop().await?;
        control.done(&summary.records_in.to_string());
        Ok(())
    }
}

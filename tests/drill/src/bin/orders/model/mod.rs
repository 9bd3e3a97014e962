//! The `orders` job in a child process. The example is unmodified: the test only wraps its sinks.

mod dead_letters;

use std::{error::Error, path::PathBuf, sync::Arc};

use clap::Args;
use orders::{Lake, OrderPosition, OrderSource, Place, SchemaName, Tables, job};
use ratified::job::Job;
use ratified_drill::CommonArgs;
use ratified_postgres::Database;

use self::dead_letters::BasketSource;
use crate::faults::postgres_step_hook;

/// The job's name at the coordinator.
const CLIENT: &str = "orders";
/// Baskets that are read and written at a time.
const BATCH_BASKETS: u64 = 256;

/// How the job is run.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// The file of transactions.
    #[arg(long)]
    input: PathBuf,
    /// The database.
    #[arg(long)]
    postgres: String,
    /// The schema of its tables.
    #[arg(long)]
    schema: SchemaName,
    /// Where items go.
    #[arg(long)]
    store: Place,
    /// A checkpoint is taken after so many baskets.
    #[arg(long)]
    checkpoint_baskets: u64,
    #[command(flatten)]
    common: CommonArgs,
}

impl JobArgs {
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error>> {
        let drilled = self.common.start().await?;
        let database = Database::new(&self.postgres)?;
        let tables = Tables::new(database.clone(), self.schema.clone());
        let lake = Lake::new(self.store)?;
        tables.make().await.map_err(|error| format!("PostgreSQL: {error}"))?;
        database
            .run(&dead_letters::week_constraint_sql(&self.schema))
            .await
            .map_err(|error| format!("PostgreSQL: {error}"))?;
        let of_tables = tables.sink()?.on_step(postgres_step_hook(&drilled));
        let sink = job::sink(of_tables.build()?, lake.sink()?.build()?)?;
        let job = Job::named(CLIENT)
            .source(BasketSource(OrderSource::new(&self.input, Arc::new(|_| {}))))
            .flat_map(job::transform)
            .sink(drilled.wrap_sink(sink))
            .dead_letters_with(tables.sink()?.name(&format!("{}_letters", self.schema)), dead_letters::to_row)
            .checkpoint_records(self.checkpoint_baskets)
            .batch_records(usize::try_from(self.checkpoint_baskets.min(BATCH_BASKETS))?);
        let summary = drilled.run(job).await?;
        let report = summary.last_attempt::<OrderPosition>().ok_or("the job was stopped before it opened")?;
        Ok(drilled.finish(&report.position.tally.rows.to_string()).await?)
    }
}

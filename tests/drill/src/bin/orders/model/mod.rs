//! Runs the example job `orders` in a child process of its crash test. The job writes the sums of each shopping basket
//! to PostgreSQL (`Tables`), and the basket's items to an object store (`Lake`).
//!
//! The test, which is the parent process, must be able to pause the job at a *kill point*, a named step of a commit,
//! and kill it there. This file adds the kill points, and leaves the example's own code unmodified.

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
/// The maximum number of shopping baskets in one batch.
const BATCH_BASKETS: u64 = 256;

/// The command line of the job's process.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// Purchases CSV file.
    #[arg(long)]
    input: PathBuf,
    /// PostgreSQL URL.
    #[arg(long)]
    postgres: String,
    /// Schema of the job's tables.
    #[arg(long)]
    schema: SchemaName,
    /// Directory or S3 location of the Parquet files.
    #[arg(long)]
    store: Place,
    /// Baskets per checkpoint.
    #[arg(long)]
    checkpoint_baskets: u64,
    #[command(flatten)]
    common: CommonArgs,
}

impl JobArgs {
    /// Runs the job to the end of its input, and reports the number of rows read to the parent process.
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error>> {
        // Connect to the parent process and to the coordinator. `instrumented` adds the standard kill points.
        let instrumented = self.common.start().await?;
        let database = Database::new(&self.postgres)?;
        let tables = Tables::new(database.clone(), self.schema.clone());
        let lake = Lake::new(self.store)?;
        // Create the tables. The test has added baskets with the impossible week 99 to the input, so also add a
        // constraint that makes PostgreSQL reject those.
        tables.make().await.map_err(|error| format!("PostgreSQL: {error}"))?;
        database
            .run(&dead_letters::week_constraint_sql(&self.schema))
            .await
            .map_err(|error| format!("PostgreSQL: {error}"))?;
        // Combine both destinations in one sink, which prepares and commits in PostgreSQL first. The hook adds two kill
        // points: after PostgreSQL has prepared, and after it has committed. At each, the object store has yet to do
        // the same.
        let postgres_sink = tables.sink()?.on_step(postgres_step_hook(&instrumented));
        let sink = job::sink(postgres_sink.build()?, lake.sink()?.build()?)?;
        // Build the job. It stores the baskets that PostgreSQL rejects (*dead letters*) through a second PostgreSQL
        // sink, which has a name of its own. The empty closure is the source's progress callback.
        let job = Job::named(CLIENT)
            .source(BasketSource(OrderSource::new(&self.input, Arc::new(|_| {}))))
            .flat_map(job::transform)
            .sink(instrumented.wrap_sink(sink))
            .dead_letters_with(tables.sink()?.name(&format!("{}_letters", self.schema)), dead_letters::to_row)
            .checkpoint_records(self.checkpoint_baskets)
            .batch_records(usize::try_from(self.checkpoint_baskets.min(BATCH_BASKETS))?);
        let summary = instrumented.run(job).await?;
        // The source keeps its row count (`tally.rows`) in its position, which each commit stores and each restart
        // restores. The final position therefore has the count of the whole input, including the rows that killed
        // processes read.
        let report = summary.last_attempt::<OrderPosition>().ok_or("the job was stopped before it opened")?;
        Ok(instrumented.finish(&report.position.tally.rows.to_string()).await?)
    }
}

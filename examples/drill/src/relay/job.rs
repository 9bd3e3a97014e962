//! The options and the PostgreSQL sinks that the relay jobs share.

use clap::Args;

use crate::CommonArgs;

/// The options of every relay job.
#[derive(Debug, Clone, Args)]
pub struct RelayArgs {
    /// The database's URL.
    #[arg(long)]
    pub postgres: String,
    /// The schema of the tables `sale` and `refused`.
    #[arg(long)]
    pub schema: String,
    /// Purchases per checkpoint.
    #[arg(long)]
    pub checkpoint_records: u64,
    /// The options of every job.
    #[command(flatten)]
    pub common: CommonArgs,
}

#[cfg(any(feature = "kafka", feature = "relay"))]
mod sinks {
    use ratified::{
        BoxError, TwoPhaseSink,
        job::{JobBuilder, JobSource},
    };
    use ratified_postgres::{Database, PgRecord, PostgresSink, Table};

    use crate::{DrilledJob, composite::postgres_steps};

    const MAX_BATCH_RECORDS: u64 = 256;

    impl super::RelayArgs {
        /// The sink of the table of sales, whose steps are kill points.
        ///
        /// # Errors
        /// The URL or the schema is invalid.
        pub fn sales_table<R: PgRecord>(&self, drilled: &DrilledJob) -> Result<PostgresSink<R>, BoxError> {
            let table = Table::new("sale", ["basket", "product", "cents"])?.in_schema(&self.schema)?;
            let sink = PostgresSink::builder(Database::new(&self.postgres)?, [table]).name(&self.schema);
            Ok(sink.on_step(postgres_steps(drilled)).build()?)
        }

        /// Adds the table of dead letters and the checkpoint size to a job, and runs it to its end.
        ///
        /// # Errors
        /// The job fails.
        pub async fn run<J: JobSource, S: TwoPhaseSink>(
            &self,
            drilled: DrilledJob,
            job: JobBuilder<J, S>,
        ) -> Result<(), BoxError> {
            let schema = &self.schema;
            let refused = PostgresSink::table(&Database::new(&self.postgres)?, &format!("{schema}.refused"));
            let job = job
                .dead_letters(refused.name(&format!("{schema}_letters")))
                .checkpoint_records(self.checkpoint_records)
                .batch_records(usize::try_from(self.checkpoint_records.min(MAX_BATCH_RECORDS))?);
            let summary = drilled.run(job).await?;
            Ok(drilled.finish(&summary.records_in.to_string()).await?)
        }
    }
}

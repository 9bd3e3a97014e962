//! The job as a process of a drill: decorated from outside, it knows nothing of it.

use clap::Args;
use kafka_relay::{Output, sink};
use ratified::{BoxError, job::Job};
use ratified_drill::relay::RelayArgs;
use ratified_kafka::{Brokers, KafkaSink, KafkaSource};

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
    #[command(flatten)]
    relay: RelayArgs,
}

impl JobArgs {
    pub(crate) async fn run(self) -> Result<(), BoxError> {
        let drilled = self.relay.common.start().await?;
        // Brokers that were killed are soon found again.
        let brokers = Brokers::new(&self.brokers)?.set("reconnect.backoff.max.ms", "200")?;
        let topic = KafkaSink::builder(brokers.clone(), [&self.sales]).build()?;
        let both = sink(self.relay.sales_table(&drilled)?, topic, &self.sales)?;
        let job = Job::named(&self.sales)
            .source(KafkaSource::new(brokers, &self.purchases, &self.sales)?.until_end().json())
            .map(Output::Sale)
            .sink(drilled.sink(both));
        self.relay.run(drilled, job).await
    }
}

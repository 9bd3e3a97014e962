//! The job that `compare-pulsar` measures: `pulsar-load URL ADMIN_URL TOPIC MESSAGES PER_COMMIT`.

use anyhow::{Result, bail};
use async_trait::async_trait;
use ratified::{
    job::{Read, Source, SourceCapabilities},
    prelude::*,
};

#[derive(serde::Serialize)]
struct Order {
    id: u64,
    customer: String,
    address: String,
    cents: u64,
}

struct Numbers(std::ops::Range<u64>);

#[async_trait]
impl Source for Numbers {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.0.start = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        Ok(if self.0.is_empty() { Read::End } else { Read::Records(self.0.by_ref().take(max_records).collect()) })
    }

    fn position(&self) -> u64 {
        self.0.start
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(true).can_rewind(true)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let [url, admin_url, topic, messages, per_commit] = &args[..] else { bail!("run this through compare-pulsar") };
    let order = |id| Order {
        id,
        customer: format!("customer-{}", id % 9973),
        address: format!("{} Main Street, Springfield", id % 997),
        cents: id % 50_000,
    };
    let sink = PulsarSink::json(&Pulsar::new(url, admin_url)?, topic)?.key(|order: &Order| order.customer.clone());
    let job = Job::named("orders").source(CustomSource::new(Numbers(0..messages.parse()?))).map(order).sink(sink);
    println!("{}", job.checkpoint_records(per_commit.parse()?).state_dir("state").run().await?);
    Ok(())
}

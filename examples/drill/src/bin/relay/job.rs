//! The job as a process of a drill: decorated from outside, it knows nothing of it.

use std::path::{Path, PathBuf};

use clap::Args;
use ratified::{
    BoxError, Cause,
    job::{Job, Read, Source as _},
    topic::{
        Delivered, LocalLog, Topic,
        nats::{Durability, NatsLog},
    },
};
use ratified_drill::relay::{Pair, RelayArgs};
use relay::{Output, sink};

use crate::PURCHASES;

/// How the job is run.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// Where the topic of purchases is.
    #[arg(long)]
    purchases: PathBuf,
    /// Where the topic of sales is. It has the name of the schema.
    #[arg(long)]
    sales: PathBuf,
    /// The server that holds the topics, if one does.
    #[arg(long)]
    nats: Option<String>,
    #[command(flatten)]
    relay: RelayArgs,
}

/// A topic in a directory, or in a server.
pub(crate) async fn open(nats: Option<&str>, dir: &Path, name: &str) -> Result<Topic, BoxError> {
    let Some(urls) = nats else { return Ok(Topic::new(LocalLog::open(dir.join(name)).await?)?) };
    Ok(Topic::new(NatsLog::builder(urls, name.parse()?, Durability::SyncAlways).connect().await?)?)
}

/// Every sale in the topic: its basket, and what it says.
pub(crate) async fn read_all(sales: &Topic) -> Result<Vec<Pair>, Cause> {
    let mut reader = sales.reader().until_end();
    reader.seek(None).await?;
    let mut all = Vec::new();
    loop {
        match reader.read(1000).await? {
            Read::End => return Ok(all),
            Read::Idle => {}
            Read::Records(read) => all.extend(read.into_iter().map(|sale| {
                let key = sale.message.key.unwrap_or_default();
                (
                    String::from_utf8_lossy(&key).into_owned(),
                    String::from_utf8_lossy(&sale.message.payload).into_owned(),
                )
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
    pub(crate) async fn run(self) -> Result<(), BoxError> {
        let drilled = self.relay.common.start().await?;
        let purchases = open(self.nats.as_deref(), &self.purchases, PURCHASES).await?;
        let sales = open(self.nats.as_deref(), &self.sales, &self.relay.schema).await?;
        let job = Job::named("relay")
            .source(purchases.reader().until_end())
            .parse(parse)
            .sink(drilled.sink(sink(self.relay.sales_table(&drilled)?, &sales)?))
            // A topic cannot list its commits, so the job cannot prove a first start.
            .first_start(true);
        self.relay.run(drilled, job).await
    }
}

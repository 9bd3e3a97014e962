//! The shop as a process of a drill: decorated from outside, it knows nothing of it.

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::{ArgAction, Args};
use outbox::{Error, Schema, Shop, half_messages};
use ratified::{
    protocol::Verdict,
    topic::{LocalLog, Topic},
};
use ratified_drill::CommonArgs;

/// Longer than a local transaction takes, also on a busy machine: one whose message is asked for before it has begun can never commit,
/// and its order is taken again.
const FIRST_CHECK: Duration = Duration::from_secs(1);
/// So soon that checks meet transactions that run, for the mistake that only then does harm.
const HASTY_CHECK: Duration = Duration::from_millis(5);
const NEXT_CHECK: Duration = Duration::from_millis(20);
/// A life of the shop is short, and the next one has another name.
const TAKEOVER: Duration = Duration::from_millis(50);

/// How the shop is run.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// The database.
    #[arg(long)]
    postgres: String,
    /// The schema of its tables.
    #[arg(long)]
    schema: String,
    /// Where the topic of the messages is.
    #[arg(long)]
    topic: PathBuf,
    /// How many orders there are.
    #[arg(long)]
    orders: i64,
    /// The name of this instance.
    #[arg(long)]
    instance: String,
    /// Whether it takes a row that is not there for a proof, when it is asked for a message.
    #[arg(long, action = ArgAction::Set)]
    abort_from_absence: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl JobArgs {
    pub(crate) async fn run(self) -> Result<(), Error> {
        let drilled = self.common.start().await?;
        let schema = Schema::new(&self.postgres, &self.schema)?;
        schema.make().await?;
        let messages = Topic::new(LocalLog::open(&self.topic).await?)?;
        let sink = drilled.wrap_sink(messages.sink());
        let points = drilled.control.clone();
        let mut half = half_messages(&schema, &self.instance, sink, drilled.api.clone())?
            .checks(if self.abort_from_absence { HASTY_CHECK } else { FIRST_CHECK }, NEXT_CHECK)
            .takeover(TAKEOVER)
            .on_point(move |point| points.point(point));
        if self.abort_from_absence {
            let schema = schema.clone();
            half = half.serve_checks(move |check| absent_is_aborted(schema.clone(), check.txn_id.to_string()));
        }
        let shop = Arc::new(Shop::new(schema, half.open().await?)?);
        shop.run(self.orders, &drilled.api, &messages).await?;
        drop(shop);
        Ok(drilled.finish(&self.orders.to_string()).await?)
    }
}

/// The mistake that `DecisionRow` is there against: the local transaction may be running.
async fn absent_is_aborted(schema: Schema, txn_id: String) -> Result<Verdict, Error> {
    let look = "SELECT FROM half_decision WHERE txn_id = $1::text::uuid";
    let row = schema.connect().await?.query_opt(look, &[&txn_id]).await?;
    Ok(if row.is_some() { Verdict::Commit } else { Verdict::Abort })
}

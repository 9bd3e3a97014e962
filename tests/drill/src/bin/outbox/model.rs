//! Runs the example service `outbox`, a shop, as a child process of its crash test. The shop must publish one message
//! for each order that it stores in PostgreSQL. It works like a producer of RocketMQ's transactional messages:
//!
//! 1. It prepares a *half message*, which consumers cannot see yet.
//! 2. It inserts the order in a local PostgreSQL transaction. The same transaction inserts a *decision row*, which
//!    records that the message must be committed.
//! 3. It commits the message at the coordinator.
//!
//! If step 3 does not come in time, the coordinator requests the outcome from the shop. This is a *check-back*, and the
//! shop responds according to the decision row.
//!
//! The example is unmodified. This file shortens its timers, and lets the test pause it at each step in order to kill
//! it.

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::{ArgAction, Args};
use outbox::{Error, Schema, Shop, half_messages};
use ratified::{
    protocol::Verdict,
    topic::{LocalLog, Topic},
};
use ratified_drill::CommonArgs;

/// The delay before the first check-back. It is longer than a local transaction takes, even on a busy machine. A
/// check-back that came earlier would find no decision row, and would insert one that says abort. The local transaction
/// would then fail to insert its own row, and the shop would have to retry the order.
const FIRST_CHECK: Duration = Duration::from_secs(1);
/// The delay before the first check-back if `--abort-from-absence` plants the defect `absent_is_aborted`. It is short,
/// because that defect loses a message only if a check-back arrives while the local transaction is running.
const EARLY_FIRST_CHECK: Duration = Duration::from_millis(5);
/// The interval between later check-backs.
const NEXT_CHECK: Duration = Duration::from_millis(20);
/// Each process of the shop runs under an instance name, and a restart gets another name. The new instance publishes
/// the committed messages that the killed one left behind, but only after this delay. The delay is short, because the
/// new instance will soon be killed too.
const TAKEOVER: Duration = Duration::from_millis(50);

/// The command line of the shop's process.
#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    /// PostgreSQL URL.
    #[arg(long)]
    postgres: String,
    /// Schema of the shop's tables.
    #[arg(long)]
    schema: String,
    /// Directory of the topic that receives the messages.
    #[arg(long)]
    topic: PathBuf,
    /// Number of orders to take.
    #[arg(long)]
    orders: i64,
    /// Name of this instance of the shop.
    #[arg(long)]
    instance: String,
    /// Self-test: respond to a check-back with ABORT if the decision row is missing.
    #[arg(long, action = ArgAction::Set)]
    abort_from_absence: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl JobArgs {
    /// Runs the shop until it has taken all orders, and reports the end to the parent process.
    pub(crate) async fn run(self) -> Result<(), Error> {
        // Connect to the test, which is the parent process, and to the coordinator.
        let instrumented = self.common.start().await?;
        // Create the shop's tables, and open the topic that receives its messages.
        let schema = Schema::new(&self.postgres, &self.schema)?;
        schema.make().await?;
        let messages = Topic::new(LocalLog::open(&self.topic).await?)?;
        let sink = instrumented.wrap_sink(messages.sink());
        // Configure the producer of half messages. It calls `control.point` at each step, which blocks if the test has
        // chosen that step for a kill.
        let control = instrumented.control.clone();
        let first_check = if self.abort_from_absence { EARLY_FIRST_CHECK } else { FIRST_CHECK };
        let mut builder = half_messages(&schema, &self.instance, sink, instrumented.api.clone())?
            .checks(first_check, NEXT_CHECK)
            .takeover(TAKEOVER)
            .on_point(move |point| control.point(point));
        if self.abort_from_absence {
            // Replace the correct check-back handler with the defective one.
            let schema = schema.clone();
            builder = builder.serve_checks(move |check| absent_is_aborted(schema.clone(), check.txn_id.to_string()));
        }
        let shop = Arc::new(Shop::new(schema, builder.open().await?)?);
        shop.run(self.orders, &instrumented.api, &messages).await?;
        drop(shop);
        Ok(instrumented.finish(&self.orders.to_string()).await?)
    }
}

/// A check-back handler with a planted defect: if the decision row is missing, it responds with abort and writes
/// nothing. But the row may be missing only because the local transaction is still running. That transaction then
/// commits an order whose message is aborted, so the message is lost. The correct handler, the SDK's `DecisionRow`,
/// first inserts a row that says abort, which makes the local transaction fail.
async fn absent_is_aborted(schema: Schema, txn_id: String) -> Result<Verdict, Error> {
    let query = "SELECT FROM half_decision WHERE txn_id = $1::text::uuid";
    let row = schema.connect().await?.query_opt(query, &[&txn_id]).await?;
    Ok(if row.is_some() { Verdict::Commit } else { Verdict::Abort })
}

//! The example service `outbox`, a shop, in a child process. The example is unmodified: the test wraps its sink and
//! shortens its timers.
//!
//! For each order, the shop prepares a *half message*, which stays invisible until it is committed. It commits the
//! order and a *decision row* in a local PostgreSQL transaction, and then commits the message. If a message stays
//! undecided, the coordinator sends a *check-back*, as in RocketMQ, and the shop looks up the decision row.
//!
//! `InstrumentedJob`, which `common.start()` returns, connects this process to the parent test. The parent can then
//! hold it at a *kill point*, a named step of a commit, and kill it there.

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::{ArgAction, Args};
use outbox::{Error, Schema, Shop, half_messages};
use ratified::{
    protocol::Verdict,
    topic::{LocalLog, Topic},
};
use ratified_drill::CommonArgs;

/// The delay before the first check-back. It exceeds a local transaction's duration, even on a busy machine. A
/// check-back that finds no decision row records an abort in its place. The local transaction can then never commit,
/// and its order has to be retried.
const FIRST_CHECK: Duration = Duration::from_secs(1);
/// The delay before the first check-back if `--abort-from-absence` plants the defect `absent_is_aborted`. It is short,
/// because that defect loses a message only if a check-back arrives while the local transaction is running.
const EARLY_FIRST_CHECK: Duration = Duration::from_millis(5);
/// The interval between later check-backs.
const NEXT_CHECK: Duration = Duration::from_millis(20);
/// How long an instance waits before it applies another instance's decided messages. It is short, because each process
/// is killed soon, and its successor has another instance name.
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
        let instrumented = self.common.start().await?;
        // Create the shop's tables, and open the topic that receives its messages.
        let schema = Schema::new(&self.postgres, &self.schema)?;
        schema.make().await?;
        let messages = Topic::new(LocalLog::open(&self.topic).await?)?;
        let sink = instrumented.wrap_sink(messages.sink());
        // Configure the producer of half messages. `control.point` holds the process at the chosen kill point.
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

/// A check-back handler with a planted defect: it treats a missing decision row as an abort, and writes nothing. The
/// local transaction may still be running, and then commits an order whose message is already aborted. The SDK's
/// `DecisionRow` prevents this by recording the abort, which makes that transaction fail.
async fn absent_is_aborted(schema: Schema, txn_id: String) -> Result<Verdict, Error> {
    let query = "SELECT FROM half_decision WHERE txn_id = $1::text::uuid";
    let row = schema.connect().await?.query_opt(query, &[&txn_id]).await?;
    Ok(if row.is_some() { Verdict::Commit } else { Verdict::Abort })
}

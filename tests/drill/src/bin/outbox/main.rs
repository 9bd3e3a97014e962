//! Crash test of half messages, with the example `outbox`. A half message is prepared before a local database
//! transaction, and is published only if that transaction commits.
//!
//! 1. Start PostgreSQL.
//! 2. Run a shop that stores each order in PostgreSQL and publishes a message about it (`model.rs`). A pass is one run
//!    through all orders, with its own schema and topic.
//! 3. Meanwhile, kill and restart the shop, its coordinator and PostgreSQL (`faults.rs`).
//! 4. After each pass, check that each order has exactly one message, and each message an order (`invariants.rs`).
//!
//! The local transaction also writes a *decision row*, which records its outcome. After a crash, the shop reads that
//! row to decide whether to publish the message. The hidden flag `--abort-from-absence` plants a defect there: the shop
//! treats a missing row as an abort, although the transaction may still commit. The message is then lost.

mod faults;
mod invariants;
mod model;

use std::process::ExitCode;

use clap::Args;
use outbox::{Comparison, Error, Schema, compare};
use ratified_drill::{
    CrashTest, CrashTestError, JobOptions, KillTargets, NO_POSTGRES, Pass, Plan, Report, cli, other_error, require,
};
use ratified_servers::Postgres;
use tokio::runtime::Handle;

use self::invariants::OutboxFindings;

/// Each process of the shop runs under an instance name, and each restart takes the next of this many names. A process
/// must therefore take over the messages that another instance has left unfinished.
const INSTANCES: u64 = 3;

/// Crash test: runs `outbox` while killing the service, coordinator and PostgreSQL, then compares orders with messages.
/// Starts its own PostgreSQL (Debian: apt-get install postgresql).
#[derive(Debug, Args)]
struct Cli {
    /// Orders per pass.
    #[arg(long, value_name = "N", default_value_t = 1500, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    orders: u32,
    /// Self-test: treat a missing decision row as ABORT, a bug that the test must detect.
    #[arg(long, hide = true)]
    abort_from_absence: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::start("outbox", Cli::run, model::JobArgs::run).await
}

impl Cli {
    /// Runs the steps that the top of this file lists. Blocks the thread, and uses the runtime to query the tables.
    fn run(self, plan: Plan, runtime: Handle) -> Result<Report<OutboxFindings>, CrashTestError> {
        require(Postgres::is_installed(), NO_POSTGRES)?;
        let postgres = Postgres::start();
        let mut test = OutboxTest { cli: self, runtime, postgres, starts: 0, found: Comparison::default() };
        // Steps 2 to 4. `Plan` runs the passes and kills, and calls the `CrashTest` methods below.
        let stats = plan.run(&mut test)?;
        let OutboxTest { cli, postgres, found, .. } = test;
        let findings = OutboxFindings { orders: cli.orders, found };
        Ok(Report { plan, stats, servers: vec![postgres.version()], findings })
    }
}

/// The state of the test: the shop's database, and the results so far.
struct OutboxTest {
    cli: Cli,
    runtime: Handle,
    postgres: Postgres,
    /// The number of times that the shop was started.
    starts: u64,
    found: Comparison,
}

impl CrashTest for OutboxTest {
    fn kill_targets(&self) -> KillTargets {
        faults::kill_targets()
    }

    fn job_options(&mut self, pass: &Pass) -> Result<JobOptions, CrashTestError> {
        self.starts += 1;
        Ok(vec![
            ("postgres", self.postgres.url()),
            ("schema", pass.schema()),
            ("topic", pass.dir.join("topic").display().to_string()),
            ("orders", self.cli.orders.to_string()),
            ("instance", format!("i{}", self.starts % INSTANCES)),
            ("abort-from-absence", self.cli.abort_from_absence.to_string()),
        ])
    }

    fn crash_server(&mut self, _server: usize) -> Result<(), CrashTestError> {
        self.postgres.crash();
        Ok(())
    }

    fn check_pass(&mut self, pass: &Pass, _summary: &str) -> Result<(), CrashTestError> {
        let url = self.postgres.url();
        let found: Result<Comparison, Error> = self.runtime.block_on(async {
            let schema = Schema::new(&url, &pass.schema())?;
            compare(&schema.connect().await?).await
        });
        self.found = self.found.plus(found.map_err(other_error)?);
        Ok(())
    }
}

//! The crash test of the Delta Lake and Iceberg sinks.
//!
//! Besides being killed, the job loses commit responses, sends requests late and races a second committer. A foreign
//! writer appends throughout, and the table is compacted, expired and vacuumed between a crash and the restart.
//! Some purchases do not fit the table, and must become dead letters.

mod faults;
mod foreign;
mod job;
mod report;

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::Args;
use ratified::TwoPhaseSink as _;
use ratified_lake::format::TableFormat;
use ratified_servers::table_tool::spark_lines;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::runtime::Handle;

use self::{foreign::ForeignWriter, job::JobArgs, report::LakeFindings};
use crate::{Drill, DrillError, Fault, JobOptions, KillPoint, Pass, Plan, Report, Targets, cli, of_subject};

const POINTS: [KillPoint; 7] = [
    KillPoint::BEGUN,
    KillPoint::PRE_COMMITTED,
    KillPoint::DECIDED,
    faults::COPIED,
    faults::ATTEMPTED,
    faults::RECEIPT_WRITTEN,
    KillPoint::APPLIED,
];
const FAULTS: [Fault; 5] =
    [Fault::KillJob, Fault::KillJob, Fault::KillJob, Fault::KillJobAndCoordinator, Fault::KillCoordinator];
const FAULT_LOG: &str = "faults.log";

/// A table format's servers.
pub trait Lakehouse: 'static {
    /// The sink's table type.
    type Format: TableFormat;
    /// `delta` or `iceberg`.
    const NAME: &str;
    /// The table's partition fields.
    const PARTITION_BY: &[&str];

    /// Starts the servers for tables on a local disk or in S3.
    fn start(s3: bool) -> Self;

    /// The address of a new table, which may be stored in `dir`.
    fn address(&self, dir: &Path, name: &str) -> Address;

    /// The table at an address.
    fn table(address: &Address) -> Self::Format;
}

/// How the job and the readers find a table.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Address {
    /// The table's location, or its catalog's URL.
    pub uri: String,
    /// The table's name.
    pub table: String,
    /// Client settings.
    pub properties: Vec<(String, String)>,
}

/// Crash test: repeatedly kills a job that appends grocery purchases to a lakehouse table, then checks every row with
/// independent readers.
#[derive(Debug, Args)]
struct Cli {
    /// CSV file of purchases.
    #[arg(long, value_name = "FILE", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../data/transactions.csv"))]
    input: PathBuf,
    /// Read only the first N purchases.
    #[arg(long, value_name = "N", default_value_t = 2000)]
    rows: usize,
    /// Purchases per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 40, value_parser = clap::value_parser!(u16).range(1..))]
    checkpoint_records: u16,
    /// Store the tables in SeaweedFS instead of on the local disk.
    #[arg(long)]
    s3: bool,
    /// Also read the tables with Spark, which Maven fetches on first use.
    #[arg(long, conflicts_with = "s3")]
    spark: bool,
}

/// The whole program of one format's crash test.
pub async fn main<L: Lakehouse>() -> ExitCode {
    cli::start(L::NAME, run::<L>, JobArgs::run::<L>).await
}

fn run<L: Lakehouse>(cli: Cli, plan: Plan, runtime: Handle) -> Result<Report<LakeFindings>, DrillError> {
    let purchases = job::purchases(&cli.input, cli.rows)?;
    let expected = purchases.iter().map(job::Purchase::line).collect();
    let rejected = purchases.iter().filter_map(job::Purchase::invalid_copy).map(|copy| format!("{copy:?}")).collect();
    let (servers, findings) = (L::start(cli.s3), LakeFindings::default());
    let mut drill =
        LakeDrill { cli, runtime, expected, rejected, seed: plan.seed, starts: 0, pass: None, servers, findings };
    let survived = plan.run(&mut drill)?;
    Ok(Report { plan, survived, servers: Vec::new(), findings: drill.findings })
}

struct LakeDrill<L> {
    cli: Cli,
    runtime: Handle,
    expected: Vec<String>,
    /// The content of the expected dead letters.
    rejected: Vec<String>,
    seed: u64,
    starts: u64,
    pass: Option<(Address, ForeignWriter)>,
    servers: L,
    findings: LakeFindings,
}

impl<L: Lakehouse> Drill for LakeDrill<L> {
    fn targets(&self) -> Targets {
        Targets {
            points: &POINTS,
            faults: &FAULTS,
            servers: Vec::new(),
            longest_delay: Duration::from_millis(400),
            checkpoint_flag: "--checkpoint-records",
        }
    }

    fn begin_pass(&mut self, pass: &Pass) -> Result<(), DrillError> {
        let dir = std::path::absolute(&pass.dir).map_err(of_subject)?;
        let address = self.servers.address(&dir, &format!("purchases{}", pass.number));
        self.runtime.block_on(job::sink::<L>(&address).writer()).map_err(of_subject)?;
        self.pass = Some((address.clone(), ForeignWriter::start(L::NAME, &address)));
        Ok(())
    }

    fn job_options(&mut self, pass: &Pass) -> Result<JobOptions, DrillError> {
        self.starts += 1;
        let (address, foreign) = self.pass.as_ref().ok_or_else(|| of_subject("the pass has no table"))?;
        if self.starts.is_multiple_of(2) {
            foreign.maintain();
            self.findings.maintenance_runs += 1;
        }
        Ok(vec![
            ("input", self.cli.input.display().to_string()),
            ("rows", self.cli.rows.to_string()),
            ("checkpoint-records", self.cli.checkpoint_records.to_string()),
            ("address", json!(address).to_string()),
            ("fault-seed", self.seed.wrapping_add(self.starts).to_string()),
            ("fault-log", pass.dir.join(FAULT_LOG).display().to_string()),
            ("dead-letters", pass.dir.join(job::DEAD_LETTERS).display().to_string()),
        ])
    }

    fn check_pass(&mut self, pass: &Pass, _summary: &str) -> Result<(), DrillError> {
        let (address, foreign) = self.pass.take().ok_or_else(|| of_subject("the pass has no table"))?;
        let (table, findings) = (foreign.stop()?, &mut self.findings);
        let mut expected = table.foreign_lines();
        findings.foreign_appends += expected.len();
        expected.extend_from_slice(&self.expected);
        findings.compare("Python", &expected, table.tool.lines());
        if self.cli.spark {
            findings.compare("Spark", &expected, spark_lines(L::NAME, &json!(address)));
        }
        findings.compare("dead letters", &self.rejected, job::dead_letters(&pass.dir.join(job::DEAD_LETTERS))?);
        let (filters, wrong) = table.tool.check_filters(1);
        findings.filters += filters;
        findings.wrong_filters.extend(wrong);
        for fault in fs::read_to_string(pass.dir.join(FAULT_LOG)).map_err(of_subject)?.lines() {
            *findings.faults.entry(fault.to_owned()).or_default() += 1;
        }
        Ok(())
    }
}

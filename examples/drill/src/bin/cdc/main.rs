//! The crash test of change capture: a mirror and a change log of pgbench's tables.

mod job;
mod load;
mod report;

use std::{path::Path, process::ExitCode, time::Duration};

use clap::Args;
use ratified_drill::{DrillError, KillPoint, NO_POSTGRES, Plan, Subject, Victim, cli, need, of_subject};
use ratified_servers::{Postgres, process::wait_for};
use tokio::runtime::Handle;

use self::{
    load::Load,
    report::{Findings, Report},
};

const STREAM_POINTS: [KillPoint; 5] =
    [KillPoint::BEGUN, KillPoint::PRE_COMMITTED, KillPoint::DECIDED, KillPoint::APPLIED, KillPoint::ACKED];
const SNAPSHOT_POINTS: [KillPoint; 3] = [job::SNAPSHOT_READ, job::SNAPSHOT_MIRRORED, job::SNAPSHOT_LOGGED];
const VICTIMS: [Victim; 5] = [Victim::Job, Victim::Coordinator, Victim::Both, Victim::Server(0), Victim::Server(1)];
/// The log has no key, so only the job's transactions prevent duplicates.
const LOG: &str = "CREATE TABLE public.change_log (lsn bigint, index bigint, operation text, name text, new_row text)";

/// Crash test: mirrors pgbench's tables under load while killing the job, the coordinator and both databases. A third of
/// the kills target the snapshot. Starts its own PostgreSQL servers (Debian: apt-get install postgresql).
#[derive(Debug, Args)]
struct Cli {
    /// Source transactions per second.
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::start("cdc", Cli::run, job::JobArgs::run).await
}

impl Cli {
    fn run(self, plan: Plan, _: Handle) -> Result<Report, DrillError> {
        need(Postgres::is_installed(), NO_POSTGRES)?;
        let (source, target) = (Postgres::start_with(&[("wal_level", "logical")]), Postgres::start());
        let initialized = Postgres::program("pgbench").args(["-i", &source.url()]).output().map_err(of_subject)?;
        need(initialized.status.success(), "pgbench -i failed; check the PostgreSQL installation")?;
        source.sql("CREATE PUBLICATION bench FOR ALL TABLES");
        target.sql(&(source.schema() + LOG));
        let mut subject =
            Mirror { load: None, source, target, rate: self.rate, points: &[], findings: Findings::default() };
        let mut phase = |name, points: &'static [KillPoint], kills| {
            subject.points = points;
            Plan { dir: plan.dir.join(name), kills, ..plan }.run(&mut subject)
        };
        let snapshot = phase("snapshot", &SNAPSHOT_POINTS, plan.kills / 3)?;
        let stream = phase("stream", &STREAM_POINTS, plan.kills - plan.kills / 3)?;
        Ok(Report { seed: plan.seed, snapshot, stream, findings: subject.findings })
    }
}

struct Mirror {
    load: Option<Load>,
    source: Postgres,
    target: Postgres,
    rate: u32,
    points: &'static [KillPoint],
    findings: Findings,
}

impl Subject for Mirror {
    fn points(&self) -> &'static [KillPoint] {
        self.points
    }

    fn victims(&self) -> &'static [Victim] {
        &VICTIMS
    }

    fn servers(&self) -> &'static [&'static str] {
        &["source", "target"]
    }

    fn longest_random(&self) -> Duration {
        Duration::from_millis(700)
    }

    fn checkpoint_flag(&self) -> &'static str {
        "--kills"
    }

    fn job_args(&mut self, dir: &Path) -> Result<Vec<(&'static str, String)>, DrillError> {
        let (source, target) = (self.source.url(), self.target.url());
        self.load.get_or_insert_with(|| Load::start(dir, &source, &target, self.rate));
        Ok(vec![("source", source), ("target", target), ("signals", dir.display().to_string())])
    }

    fn crash_server(&mut self, server: usize) -> Result<(), DrillError> {
        if server == 0 { &mut self.source } else { &mut self.target }.crash();
        Ok(())
    }

    fn passed(&mut self, _: &Path, _: &str) -> Result<(), DrillError> {
        if let Some(load) = self.load.take() {
            self.findings.reads.extend(load.finish()?);
        }
        self.findings.compare(&self.source, &self.target)?;
        wait_for("the slot to be released", || self.source.try_sql("SELECT pg_drop_replication_slot('drill')").ok());
        // A sabotaged sink leaves prepared transactions, whose locks would block the next pass.
        self.target.sql("SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts \\gexec");
        self.target.sql(&format!("TRUNCATE change_log, {}; DROP SCHEMA ratified CASCADE", report::TABLES.join(", ")));
        Ok(())
    }
}

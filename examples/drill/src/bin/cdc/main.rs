//! The crash test of change capture: a mirror and a change log of pgbench's tables.

mod job;
mod load;
mod report;

use std::{process::ExitCode, time::Duration};

use clap::Args;
use ratified_drill::{
    Drill, DrillError, Fault, JobOptions, KillPoint, NO_POSTGRES, Pass, Plan, Report, Targets, cli, need, of_subject,
};
use ratified_servers::{Postgres, process::wait_for};
use tokio::runtime::Handle;

use self::{load::Load, report::MirrorFindings};

const STREAM_POINTS: [KillPoint; 5] =
    [KillPoint::BEGUN, KillPoint::PRE_COMMITTED, KillPoint::DECIDED, KillPoint::APPLIED, KillPoint::ACKED];
const SNAPSHOT_POINTS: [KillPoint; 3] = [job::SNAPSHOT_READ, job::SNAPSHOT_MIRRORED, job::SNAPSHOT_LOGGED];
const FAULTS: [Fault; 5] =
    [Fault::KillJob, Fault::KillCoordinator, Fault::KillJobAndCoordinator, Fault::KillServer(0), Fault::KillServer(1)];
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
    fn run(self, plan: Plan, _: Handle) -> Result<Report<MirrorFindings>, DrillError> {
        need(Postgres::is_installed(), NO_POSTGRES)?;
        let (source, target) = (Postgres::start_with(&[("wal_level", "logical")]), Postgres::start());
        let initialized = Postgres::program("pgbench").args(["-i", &source.url()]).output().map_err(of_subject)?;
        need(initialized.status.success(), "pgbench -i failed; check the PostgreSQL installation")?;
        source.sql("CREATE PUBLICATION bench FOR ALL TABLES");
        target.sql(&(source.schema() + LOG));
        let mut subject =
            Mirror { load: None, source, target, rate: self.rate, points: &[], findings: MirrorFindings::default() };
        let mut phase = |name, points: &'static [KillPoint], kills| {
            subject.points = points;
            Plan { dir: plan.dir.join(name), kills, ..plan }.run(&mut subject)
        };
        let mut survived = phase("snapshot", &SNAPSHOT_POINTS, plan.kills / 3)?;
        survived.append(phase("stream", &STREAM_POINTS, plan.kills - plan.kills / 3)?);
        Ok(Report { plan, survived, servers: vec![subject.source.version()], findings: subject.findings })
    }
}

struct Mirror {
    load: Option<Load>,
    source: Postgres,
    target: Postgres,
    rate: u32,
    points: &'static [KillPoint],
    findings: MirrorFindings,
}

impl Drill for Mirror {
    fn targets(&self) -> Targets {
        Targets {
            points: self.points,
            faults: &FAULTS,
            servers: vec!["source", "target"],
            longest_delay: Duration::from_millis(700),
            checkpoint_flag: "--kills",
        }
    }

    fn begin_pass(&mut self, pass: &Pass) -> Result<(), DrillError> {
        self.load = Some(Load::start(&pass.dir, &self.source.url(), &self.target.url(), self.rate));
        Ok(())
    }

    fn job_options(&mut self, pass: &Pass) -> Result<JobOptions, DrillError> {
        Ok(vec![
            ("source", self.source.url()),
            ("target", self.target.url()),
            ("signals", pass.dir.display().to_string()),
        ])
    }

    fn crash_server(&mut self, server: usize) -> Result<(), DrillError> {
        if server == 0 { &mut self.source } else { &mut self.target }.crash();
        Ok(())
    }

    fn check_pass(&mut self, _pass: &Pass, _summary: &str) -> Result<(), DrillError> {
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

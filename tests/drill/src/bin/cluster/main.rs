//! Crash test of a cluster: three coordinators on three etcd members must keep committing while faults are injected.
//!
//! 1. Start etcd and the coordinators (`model/cluster.rs`). Each coordinator's connections pass through proxies.
//! 2. Start jobs that write consecutive numbers (`model/job.rs`), and a prober that commits to each partition in a
//!    loop (`model/prober.rs`).
//! 3. Inject one fault and undo it. Wait until the cluster has recovered and each partition commits again. Record
//!    the slowest commit, and repeat (`faults/`).
//! 4. Stop the jobs, check the invariants and print the report (`invariants/`).
//!
//! Ctrl-C skips to step 4 after the current fault (`interrupt.rs`).

mod faults;
mod interrupt;
mod invariants;
mod model;

use std::{
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::{Parser, Subcommand};
use ratified::CoordinatorApi;
use ratified_drill::{Draw, DrillError, cli, of_subject, recreate_work_dir};
use tokio::runtime::Handle;

use self::{
    faults::{Fault, FaultSchedule, Progress},
    interrupt::Interrupt,
    invariants::{ClusterReport, FaultLatencies, OutcomeChecker, OutputCounts},
    model::{Cluster, CountingJob, NodeArgs, Prober, RECOVERY_TIMEOUT},
};

/// How long a job may take to end; on a slow machine it does much at once then.
const JOB_STOP_TIMEOUT: Duration = Duration::from_secs(180);
/// How many faults there are, unless it is said how many or for how long.
const DEFAULT_FAULTS: u64 = 30;

/// Runs jobs on three coordinators and three etcd members, injects process, network, clock and disk faults one at a time,
/// then checks every record and reports commit delays.
#[derive(Debug, Parser)]
#[command(max_term_width = 100, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    child: Option<Child>,
    /// Number of faults; 30 unless --minutes is given.
    #[arg(long, value_name = "N")]
    faults: Option<u64>,
    /// Start no new fault after this many minutes.
    #[arg(long, value_name = "N")]
    minutes: Option<u64>,
    /// Inject only these faults, equally often. By default all are used, the slow ones less often.
    #[arg(long, value_name = "KIND", value_enum, value_delimiter = ',')]
    kinds: Vec<Fault>,
    /// Number of concurrent jobs.
    #[arg(long, value_name = "N", default_value_t = 6)]
    jobs: usize,
    /// Pause between commits, in milliseconds; jobs pause twice as long.
    #[arg(long, value_name = "MS", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pace: u64,
    /// The coordinators' lease_ttl_seconds.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u64).range(2..=60))]
    lease_ttl: u64,
    /// Run etcd with mutual TLS, a password and tokens that expire after 5 s. The token faults imply this.
    #[arg(long)]
    secure: bool,
    /// Seed for the order of faults.
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    seed: u64,
    /// Directory for output and logs. An earlier run's files are removed first.
    #[arg(long, value_name = "DIR", default_value = "target/drill/cluster")]
    dir: PathBuf,
}

#[derive(Debug, Subcommand)]
enum Child {
    /// A coordinator of the cluster, until it is killed.
    #[command(hide = true)]
    Node(NodeArgs),
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::log_to_stderr();
    let mut cli = Cli::parse();
    cli.secure |= cli.kinds.iter().any(|fault| fault.needs_auth());
    match cli.child.take() {
        Some(Child::Node(node)) => cli::exit_code(node.run().await),
        None => {
            let kills = match (cli.max_faults(), cli.minutes) {
                (Some(faults), _) => faults.to_string(),
                (None, minutes) => format!("{} minutes of", minutes.unwrap_or_default()),
            };
            let (seed, runtime, interrupt) = (cli.seed, Handle::current(), Interrupt::listen());
            cli::run_and_report(kills, seed, move || cli.run(&runtime, &interrupt)).await
        }
    }
}

impl Cli {
    /// How many faults, if it does not end by the time alone.
    fn max_faults(&self) -> Option<u64> {
        self.faults.or_else(|| self.minutes.is_none().then_some(DEFAULT_FAULTS))
    }

    fn run(self, runtime: &Handle, interrupt: &Interrupt) -> Result<ClusterReport, DrillError> {
        recreate_work_dir(&self.dir)?;
        // The processes of the drill work there.
        let dir = self.dir.canonicalize().map_err(|source| DrillError::Io { path: self.dir.clone(), source })?;
        let mut cluster = Cluster::start(runtime, self.lease_ttl, self.secure, &dir, Draw::new(!self.seed))?;
        let (urls, pause) = (cluster.nodes.urls(), Duration::from_millis(self.pace));
        let api = || CoordinatorApi::new(&urls.join(",")).map_err(of_subject);
        let begun = Instant::now();
        let mut jobs = Vec::new();
        for number in 0..self.jobs.max(1) {
            jobs.push(CountingJob::start(runtime, number, &dir, api()?, pause * 2)?);
        }
        let prober = Prober::start(runtime, api()?, OutcomeChecker::new(urls.clone()), pause);
        prober.wait_for_commits()?;
        let mut survived = FaultLatencies::default();
        let struck = self.inject_faults(&mut cluster, &prober, interrupt, &mut survived);
        let ended = struck.and_then(|()| Ok((prober.stop(runtime, RECOVERY_TIMEOUT)?, stop_jobs(runtime, jobs)?)));
        let (calls, written) = ended.inspect_err(|_| eprintln!("until then:\n{survived}"))?;
        Ok(ClusterReport {
            latencies: survived,
            lease_ttl_seconds: self.lease_ttl,
            is_secure: self.secure,
            probes: calls,
            output: written,
            unexpected_exits: cluster.nodes.unexpected_exits,
            elapsed: begun.elapsed(),
            dir: self.dir,
        })
    }

    /// One fault after the other, each when all callers go on after the one before.
    fn inject_faults(
        &self,
        cluster: &mut Cluster,
        prober: &Prober,
        interrupt: &Interrupt,
        survived: &mut FaultLatencies,
    ) -> Result<(), DrillError> {
        let (mut progress, begun) = (Progress::new(self.max_faults()), Instant::now());
        let is_over = |struck: u64| {
            let is_late = self.minutes.is_some_and(|minutes| begun.elapsed().as_secs() >= minutes.saturating_mul(60));
            is_late || interrupt.is_requested() || self.max_faults().is_some_and(|most| struck >= most)
        };
        for fault in FaultSchedule::new(self.seed, &self.kinds).filter(|fault| self.secure || !fault.needs_auth()) {
            if is_over(survived.count()) {
                break;
            }
            progress.begin_fault(fault);
            prober.take_max_latency();
            cluster.inject(fault, prober)?;
            let gap = prober.take_max_latency();
            survived.record(fault, gap);
            progress.end_fault(fault, gap);
        }
        progress.finish();
        Ok(())
    }
}

/// What all jobs have left.
fn stop_jobs(runtime: &Handle, jobs: Vec<CountingJob>) -> Result<OutputCounts, DrillError> {
    jobs.into_iter().try_fold(OutputCounts::default(), |all, job| Ok(all.plus(job.stop(runtime, JOB_STOP_TIMEOUT)?)))
}

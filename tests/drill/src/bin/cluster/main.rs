//! Crash test of a cluster: three coordinators on three etcd members must keep committing while faults are injected.
//! The coordinators divide their clients into *partitions*, and each partition has one coordinator as its owner.
//!
//! 1. Start etcd and the coordinators (`model/cluster.rs`). Each coordinator's connections pass through proxies.
//! 2. Start jobs that write consecutive numbers (`model/job.rs`), and a prober that commits to each partition in a loop
//!    (`model/prober.rs`).
//! 3. Inject one fault and undo it. Wait until the cluster has recovered and each partition commits again. Record the
//!    slowest commit, and repeat (`faults/`).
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
use ratified_drill::{CrashTestError, SeededRng, cli, other_error, recreate_work_dir};
use tokio::runtime::Handle;

use self::{
    faults::{Fault, FaultSchedule, Progress},
    interrupt::Interrupt,
    invariants::{ClusterReport, FaultLatencies, OutcomeChecker, OutputCounts},
    model::{Cluster, CountingJob, NodeArgs, Prober, RECOVERY_TIMEOUT},
};

/// How long a job may take to stop. On a slow machine, it has a large backlog to commit at that time.
const JOB_STOP_TIMEOUT: Duration = Duration::from_secs(180);
/// The number of faults if neither `--faults` nor `--minutes` is given.
const DEFAULT_FAULTS: u64 = 30;

/// Runs jobs on three coordinators and three etcd members, injects process, network, clock and disk faults one at a
/// time, then checks every record and reports commit delays.
#[derive(Debug, Parser)]
#[command(max_term_width = 100, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    child: Option<ChildProcess>,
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
enum ChildProcess {
    /// Run one coordinator of the cluster until it is stopped.
    #[command(hide = true)]
    Node(NodeArgs),
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::log_to_stderr();
    let mut cli = Cli::parse();
    cli.secure |= cli.kinds.iter().any(|fault| fault.needs_auth());
    match cli.child.take() {
        // The test starts this same executable with the subcommand `node` to run each coordinator.
        Some(ChildProcess::Node(node)) => cli::exit_code(node.run().await),
        None => {
            // The output's first line reports the length of the run as "N kills", or as "N minutes of kills". Here
            // every fault counts as a kill.
            let kills = match (cli.max_faults(), cli.minutes) {
                (Some(faults), _) => faults.to_string(),
                (None, minutes) => format!("{} minutes of", minutes.unwrap_or_default()),
            };
            let seed = cli.seed;
            let runtime = Handle::current();
            let interrupt = Interrupt::listen();
            cli::run_and_report(kills, seed, move || cli.run(&runtime, &interrupt)).await
        }
    }
}

impl Cli {
    /// Returns the number of faults to inject, or `None` if only `--minutes` limits the run.
    fn max_faults(&self) -> Option<u64> {
        self.faults.or_else(|| self.minutes.is_none().then_some(DEFAULT_FAULTS))
    }

    /// Runs the four steps that the top of this file lists. Blocks the thread.
    fn run(self, runtime: &Handle, interrupt: &Interrupt) -> Result<ClusterReport, CrashTestError> {
        // Step 1: start the cluster.
        recreate_work_dir(&self.dir)?;
        // The coordinators run in this directory, so the paths below it must be absolute.
        let dir = self.dir.canonicalize().map_err(|source| CrashTestError::Io { path: self.dir.clone(), source })?;
        // The order of the faults uses the random seed itself. The choice of the process that each fault hits uses the
        // inverted seed, which gives an independent sequence.
        let victim_rng = SeededRng::new(!self.seed);
        let mut cluster = Cluster::start(runtime, self.lease_ttl, self.secure, &dir, victim_rng)?;
        // Step 2: start the jobs and the prober. `OutcomeChecker` reads back the state of each of the prober's commits.
        let urls = cluster.nodes.urls();
        let pause = Duration::from_millis(self.pace);
        let new_api = || CoordinatorApi::new(&urls.join(",")).map_err(other_error);
        let started = Instant::now();
        let mut jobs = Vec::new();
        for number in 0..self.jobs.max(1) {
            jobs.push(CountingJob::start(runtime, number, &dir, new_api()?, pause * 2)?);
        }
        let prober = Prober::start(runtime, new_api()?, OutcomeChecker::new(urls.clone()), pause);
        prober.wait_for_commits()?;
        // Steps 3 and 4: inject the faults, and then stop the prober and the jobs and collect their results.
        let mut latencies = FaultLatencies::default();
        let injected = self.inject_faults(&mut cluster, &prober, interrupt, &mut latencies);
        let stopped = injected.and_then(|()| {
            let probes = prober.stop(runtime, RECOVERY_TIMEOUT)?;
            let output = stop_jobs(runtime, jobs)?;
            Ok((probes, output))
        });
        // A run that fails has no report, so print the latencies that it has measured.
        let (probes, output) = stopped.inspect_err(|_| eprintln!("until then:\n{latencies}"))?;
        Ok(ClusterReport {
            latencies,
            lease_ttl_seconds: self.lease_ttl,
            is_secure: self.secure,
            probes,
            output,
            unexpected_exits: cluster.nodes.unexpected_exits,
            elapsed: started.elapsed(),
            dir: self.dir,
        })
    }

    /// Injects one fault at a time, until a limit is reached or the user interrupts the run.
    fn inject_faults(
        &self,
        cluster: &mut Cluster,
        prober: &Prober,
        interrupt: &Interrupt,
        latencies: &mut FaultLatencies,
    ) -> Result<(), CrashTestError> {
        let mut progress = Progress::new(self.max_faults());
        let started = Instant::now();
        let should_stop = |injected: u64| {
            let is_time_up =
                self.minutes.is_some_and(|minutes| started.elapsed().as_secs() >= minutes.saturating_mul(60));
            is_time_up || interrupt.is_requested() || self.max_faults().is_some_and(|max| injected >= max)
        };
        for fault in FaultSchedule::new(self.seed, &self.kinds).filter(|fault| self.secure || !fault.needs_auth()) {
            if should_stop(latencies.count()) {
                break;
            }
            progress.begin_fault(fault);
            // Discard the latencies from before this fault.
            prober.take_max_latency();
            cluster.inject(fault, prober)?;
            let max_latency = prober.take_max_latency();
            latencies.record(fault, max_latency);
            progress.end_fault(fault, max_latency);
        }
        progress.finish();
        Ok(())
    }
}

/// Stops the jobs, checks their output and returns the totals.
fn stop_jobs(runtime: &Handle, jobs: Vec<CountingJob>) -> Result<OutputCounts, CrashTestError> {
    let mut totals = OutputCounts::default();
    for job in jobs {
        totals = totals.plus(job.stop(runtime, JOB_STOP_TIMEOUT)?);
    }
    Ok(totals)
}

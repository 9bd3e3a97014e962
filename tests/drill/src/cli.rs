//! The command lines of drills and of the processes that they start, and how they end.

use std::{
    fmt::Display,
    hash::{BuildHasher, RandomState},
    io::{self, Write},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Args, Parser, Subcommand};
use ratified_crash::coordinator::serve;
use tokio::runtime::Handle;
use tracing_subscriber::filter::LevelFilter;

use crate::{DrillError, Plan, Sabotage, recreate_work_dir};

/// Rows were looked at, and some are lost, doubled or wrong.
const EXIT_NOT_EXACT: u8 = 1;
/// Something could not be done; nothing is said about rows.
const EXIT_FAILED: u8 = 3;

/// Options shared by all crash tests.
#[derive(Args)]
pub(crate) struct PlanArgs {
    /// Number of times to kill the job, coordinator or a server.
    #[arg(long, value_name = "N", default_value_t = 50)]
    kills: usize,
    /// Seed for the kill schedule. The default is random and is printed.
    #[arg(long, value_name = "SEED")]
    seed: Option<u64>,
    /// Working directory, by default under target/drill. Files from an earlier run are deleted.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Self-test: inject a sink bug that the test must detect.
    #[arg(long, value_enum, hide = true)]
    sabotage: Option<Sabotage>,
}

impl PlanArgs {
    pub(crate) fn into_plan(self, name: &str) -> Plan {
        let Self { kills, seed, dir, sabotage } = self;
        let seed = seed.unwrap_or_else(|| RandomState::new().hash_one(()) >> 32);
        Plan { dir: dir.unwrap_or_else(|| Path::new("target/drill").join(name)), kills, seed, sabotage }
    }
}

// What `D` says of itself is the help of the program: so it is last, and nothing is said here.
#[derive(Parser)]
#[command(max_term_width = 100, args_conflicts_with_subcommands = true)]
struct CommandLine<D: Args, J: Args> {
    #[command(subcommand)]
    child: Option<ChildProcess<J>>,
    #[command(flatten)]
    plan: PlanArgs,
    #[command(flatten)]
    own: D,
}

/// The processes that a drill starts.
#[derive(Subcommand)]
enum ChildProcess<J: Args> {
    /// The job, under the drill's control.
    #[command(hide = true)]
    Job(J),
    /// A coordinator, until it is killed.
    #[command(hide = true)]
    Serve {
        /// Where its store is.
        #[arg(long)]
        data_dir: PathBuf,
        /// Where it listens.
        #[arg(long)]
        listen: SocketAddr,
    },
}

/// The whole program of a drill: parses the command line, then carries out the drill, in an empty directory and on a thread that
/// may block, or is one of the processes that the drill starts. The runtime is for looking at the output.
pub async fn start<D, J, E, R>(
    name: &str,
    run: impl FnOnce(D, Plan, Handle) -> Result<R, DrillError> + Send + 'static,
    job: impl AsyncFnOnce(J) -> Result<(), E>,
) -> ExitCode
where
    D: Args + Send + 'static,
    J: Args,
    E: Display,
    R: CheckResult,
{
    log_to_stderr();
    let CommandLine { child, plan, own } = CommandLine::<D, J>::parse();
    match child {
        Some(ChildProcess::Job(args)) => exit_code(job(args).await),
        Some(ChildProcess::Serve { data_dir, listen }) => exit_code(serve(&data_dir, listen).await),
        None => {
            let (plan, runtime) = (plan.into_plan(name), Handle::current());
            run_and_report(plan.kills, plan.seed, move || {
                recreate_work_dir(&plan.dir)?;
                run(own, plan, runtime)
            })
            .await
        }
    }
}

/// What a drill has found, as a table.
pub trait CheckResult: Display + Send + 'static {
    /// Whether nothing is lost, doubled or wrong.
    fn is_exact(&self) -> bool;
}

/// Logs warnings and worse to stderr.
pub fn log_to_stderr() {
    tracing_subscriber::fmt().with_ansi(false).with_max_level(LevelFilter::WARN).with_writer(io::stderr).init();
}

/// Carries out a drill of so many kills, prints what it has found, and ends well only if that is exact.
pub async fn run_and_report<R: CheckResult>(
    kills: impl Display,
    seed: u64,
    drill: impl FnOnce() -> Result<R, DrillError> + Send + 'static,
) -> ExitCode {
    print_line(&format!("crash test: {kills} kills, seed {seed} (--seed {seed} repeats the plan)"));
    match tokio::task::spawn_blocking(drill).await {
        Ok(Ok(report)) => {
            print_line(&report.to_string());
            if report.is_exact() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_NOT_EXACT) }
        }
        Ok(Err(error)) => exit_code(Err(error)),
        Err(error) => exit_code(Err(error)),
    }
}

/// How a process ends that was carried out, or not.
pub fn exit_code<E: Display>(result: Result<(), E>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Prints a line. A reader that has seen enough, as `head` has, is no reason to fail.
fn print_line(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

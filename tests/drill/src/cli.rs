//! The command line and the exit codes that the crash tests share.
//!
//! One executable has three roles. Without a subcommand, it runs the crash test. The test then starts the same
//! executable with the hidden subcommands `job` and `serve`, to get a job and a coordinator that it can kill.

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

use crate::{CrashTestError, Plan, Sabotage, recreate_work_dir};

/// The test finished, and found lost, duplicated or wrong rows.
const EXIT_NOT_EXACT: u8 = 1;
/// The test could not finish, so it has no result.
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
    /// Fills in the defaults: a random 32-bit seed, and a working directory named after the test.
    pub(crate) fn into_plan(self, name: &str) -> Plan {
        let Self { kills, seed, dir, sabotage } = self;
        // `RandomState` has random keys, so the hash of any value is a random number.
        let seed = seed.unwrap_or_else(|| RandomState::new().hash_one(()) >> 32);
        let dir = dir.unwrap_or_else(|| Path::new("target/drill").join(name));
        Plan { dir, kills, seed, sabotage }
    }
}

// The doc comment of `T`, the test's own options, is the program's help text. clap uses the last doc comment that it
// finds, so `T` must be the last field, and this struct must have no doc comment.
#[derive(Parser)]
#[command(max_term_width = 100, args_conflicts_with_subcommands = true)]
struct CommandLine<T: Args, J: Args> {
    #[command(subcommand)]
    child: Option<ChildProcess<J>>,
    #[command(flatten)]
    plan: PlanArgs,
    #[command(flatten)]
    test_args: T,
}

/// The child processes that a crash test starts.
#[derive(Subcommand)]
enum ChildProcess<J: Args> {
    /// Run the job under the control of the parent process.
    #[command(hide = true)]
    Job(J),
    /// Run a coordinator until it is killed.
    #[command(hide = true)]
    Serve {
        /// Directory of the coordinator's store.
        #[arg(long)]
        data_dir: PathBuf,
        /// Address to listen on.
        #[arg(long)]
        listen: SocketAddr,
    },
}

/// Implements `main` for a crash test: parses the command line, and runs the test or one of its child processes.
///
/// `T` is the test's own options, and `J` is the options of the job's process. `run_test` gets a `Plan` with the number
/// of kills, the random seed and an empty working directory. It runs on a thread that may block, and can use the
/// runtime handle to read the job's output. `run_job` is called in the job's process.
pub async fn start<T, J, E, R>(
    name: &str,
    run_test: impl FnOnce(T, Plan, Handle) -> Result<R, CrashTestError> + Send + 'static,
    run_job: impl AsyncFnOnce(J) -> Result<(), E>,
) -> ExitCode
where
    T: Args + Send + 'static,
    J: Args,
    E: Display,
    R: CheckResult,
{
    log_to_stderr();
    let CommandLine { child, plan, test_args } = CommandLine::<T, J>::parse();
    match child {
        Some(ChildProcess::Job(args)) => exit_code(run_job(args).await),
        Some(ChildProcess::Serve { data_dir, listen }) => exit_code(serve(&data_dir, listen).await),
        None => {
            let plan = plan.into_plan(name);
            let runtime = Handle::current();
            run_and_report(plan.kills, plan.seed, move || {
                recreate_work_dir(&plan.dir)?;
                run_test(test_args, plan, runtime)
            })
            .await
        }
    }
}

/// The result of a crash test. `Display` prints it as a table.
pub trait CheckResult: Display + Send + 'static {
    /// Returns whether no row is lost, duplicated or wrong.
    fn is_exact(&self) -> bool;
}

/// Logs warnings and errors to stderr.
pub fn log_to_stderr() {
    tracing_subscriber::fmt().with_ansi(false).with_max_level(LevelFilter::WARN).with_writer(io::stderr).init();
}

/// Runs `test` on a thread that may block, and prints its report. The exit code is 0 only if the output is exact.
///
/// `kills` and `seed` are only used for the first line of the output.
pub async fn run_and_report<R: CheckResult>(
    kills: impl Display,
    seed: u64,
    test: impl FnOnce() -> Result<R, CrashTestError> + Send + 'static,
) -> ExitCode {
    print_line(&format!("crash test: {kills} kills, seed {seed} (--seed {seed} repeats the plan)"));
    match tokio::task::spawn_blocking(test).await {
        Ok(Ok(report)) => {
            print_line(&report.to_string());
            if report.is_exact() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_NOT_EXACT) }
        }
        Ok(Err(error)) => exit_code(Err(error)),
        Err(error) => exit_code(Err(error)),
    }
}

/// Converts a result to an exit code, and prints its error to stderr.
pub fn exit_code<E: Display>(result: Result<(), E>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Prints a line. Unlike `println!`, this does not panic if stdout is closed, for example by `head`.
fn print_line(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

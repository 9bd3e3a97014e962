//! The shared `main` of the `drill-*` programs that have no crash test of their own, such as `drill-kafka`.
//!
//! Such a program is a command-line front end for tests in `tests/crash/tests/matrix/drills`. Those belong to the Cargo
//! test target `matrix` of the crate `ratified-crash`. The program runs these steps:
//!
//! 1. Convert the command line to [`Settings`], and select the tests to run (a [`Scenario`]).
//! 2. Run each test with `cargo test`. An environment variable carries the settings.
//! 3. Read the summary file that the test wrote. Its last line is the result. Cargo's exit status is not enough,
//!    because it is the same for a failed test and a failed build.
//! 4. Print the summaries. Exit with 0 if the output is *exact*, which means that no row is lost, duplicated or wrong.
//!    Exit with 1 if a test failed, and with 3 if one did not finish.

use std::{
    env, fmt, fs, io,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use clap::{Args, Parser, value_parser};
pub use ratified_crash::Settings;

use crate::{
    CrashTestError, Plan,
    cli::{self, PlanArgs},
    other_error, recreate_work_dir,
};

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../Cargo.toml");
const CAMPAIGN_CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.config/campaign.toml");

/// The tests that one run of a program launches.
pub struct Scenario {
    /// The Cargo features of `ratified-crash` that the tests need, separated by commas.
    pub features: String,
    /// Their paths below the module `drills`. They run in this order, until one fails.
    pub tests: Vec<String>,
}

impl Scenario {
    /// Returns the scenario of a relay: a job that copies a topic to another topic and to PostgreSQL. `feature` is the
    /// Cargo feature of the message broker.
    pub fn relay(feature: &str, test: &str) -> Self {
        Self { features: format!("postgres,{feature}"), tests: vec![test.to_owned()] }
    }

    /// Runs the tests until one fails, and leaves their joined summaries in the summary file.
    fn run(self, settings: &Settings) -> Result<Summary, CrashTestError> {
        // The path of the summary file.
        let file = settings.summary();
        let mut texts = Vec::new();
        let mut is_exact = true;
        for test in &self.tests {
            // All tests write the same file. Empty it, so that a test that does not finish cannot inherit the previous
            // result.
            fs::write(&file, "").map_err(CrashTestError::for_file(&file))?;
            let summary = self.run_test(test, settings)?;
            texts.push(summary.text);
            if !summary.is_exact {
                is_exact = false;
                break;
            }
        }
        let text = texts.join("\n\n");
        fs::write(&file, &text).map_err(CrashTestError::for_file(&file))?;
        Ok(Summary { text, is_exact })
    }

    /// Runs one test with Cargo. A test that ends without a result, for example with a build error, is an error.
    fn run_test(&self, test: &str, settings: &Settings) -> Result<Summary, CrashTestError> {
        let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args(["test", "--locked", "--manifest-path", WORKSPACE, "--package=ratified-crash", "--test=matrix"]);
        cargo.arg(format!("--features=drills,{}", self.features));
        // These select the same build of the dependencies for every scenario, and for the rest of `scripts/campaign`.
        cargo.args(["--package=ratified-features", "--features=ratified-features/connectors"]);
        cargo.args(["--config", CAMPAIGN_CONFIG]);
        if !cfg!(debug_assertions) {
            cargo.arg("--release");
        }
        cargo.args(["--", "--include-ignored", "--nocapture", "--exact", &format!("drills::{test}")]);
        cargo.env(Settings::VARIABLE, serde_json::to_string(settings).map_err(other_error)?);
        // Remove the variables that `cargo run` has set for this program. Otherwise the nested Cargo would see them as
        // changed, and would rerun the build scripts that watch them.
        for (name, _) in env::vars_os() {
            if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                cargo.env_remove(name);
            }
        }
        let status =
            // Cargo's output goes to stderr, so that stdout has only the report.
            cargo.stdout(io::stderr()).status().map_err(|source| CrashTestError::Process { name: "cargo", source })?;
        let text = fs::read_to_string(settings.summary()).unwrap_or_default();
        // The summary's last line must agree with Cargo's status. A test that passed writes `EXACT`. One that failed
        // writes `NOT_EXACT` if a row is wrong, or `NOT_AVAILABLE` if its job exited or paused for too long.
        let expected_results: &[&str] =
            if status.success() { &[Settings::EXACT] } else { &[Settings::NOT_EXACT, Settings::NOT_AVAILABLE] };
        let last_line = text.lines().last().unwrap_or_default();
        if !expected_results.iter().any(|result| last_line.starts_with(result)) {
            return Err(other_error(format!("the scenario {test} did not finish; see the output above")));
        }
        Ok(Summary { text, is_exact: status.success() })
    }
}

/// The text that the tests wrote to the summary file, and whether they all passed.
struct Summary {
    text: String,
    is_exact: bool,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl cli::CheckResult for Summary {
    fn is_exact(&self) -> bool {
        self.is_exact
    }
}

// `T` is the program's own options, and clap prints the doc comment of `T` as the program's help text. A doc comment on
// this struct would compete with it, so it has none.
#[derive(Parser)]
#[command(max_term_width = 100)]
struct CommandLine<T: Args> {
    #[command(flatten)]
    plan: PlanArgs,
    #[command(flatten)]
    test_args: T,
}

/// Implements `main`. `choose` applies the program's own options to the settings, and selects the scenario.
pub async fn start<T: Args + Send + 'static>(
    name: &str,
    choose: impl FnOnce(T, &mut Settings) -> Result<Scenario, CrashTestError> + Send + 'static,
) -> ExitCode {
    let CommandLine { plan, test_args } = CommandLine::<T>::parse();
    let Plan { dir, kills, seed, sabotage } = plan.into_plan(name);
    cli::run_and_report(kills, seed, move || {
        recreate_work_dir(&dir)?;
        let dir = std::path::absolute(&dir).map_err(CrashTestError::for_file(&dir))?;
        let mut settings = Settings { dir, kills, seed, sabotage, ..Settings::default() };
        choose(test_args, &mut settings)?.run(&settings)
    })
    .await
}

/// Prints a notice if the deprecated `--input` is set.
pub fn warn_of_ignored_input(input: Option<&Path>) {
    if input.is_some() {
        eprintln!("--input is ignored: the scenario generates its input");
    }
}

/// Crash test: repeatedly kills a job that appends to a lakehouse table, then checks every row with independent
/// readers.
#[derive(Args)]
struct LakeArgs {
    /// Deprecated and ignored.
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Rows per pass.
    #[arg(long, value_name = "N", default_value_t = 2000)]
    rows: u64,
    /// Rows per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 40, value_parser = value_parser!(u64).range(1..))]
    checkpoint_records: u64,
    /// Store the tables in SeaweedFS instead of on the local disk.
    #[arg(long)]
    s3: bool,
    /// Also read the tables with Spark, which Maven fetches on first use.
    #[arg(long, conflicts_with = "s3")]
    spark: bool,
}

/// Implements `main` for the crash test of a lakehouse table sink. `format` is `delta` or `iceberg`.
pub async fn start_lake(format: &'static str) -> ExitCode {
    start(format, move |cli: LakeArgs, settings| {
        warn_of_ignored_input(cli.input.as_deref());
        // `inputs` is the number of input rows, and `per_txn` is the number in each transaction.
        settings.inputs = cli.rows;
        settings.per_txn = cli.checkpoint_records;
        settings.spark = cli.spark;
        let store = if cli.s3 { "s3" } else { "local" };
        Ok(Scenario { features: format.to_owned(), tests: vec![format!("lake::{format}::slow_{store}")] })
    })
    .await
}

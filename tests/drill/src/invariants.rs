//! The report at the end of a crash test: the comparison of the output, the table of kills and the overall result.
//!
//! Each test implements [`Findings`] for its own checks. A pass is one run of the job through its whole input.

use std::fmt;

use crate::{KillStats, Plan, cli};

/// The results of a crash test's output checks, summed over all passes.
pub trait Findings: Send + 'static {
    /// The start of the report's last line if the output is exact.
    const EXACT: &str = "exactly once";
    /// The start of that line if the output is not exact.
    const NOT_EXACT: &str = "NOT exactly once";

    /// Returns whether each of the passes wrote exactly the expected output.
    fn is_exact(&self, passes: u64) -> bool;

    /// Writes the findings as a table.
    fn write_table(&self, f: &mut fmt::Formatter<'_>, stats: &KillStats) -> fmt::Result;
}

/// The report of a crash test that kills a job.
#[derive(Debug)]
pub struct Report<F> {
    /// The options of the run.
    pub plan: Plan,
    /// The kills that were injected.
    pub stats: KillStats,
    /// The servers with their versions.
    pub servers: Vec<String>,
    /// The results of the output checks.
    pub findings: F,
}

impl<F: Findings> cli::CheckResult for Report<F> {
    fn is_exact(&self) -> bool {
        self.findings.is_exact(self.stats.passes)
    }
}

impl<F: Findings> fmt::Display for Report<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f)?;
        self.findings.write_table(f, &self.stats)?;
        writeln!(f, "\n{}", self.stats)?;
        if !self.servers.is_empty() {
            writeln!(f, "servers: {}", self.servers.join(", "))?;
        }
        let result = if cli::CheckResult::is_exact(self) { F::EXACT } else { F::NOT_EXACT };
        let seconds = self.stats.elapsed.as_secs_f64();
        writeln!(f, "{result}; seed {}, {seconds:.1} s, files are in {}", self.plan.seed, self.plan.dir.display())
    }
}

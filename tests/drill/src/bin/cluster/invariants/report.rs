//! The report at the end of the cluster test: the commit latencies for each kind of fault, and the results of the
//! checks.
//!
//! The test has two workloads. The *prober's* clients, called callers, commit empty transactions in a loop and measure
//! their latency. Such a commit is *contradicted* if a coordinator later reports another state for it. The *jobs* write
//! records, and their output is checked for losses and duplicates.

use std::{collections::BTreeMap, fmt, path::PathBuf, time::Duration};

use ratified_drill::cli::CheckResult;

use super::OutputCounts;
use crate::{faults::Fault, model::ProbeCounts};

/// The duration of the slowest commit during each injected fault, grouped by the kind of fault.
#[derive(Debug, Clone, Default)]
pub(crate) struct FaultLatencies(BTreeMap<Fault, Vec<Duration>>);

impl FaultLatencies {
    pub(crate) fn record(&mut self, fault: Fault, latency: Duration) {
        self.0.entry(fault).or_default().push(latency);
    }

    /// Returns the latencies of the faults that killed a coordinator, in ascending order.
    fn failovers(&self) -> Vec<Duration> {
        let kills = self.0.iter().filter(|(fault, _)| fault.is_failover());
        let mut latencies: Vec<_> = kills.flat_map(|(_, latencies)| latencies).copied().collect();
        latencies.sort_unstable();
        latencies
    }

    /// Returns the number of recorded faults.
    pub(crate) fn count(&self) -> u64 {
        self.0.values().map(|latencies| latencies.len() as u64).sum()
    }
}

/// The results of one run.
#[derive(Debug, Clone)]
pub(crate) struct ClusterReport {
    pub(crate) latencies: FaultLatencies,
    pub(crate) lease_ttl_seconds: u64,
    /// Whether etcd ran with authentication and TLS.
    pub(crate) is_secure: bool,
    /// The prober's numbers of commits and of contradicted commits.
    pub(crate) probes: ProbeCounts,
    /// The totals of all jobs.
    pub(crate) output: OutputCounts,
    /// The number of times that a coordinator exited by itself and was restarted.
    pub(crate) unexpected_exits: u64,
    pub(crate) elapsed: Duration,
    pub(crate) dir: PathBuf,
}

impl CheckResult for ClusterReport {
    /// Returns whether the run passed: no record was lost or duplicated, and no commit was contradicted.
    fn is_exact(&self) -> bool {
        let violations = self.output.lost + self.output.duplicated + self.probes.contradicted;
        // A run without any output proves nothing.
        self.output.records > 0 && violations == 0
    }
}

/// Returns a percentile by the nearest-rank method, or zero if there are no samples.
fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let index = (sorted.len() * percent).div_ceil(100).max(1) - 1;
    sorted.get(index).copied().unwrap_or_default()
}

/// Prints a row for all faults together, and then a row for each kind.
impl fmt::Display for FaultLatencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut row = |label: &str, mut latencies: Vec<Duration>| {
            latencies.sort_unstable();
            let [p50, p99, max] = [50, 99, 100].map(|percent| percentile(&latencies, percent).as_secs_f64());
            writeln!(f, "{label:<48}{:>8}{p50:>10.1}{p99:>10.1}{max:>10.1}", latencies.len())
        };
        row("faults survived", self.0.values().flatten().copied().collect())?;
        for (fault, latencies) in &self.0 {
            row(&format!("  {}", fault.description()), latencies.clone())?;
        }
        Ok(())
    }
}

impl fmt::Display for ClusterReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lease = format!("lease of {} s", self.lease_ttl_seconds);
        let heading = "slowest commit, in s";
        writeln!(f, "\n{lease:<48}{:>8}{heading:>30}", "")?;
        writeln!(f, "{:<48}{:>8}{:>10}{:>10}{:>10}", "", "count", "p50", "p99", "max")?;
        write!(f, "{}", self.latencies)?;
        let mut line = |label: &str, count: u64| writeln!(f, "{label:<48}{count:>8}");
        line("records of the jobs", self.output.records)?;
        line("  dead letters", self.output.dead_letters)?;
        line("  lost", self.output.lost)?;
        line("  duplicated", self.output.duplicated)?;
        line("reopens of the jobs", self.output.restarts)?;
        line("commits of the callers", self.probes.commits)?;
        line("  contradicted by another coordinator", self.probes.contradicted)?;
        line("coordinators that exited unexpectedly", self.unexpected_exits)?;
        let failovers = self.latencies.failovers();
        if !failovers.is_empty() {
            let [p50, p99] = [50, 99].map(|percent| percentile(&failovers, percent).as_secs_f64());
            let etcd = if self.is_secure { "with authentication and TLS" } else { "without authentication or TLS" };
            writeln!(f, "\nfailover p50 {p50:.2} s, p99 {p99:.2} s ({} kills, etcd {etcd})", failovers.len())?;
        }
        let result = if self.is_exact() { "exactly once" } else { "NOT exactly once" };
        writeln!(f, "\n{result}; {:.1} s, output and logs are in {}", self.elapsed.as_secs_f64(), self.dir.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let latencies: Vec<_> = (1..=200).map(Duration::from_secs).collect();
        assert_eq!([50, 99, 100].map(|percent| percentile(&latencies, percent).as_secs()), [100, 198, 200]);
        assert_eq!(percentile(&[], 50), Duration::ZERO);
    }

    #[test]
    fn each_kind_of_fault_has_a_row_of_its_own() {
        let mut latencies = FaultLatencies::default();
        for (fault, seconds) in [(Fault::NodeShutDown, 1), (Fault::NodeKilled, 4), (Fault::NodeKilled, 2)] {
            latencies.record(fault, Duration::from_secs(seconds));
        }
        assert_eq!(latencies.count(), 3);
        // Only the two kills count as failovers. The graceful shutdown does not.
        assert_eq!(latencies.failovers(), [2, 4].map(Duration::from_secs));
        // The columns are the label, the count, and the p50, p99 and maximum in seconds.
        let rows: Vec<_> =
            latencies.to_string().lines().map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(
            rows,
            [
                "faults survived 3 2.0 4.0 4.0",
                "coordinator killed (SIGKILL) 2 2.0 4.0 4.0",
                "coordinator shut down (SIGTERM) 1 1.0 1.0 1.0",
            ]
        );
    }
}

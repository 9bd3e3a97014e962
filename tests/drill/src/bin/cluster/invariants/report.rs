//! The table at the end of a drill.

use std::{collections::BTreeMap, fmt, path::PathBuf, time::Duration};

use ratified_drill::cli::CheckResult;

use super::OutputCounts;
use crate::{faults::Fault, model::ProbeCounts};

/// What was survived: the longest that a caller had to wait at each fault.
#[derive(Debug, Clone, Default)]
pub(crate) struct FaultLatencies(BTreeMap<Fault, Vec<Duration>>);

impl FaultLatencies {
    pub(crate) fn record(&mut self, fault: Fault, gap: Duration) {
        self.0.entry(fault).or_default().push(gap);
    }

    /// The waits after a coordinator was killed, sorted.
    fn failovers(&self) -> Vec<Duration> {
        let kills = self.0.iter().filter(|(fault, _)| fault.is_failover());
        let mut waits: Vec<_> = kills.flat_map(|(_, waits)| waits).copied().collect();
        waits.sort_unstable();
        waits
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.values().map(|gaps| gaps.len() as u64).sum()
    }
}

/// What a drill found.
#[derive(Debug, Clone)]
pub(crate) struct ClusterReport {
    pub(crate) latencies: FaultLatencies,
    pub(crate) lease_ttl_seconds: u64,
    pub(crate) is_secure: bool,
    pub(crate) probes: ProbeCounts,
    /// By all jobs.
    pub(crate) output: OutputCounts,
    /// Coordinators that ended by themselves, and were started again.
    pub(crate) unexpected_exits: u64,
    pub(crate) elapsed: Duration,
    pub(crate) dir: PathBuf,
}

impl CheckResult for ClusterReport {
    fn is_exact(&self) -> bool {
        self.output.records > 0 && self.output.lost + self.output.duplicated + self.probes.contradicted == 0
    }
}

/// The one that so many of a hundred do not exceed.
fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let at = (sorted.len() * percent).div_ceil(100).max(1) - 1;
    sorted.get(at).copied().unwrap_or_default()
}

/// One row for each kind, and one for all.
impl fmt::Display for FaultLatencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut row = |what: &str, mut gaps: Vec<Duration>| {
            gaps.sort_unstable();
            let [half, most, longest] = [50, 99, 100].map(|percent| percentile(&gaps, percent).as_secs_f64());
            writeln!(f, "{what:<48}{:>8}{half:>10.1}{most:>10.1}{longest:>10.1}", gaps.len())
        };
        row("faults survived", self.0.values().flatten().copied().collect())?;
        self.0.iter().try_for_each(|(fault, gaps)| row(&format!("  {}", fault.description()), gaps.clone()))
    }
}

impl fmt::Display for ClusterReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (lease, waited) = (format!("lease of {} s", self.lease_ttl_seconds), "slowest commit, in s");
        writeln!(f, "\n{lease:<48}{:>8}{waited:>30}", "")?;
        writeln!(f, "{:<48}{:>8}{:>10}{:>10}{:>10}", "", "count", "p50", "p99", "max")?;
        write!(f, "{}", self.latencies)?;
        let mut line = |what: &str, count: u64| writeln!(f, "{what:<48}{count:>8}");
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
        let verdict = if self.is_exact() { "exactly once" } else { "NOT exactly once" };
        writeln!(f, "\n{verdict}; {:.1} s, output and logs are in {}", self.elapsed.as_secs_f64(), self.dir.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_those_that_were_measured() {
        let gaps: Vec<_> = (1..=200).map(Duration::from_secs).collect();
        assert_eq!([50, 99, 100].map(|percent| percentile(&gaps, percent).as_secs()), [100, 198, 200]);
        assert_eq!(percentile(&[], 50), Duration::ZERO);
    }

    #[test]
    fn each_kind_of_fault_has_a_row_of_its_own() {
        let mut survived = FaultLatencies::default();
        for (fault, seconds) in [(Fault::NodeShutDown, 1), (Fault::NodeKilled, 4), (Fault::NodeKilled, 2)] {
            survived.record(fault, Duration::from_secs(seconds));
        }
        assert_eq!(survived.count(), 3);
        assert_eq!(survived.failovers(), [2, 4].map(Duration::from_secs));
        let rows: Vec<_> =
            survived.to_string().lines().map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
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

//! The result of all passes.

use std::{collections::BTreeMap, fmt};

use crate::{Plan, Survived, cli::Report, places::Place};

#[derive(Default)]
pub(super) struct Findings {
    readers: BTreeMap<&'static str, Place>,
    pub(super) faults: BTreeMap<String, u64>,
    pub(super) foreign_appends: usize,
    pub(super) maintenance_runs: u64,
    pub(super) filters: u64,
    pub(super) wrong_filters: Vec<String>,
}

impl Findings {
    pub(super) fn compare(&mut self, reader: &'static str, expected: &[String], mut found: Vec<String>) {
        let mut expected = expected.to_vec();
        expected.sort();
        found.sort();
        self.readers.entry(reader).or_default().compare(&expected, &found);
    }
}

pub(super) struct LakeReport {
    pub(super) plan: Plan,
    pub(super) survived: Survived,
    pub(super) findings: Findings,
}

impl Report for LakeReport {
    fn is_exact(&self) -> bool {
        self.findings.readers.values().all(Place::is_exact) && self.findings.wrong_filters.is_empty()
    }
}

impl fmt::Display for LakeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { plan, survived, findings } = self;
        writeln!(f, "\n{:<22}{:>12}{:>12}{:>12}{:>12}", "reader", "rows", "lost", "duplicated", "wrong")?;
        for (reader, Place { found, lost, doubled, phantom, .. }) in &findings.readers {
            writeln!(f, "{reader:<22}{found:>12}{lost:>12}{doubled:>12}{phantom:>12}")?;
        }
        writeln!(f, "\n{:<22}{:>12}", "foreign appends", findings.foreign_appends)?;
        writeln!(f, "{:<22}{:>12}", "maintenance runs", findings.maintenance_runs)?;
        for (fault, count) in &findings.faults {
            writeln!(f, "{fault:<22}{count:>12}")?;
        }
        writeln!(f, "{:<22}{:>12}", "filtered reads", findings.filters)?;
        for filter in &findings.wrong_filters {
            writeln!(f, "wrong result for {filter}")?;
        }
        let verdict = if self.is_exact() { "exactly once" } else { "NOT exactly once" };
        let seconds = survived.took.as_secs_f64();
        writeln!(f, "\n{survived}\n{verdict}; seed {}, {seconds:.1} s, files are in {}", plan.seed, plan.dir.display())
    }
}

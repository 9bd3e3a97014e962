//! The result of all passes.

use std::{collections::BTreeMap, fmt};

use crate::{Findings, RowCounts, Survived};

#[derive(Default)]
pub(super) struct LakeFindings {
    readers: BTreeMap<&'static str, RowCounts>,
    pub(super) faults: BTreeMap<String, u64>,
    pub(super) foreign_appends: usize,
    pub(super) maintenance_runs: u64,
    pub(super) filters: u64,
    pub(super) wrong_filters: Vec<String>,
}

impl LakeFindings {
    pub(super) fn compare(&mut self, reader: &'static str, expected: &[String], mut found: Vec<String>) {
        let mut expected = expected.to_vec();
        expected.sort();
        found.sort();
        self.readers.entry(reader).or_default().compare(&expected, &found);
    }
}

impl Findings for LakeFindings {
    fn is_exact(&self, _passes: u64) -> bool {
        self.readers.values().all(RowCounts::is_exact) && self.wrong_filters.is_empty()
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, _: &Survived) -> fmt::Result {
        writeln!(f, "{:<22}{:>12}{:>12}{:>12}{:>12}", "reader", "rows", "lost", "duplicated", "wrong")?;
        for (reader, RowCounts { found, lost, duplicated, unexpected, .. }) in &self.readers {
            writeln!(f, "{reader:<22}{found:>12}{lost:>12}{duplicated:>12}{unexpected:>12}")?;
        }
        writeln!(f, "\n{:<22}{:>12}", "foreign appends", self.foreign_appends)?;
        writeln!(f, "{:<22}{:>12}", "maintenance runs", self.maintenance_runs)?;
        for (fault, count) in &self.faults {
            writeln!(f, "{fault:<22}{count:>12}")?;
        }
        writeln!(f, "{:<22}{:>12}", "filtered reads", self.filters)?;
        for filter in &self.wrong_filters {
            writeln!(f, "wrong result for {filter}")?;
        }
        Ok(())
    }
}

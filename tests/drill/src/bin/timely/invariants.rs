//! The table at the end of a drill.

use std::fmt;

use ratified_drill::{Findings, KillStats, RowCounts};

/// What a drill found.
#[derive(Debug, Clone)]
pub(crate) struct TimelyFindings {
    /// Epochs of one pass.
    pub(crate) epochs: u64,
    /// Rows that one pass must leave.
    pub(crate) expected_rows: u64,
    /// The visible rows, compared byte for byte with a computation without sink and workers.
    pub(crate) rows: RowCounts,
}

impl Findings for TimelyFindings {
    fn is_exact(&self, _passes: u64) -> bool {
        self.rows.is_exact()
    }

    fn write_table(&self, f: &mut fmt::Formatter<'_>, survived: &KillStats) -> fmt::Result {
        let passes = survived.passes;
        writeln!(f, "{:<44}{:>14}{:>14}", "", "one pass", format!("{passes} passes"))?;
        writeln!(f, "{:<44}{:>14}{:>14}", "epochs", self.epochs, self.epochs * passes)?;
        writeln!(f, "{:<44}{:>14}{:>14}", "rows", self.expected_rows, self.rows.found)?;
        let equal = format!("{} of {passes} passes", passes - self.rows.unequal);
        writeln!(f, "{:<44}{equal:>28}", "equal to independently computed totals")
    }
}

//! Checks that the dataflow's output equals rows that were computed without it, and prints the totals.
//!
//! A Timely *epoch* is a logical timestamp: a batch of input events that is committed together.

use std::fmt;

use ratified_drill::{Findings, KillStats, RowCounts};

/// The results of all passes. A pass is one run of the dataflow through its whole input.
#[derive(Debug, Clone)]
pub(crate) struct TimelyFindings {
    /// The number of Timely epochs in one pass.
    pub(crate) epochs: u64,
    /// The number of rows that one pass must write.
    pub(crate) expected_rows: u64,
    /// The byte-for-byte comparison of the published rows with the expected ones.
    pub(crate) rows: RowCounts,
}

impl Findings for TimelyFindings {
    fn is_exact(&self, _passes: u64) -> bool {
        self.rows.is_exact()
    }

    fn write_table(&self, f: &mut fmt::Formatter<'_>, stats: &KillStats) -> fmt::Result {
        let passes = stats.passes;
        writeln!(f, "{:<44}{:>14}{:>14}", "", "one pass", format!("{passes} passes"))?;
        writeln!(f, "{:<44}{:>14}{:>14}", "epochs", self.epochs, self.epochs * passes)?;
        writeln!(f, "{:<44}{:>14}{:>14}", "rows", self.expected_rows, self.rows.found)?;
        // `unequal` counts the passes whose output differed from the expected one.
        let equal = format!("{} of {passes} passes", passes - self.rows.unequal);
        writeln!(f, "{:<44}{equal:>28}", "equal to independently computed totals")
    }
}

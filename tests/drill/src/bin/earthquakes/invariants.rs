//! Compares the output of each pass with the expected bytes, and prints the totals.
//!
//! A *pass* is one run of the job through its whole input, a CSV file of earthquakes. Each line must be handled exactly
//! once: written as an *event*, filtered out for its low magnitude, or written to a separate file of *rejects*.
//! `Written` has the bytes of the events and of the rejects, and a `Tally` counts the lines of each kind.

use std::fmt;

use earthquakes::{Tally, Written};
use ratified_drill::{Findings, KillStats, RowCounts};

/// The results of all passes so far.
#[derive(Debug, Default)]
pub(crate) struct EarthquakesFindings {
    /// The expected counts of one pass.
    expected: Tally,
    /// The lines that the job reports as read.
    lines: u64,
    /// The lines that the job reports as filtered out.
    filtered: u64,
    /// The numbers of found, lost, duplicated and unexpected lines among the events.
    events: RowCounts,
    /// The same numbers for the rejects.
    rejects: RowCounts,
    /// The number of passes whose output equals the expected one, byte for byte.
    equal_passes: u64,
    /// Whether a reference run, in which nothing is killed, wrote the expected bytes too.
    pub(crate) is_uninterrupted_exact: bool,
}

impl EarthquakesFindings {
    pub(crate) fn new(expected: Tally) -> Self {
        Self { expected, ..Self::default() }
    }

    /// Adds the result of one pass. `reported` has the job's own counts.
    pub(crate) fn add_pass(&mut self, reported: Tally, expected: &Written, written: &Written) {
        self.lines += reported.lines;
        self.filtered += reported.filtered;
        self.events.compare_lines(&expected.events, &written.events);
        self.rejects.compare_lines(&expected.rejects, &written.rejects);
        if written == expected {
            self.equal_passes += 1;
        }
    }

    /// Returns whether records in = out + filtered + rejected.
    fn is_balanced(&self) -> bool {
        self.lines == self.events.found + self.filtered + self.rejects.found
    }
}

impl Findings for EarthquakesFindings {
    fn is_exact(&self, passes: u64) -> bool {
        self.equal_passes == passes && self.is_uninterrupted_exact && self.is_balanced()
    }

    fn write_table(&self, f: &mut fmt::Formatter<'_>, stats: &KillStats) -> fmt::Result {
        let Self { expected, events, rejects, .. } = self;
        let passes = stats.passes;
        writeln!(f, "{:<44}{:>14}{:>14}", "", "one pass", format!("{passes} passes"))?;
        let rows = [
            ("records in", Some(expected.lines), self.lines),
            ("out", Some(expected.kept), events.found),
            ("filtered", Some(expected.filtered), self.filtered),
            ("rejected", Some(expected.rejected), rejects.found),
            ("lost", None, events.lost + rejects.lost),
            ("duplicated", None, events.duplicated + rejects.duplicated),
            ("corrupt or unexpected", None, events.unexpected + rejects.unexpected),
        ];
        for (name, one_pass, all_passes) in rows {
            let one_pass = one_pass.map(|count| count.to_string()).unwrap_or_default();
            writeln!(f, "{name:<44}{one_pass:>14}{all_passes:>14}")?;
        }
        let balanced = if self.is_balanced() { "yes" } else { "NO" };
        writeln!(f, "{:<44}{:>28}", "in = out + filtered + rejected", balanced)?;
        let equal_passes = format!("{} of {passes} passes", self.equal_passes);
        writeln!(f, "{:<44}{equal_passes:>28}", "equal to an uninterrupted run, byte for byte")
    }
}

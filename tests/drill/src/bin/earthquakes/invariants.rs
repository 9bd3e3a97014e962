//! The table at the end of a drill.

use std::fmt;

use earthquakes::{Tally, Written};
use ratified_drill::{Findings, KillStats, RowCounts};

/// What a drill found.
#[derive(Debug, Default)]
pub(crate) struct EarthquakesFindings {
    /// The counts of one pass.
    expected: Tally,
    /// The lines that the passes report as read and as filtered.
    lines: u64,
    filtered: u64,
    events: RowCounts,
    rejects: RowCounts,
    /// The passes whose output is the expected one, byte for byte.
    equal: u64,
    /// Whether the run without kills wrote those bytes too.
    pub(crate) is_uninterrupted_exact: bool,
}

impl EarthquakesFindings {
    pub(crate) fn new(expected: Tally) -> Self {
        Self { expected, ..Self::default() }
    }

    /// Adds one pass.
    pub(crate) fn add_pass(&mut self, reported: Tally, expected: &Written, written: &Written) {
        self.lines += reported.lines;
        self.filtered += reported.filtered;
        self.events.compare_lines(&expected.events, &written.events);
        self.rejects.compare_lines(&expected.rejects, &written.rejects);
        self.equal += u64::from(written == expected);
    }

    /// Whether records in = out + filtered + rejected.
    fn is_balanced(&self) -> bool {
        self.lines == self.events.found + self.filtered + self.rejects.found
    }
}

impl Findings for EarthquakesFindings {
    fn is_exact(&self, passes: u64) -> bool {
        self.equal == passes && self.is_uninterrupted_exact && self.is_balanced()
    }

    fn write_table(&self, f: &mut fmt::Formatter<'_>, survived: &KillStats) -> fmt::Result {
        let Self { expected, events, rejects, .. } = self;
        let passes = survived.passes;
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
        for (name, one, all) in rows {
            let one = one.map(|count| count.to_string()).unwrap_or_default();
            writeln!(f, "{name:<44}{one:>14}{all:>14}")?;
        }
        let sum = if self.is_balanced() { "yes" } else { "NO" };
        writeln!(f, "{:<44}{:>28}", "in = out + filtered + rejected", sum)?;
        let equal = format!("{} of {passes} passes", self.equal);
        writeln!(f, "{:<44}{equal:>28}", "equal to an uninterrupted run, byte for byte")
    }
}

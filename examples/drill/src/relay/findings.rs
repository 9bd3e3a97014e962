//! The results of a relay's crash test.

use std::fmt;

use ratified_crash::RowCounts;

use crate::{Findings, Survived};

/// The contents of the topic and of PostgreSQL, compared with the expected ones.
#[derive(Debug, Default)]
pub struct RelayFindings {
    /// The purchases that one pass reads.
    purchases: u64,
    pub(super) topic: RowCounts,
    pub(super) tables: RowCounts,
    pub(super) fault_table: Option<String>,
}

impl RelayFindings {
    pub(super) fn new(purchases: u64) -> Self {
        Self { purchases, ..Self::default() }
    }
}

impl Findings for RelayFindings {
    const EXACT: &str = "exactly once in both places";

    fn is_exact(&self, _passes: u64) -> bool {
        self.topic.is_exact() && self.tables.is_exact()
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, survived: &Survived) -> fmt::Result {
        let Self { purchases, topic, tables, fault_table } = self;
        let passes = survived.passes;
        writeln!(f, "{:<34}{:>12}{:>12}{:>12}", "", "read", "topic", "PostgreSQL")?;
        let read = purchases * passes;
        writeln!(f, "{:<34}{read:>12}{:>12}{:>12}", format!("in {passes} passes"), topic.found, tables.found)?;
        for (name, topic, tables) in [
            ("lost", topic.lost, tables.lost),
            ("duplicated", topic.duplicated, tables.duplicated),
            ("never decided", topic.unexpected, tables.unexpected),
            ("passes out of order", topic.unequal, tables.unequal),
        ] {
            writeln!(f, "{name:<34}{:>12}{topic:>12}{tables:>12}", "")?;
        }
        f.write_str(fault_table.as_deref().unwrap_or_default())
    }
}

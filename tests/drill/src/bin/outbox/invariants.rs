//! The table at the end of a drill.

use std::fmt;

use outbox::Found;
use ratified_drill::{Findings, KillStats};

/// What a drill found.
#[derive(Debug, Clone)]
pub(crate) struct OutboxFindings {
    /// Orders of one pass.
    pub(crate) orders: u32,
    pub(crate) found: Found,
}

impl Findings for OutboxFindings {
    const EXACT: &str = "each order has its message";
    const NOT_EXACT: &str = "NOT each order has its message";

    /// Whether each order of each pass is there, and has its message.
    fn is_exact(&self, passes: u64) -> bool {
        self.found.is_exact() && u64::from(self.orders).checked_mul(passes) == u64::try_from(self.found.orders).ok()
    }

    fn write_table(&self, f: &mut fmt::Formatter<'_>, survived: &KillStats) -> fmt::Result {
        writeln!(f, "{:<26}{:>14}", "", format!("{} passes", survived.passes))?;
        write!(f, "{}", self.found)
    }
}

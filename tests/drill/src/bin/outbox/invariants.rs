//! The result of the crash test of the example `outbox`, a shop that stores each order in PostgreSQL and must publish
//! exactly one message about it. A *pass* is one run of the shop through all orders.

use std::fmt;

use outbox::Comparison;
use ratified_drill::{Findings, KillStats};

/// The results of all passes.
#[derive(Debug, Clone)]
pub(crate) struct OutboxFindings {
    /// The number of orders in one pass.
    pub(crate) orders: u32,
    /// The numbers of orders and messages, and of lost, duplicated and unexpected messages, summed over the passes.
    pub(crate) found: Comparison,
}

impl Findings for OutboxFindings {
    const EXACT: &str = "each order has its message";
    const NOT_EXACT: &str = "NOT each order has its message";

    /// Returns whether each pass stored all of its orders, and each order has its message.
    fn is_exact(&self, passes: u64) -> bool {
        let expected_orders = u64::from(self.orders).checked_mul(passes);
        let stored_orders = u64::try_from(self.found.orders).ok();
        self.found.is_exact() && expected_orders == stored_orders
    }

    fn write_table(&self, f: &mut fmt::Formatter<'_>, stats: &KillStats) -> fmt::Result {
        writeln!(f, "{:<26}{:>14}", "", format!("{} passes", stats.passes))?;
        write!(f, "{}", self.found)
    }
}

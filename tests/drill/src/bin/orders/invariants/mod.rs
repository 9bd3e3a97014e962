//! The result of the crash test of the example `orders`: checks the totals of its output, and prints them.
//!
//! The job groups purchased items into shopping baskets, and has two destinations. PostgreSQL gets each basket's sums
//! and the rejected rows. An object store ("the store") gets the items. A *pass* is one run through the whole input.
//!
//! * `expected.rs`: computes the expected output of a pass, without the job's code.
//! * `comparison.rs`: reads both destinations, and counts lost, duplicated and wrong rows.

mod comparison;
mod expected;

use std::fmt;

use orders::{AMOUNT_NAMES, Cents};
use ratified_drill::{Findings, KillStats};

pub(crate) use self::{comparison::Comparison, expected::Expected};

/// The results of all passes.
#[derive(Debug, Clone)]
pub(crate) struct OrdersFindings {
    /// The expected output of one pass.
    pub(crate) expected: Expected,
    /// The rows that the job reports as read.
    pub(crate) rows_read: u64,
    /// The totals of both destinations and their differences from `expected`, summed over the passes.
    pub(crate) comparison: Comparison,
}

impl Findings for OrdersFindings {
    const EXACT: &str = "exactly once, to the cent";

    /// Returns whether both destinations have exactly the expected rows, baskets and amounts.
    fn is_exact(&self, passes: u64) -> bool {
        let Self { expected, rows_read, comparison } = self;
        // These scale a value of one pass to all passes. An overflow gives `None`, which matches nothing.
        let scale_count = |count: u64| count.checked_mul(passes);
        let scale_cents = |cents: i64| i64::try_from(passes).ok().and_then(|passes| cents.checked_mul(passes));
        // `basket_of_line` has one entry for each item.
        let items = scale_count(expected.basket_of_line.len() as u64).and_then(|items| i64::try_from(items).ok());
        let sums = expected.totals.cents.map(scale_cents);

        let has_no_differences = comparison.lost == 0 && comparison.duplicated == 0 && comparison.wrong == 0;
        let counts_match = scale_count(expected.rows) == Some(*rows_read)
            && scale_count(expected.baskets.len() as u64) == Some(comparison.baskets)
            && scale_count(expected.rejected_lines.len() as u64) == Some(comparison.rejects);
        let totals_match = [comparison.postgres_totals, comparison.store_totals]
            .iter()
            .all(|found| items == Some(found.items) && found.cents.map(Some) == sums);
        has_no_differences && counts_match && totals_match
    }

    fn write_table(&self, f: &mut fmt::Formatter<'_>, stats: &KillStats) -> fmt::Result {
        let Self { expected, comparison, .. } = self;
        let passes = stats.passes;
        let scaled = |one_pass: u64| one_pass.saturating_mul(passes).to_string();
        let header = format!("in {passes} passes");
        writeln!(f, "{:<26}{:>14}{header:>16}{:>16}{:>16}", "", "one pass", "PostgreSQL", "store")?;
        let items = u64::try_from(expected.totals.items).unwrap_or(0);
        let count = |count: u64| count.to_string();
        let postgres = comparison.postgres_totals;
        let store = comparison.store_totals;
        // Each line has a label, the expected value of one pass, that of all passes, and the value in each destination.
        let mut lines = vec![
            ("rows in", count(expected.rows), count(self.rows_read), String::new(), String::new()),
            (
                "baskets",
                count(expected.baskets.len() as u64),
                scaled(expected.baskets.len() as u64),
                count(comparison.baskets),
                String::new(),
            ),
            ("items", count(items), scaled(items), postgres.items.to_string(), store.items.to_string()),
            (
                "rejected rows",
                count(expected.rejected_lines.len() as u64),
                scaled(expected.rejected_lines.len() as u64),
                count(comparison.rejects),
                String::new(),
            ),
        ];
        // Add a line for each of the four amounts: the sales and three kinds of discount.
        let sums = expected.totals.cents.into_iter().zip(postgres.cents.into_iter().zip(store.cents));
        for (name, (one_pass, (postgres, store))) in AMOUNT_NAMES.into_iter().zip(sums) {
            let all_passes = one_pass.saturating_mul(i64::try_from(passes).unwrap_or(i64::MAX));
            let money = |cents| Cents::new(cents).to_string();
            lines.push((name, money(one_pass), money(all_passes), money(postgres), money(store)));
        }
        for (name, one_pass, all_passes, postgres, store) in lines {
            writeln!(f, "{name:<26}{one_pass:>14}{all_passes:>16}{postgres:>16}{store:>16}")?;
        }
        for (name, value) in
            [("lost", comparison.lost), ("duplicated", comparison.duplicated), ("wrong", comparison.wrong)]
        {
            writeln!(f, "{name:<26}{:>14}{value:>16}", "")?;
        }
        let rate = self.rows_read as f64 / stats.elapsed.as_secs_f64().max(0.001);
        writeln!(f, "{:<40}{rate:>16.0}", "rows/s including recovery")
    }
}

//! Checks that both destinations have exactly the expected rows and amounts, and prints the totals.
//!
//! * `expected.rs`: computes the expected output of a pass, without the job's code.
//! * `comparison.rs`: reads both destinations, and counts lost, duplicated and wrong rows.

mod comparison;
mod expected;

use std::fmt;

use orders::{AMOUNT_NAMES, Cents};
use ratified_drill::{Findings, KillStats};

pub(crate) use self::{comparison::Comparison, expected::Expected};

/// What a drill found.
#[derive(Debug, Clone)]
pub(crate) struct OrdersFindings {
    pub(crate) expected: Expected,
    /// Rows that the passes say they have read.
    pub(crate) rows_read: u64,
    pub(crate) comparison: Comparison,
}

impl Findings for OrdersFindings {
    const EXACT: &str = "exactly once, to the cent";

    /// Whether every pass left exactly what it had to, in both places, by row, by basket and by cent.
    fn is_exact(&self, passes: u64) -> bool {
        let Self { expected, rows_read: rows, comparison: verdict } = self;
        let of_all = |one: u64| one.checked_mul(passes);
        let items = of_all(expected.basket_of_line.len() as u64).and_then(|items| i64::try_from(items).ok());
        let cents = |cents: i64| i64::try_from(passes).ok().and_then(|passes| cents.checked_mul(passes));
        let sums = expected.totals.cents.map(cents);
        let is_nothing_amiss = verdict.lost == 0 && verdict.duplicated == 0 && verdict.wrong == 0;
        is_nothing_amiss
            && of_all(expected.rows) == Some(*rows)
            && of_all(expected.baskets.len() as u64) == Some(verdict.baskets)
            && of_all(expected.rejected_lines.len() as u64) == Some(verdict.rejects)
            && [verdict.postgres_totals, verdict.store_totals]
                .iter()
                .all(|found| items == Some(found.items) && found.cents.map(Some) == sums)
    }

    fn write_table(&self, f: &mut fmt::Formatter<'_>, survived: &KillStats) -> fmt::Result {
        let Self { expected, comparison: verdict, .. } = self;
        let passes = survived.passes;
        let times = |one: u64| one.saturating_mul(passes).to_string();
        let header = format!("in {passes} passes");
        writeln!(f, "{:<26}{:>14}{header:>16}{:>16}{:>16}", "", "one pass", "PostgreSQL", "store")?;
        let all = expected.totals;
        let items = u64::try_from(all.items).unwrap_or(0);
        let count = |count: u64| count.to_string();
        let (tables, store) = (verdict.postgres_totals, verdict.store_totals);
        let mut lines = vec![
            ("rows in", count(expected.rows), count(self.rows_read), String::new(), String::new()),
            (
                "baskets",
                count(expected.baskets.len() as u64),
                times(expected.baskets.len() as u64),
                count(verdict.baskets),
                String::new(),
            ),
            ("items", count(items), times(items), tables.items.to_string(), store.items.to_string()),
            (
                "rejected rows",
                count(expected.rejected_lines.len() as u64),
                times(expected.rejected_lines.len() as u64),
                count(verdict.rejects),
                String::new(),
            ),
        ];
        let sums = all.cents.into_iter().zip(tables.cents.into_iter().zip(store.cents));
        for (name, (one, (tables, store))) in AMOUNT_NAMES.into_iter().zip(sums) {
            let all = one.saturating_mul(i64::try_from(passes).unwrap_or(i64::MAX));
            let [one, all, tables, store] = [one, all, tables, store].map(|cents| Cents::new(cents).to_string());
            lines.push((name, one, all, tables, store));
        }
        for (name, one, all, tables, store) in lines {
            writeln!(f, "{name:<26}{one:>14}{all:>16}{tables:>16}{store:>16}")?;
        }
        for (name, value) in [("lost", verdict.lost), ("duplicated", verdict.duplicated), ("wrong", verdict.wrong)] {
            writeln!(f, "{name:<26}{:>14}{value:>16}", "")?;
        }
        let rate = self.rows_read as f64 / survived.elapsed.as_secs_f64().max(0.001);
        writeln!(f, "{:<40}{rate:>16.0}", "rows/s including recovery")
    }
}

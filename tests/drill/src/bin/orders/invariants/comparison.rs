//! Compares the output of the `orders` job with the expected output, and counts lost, duplicated and wrong rows. This
//! runs after each *pass*: one run of the job through its whole input.
//!
//! Each input row is an *item*, and a *basket* is the items of one purchase. PostgreSQL (`Tables`) must have each
//! basket and each rejected row exactly once. The object store (`Lake`, or "the store") must have each item exactly
//! once. In both, each basket's amounts must equal the expected sums.

use std::{collections::HashMap, hash::Hash};

use orders::{Lake, Tables, VisibleError};
use ratified_drill::Difference;

use super::expected::{Expected, Totals};

/// The totals of the stored output, and its differences from the expected output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Comparison {
    /// The number of baskets in PostgreSQL.
    pub(crate) baskets: u64,
    /// The number of rejected rows in PostgreSQL.
    pub(crate) rejects: u64,
    /// Sums over the baskets in PostgreSQL.
    pub(crate) postgres_totals: Totals,
    /// Sums over the items in the store.
    pub(crate) store_totals: Totals,
    /// Baskets, items and rejected rows that are missing.
    pub(crate) lost: u64,
    /// Their surplus copies.
    pub(crate) duplicated: u64,
    /// Rows that are not in the input, and baskets with a wrong item count or amount.
    pub(crate) wrong: u64,
}

impl Comparison {
    /// Reads both destinations, and compares them with the expected output of one pass.
    pub(crate) async fn read_and_compare(
        tables: &Tables,
        lake: &Lake,
        expected: &Expected,
    ) -> Result<Self, VisibleError> {
        // Read the baskets and the rejected rows from PostgreSQL, and then the items from the object store.
        // `comparison` collects the totals, and `found` collects the individual rows. `cents` has an item's or a
        // basket's four amounts: the sales and three kinds of discount.
        let mut comparison = Self::default();
        let mut found = StoredRows::default();
        tables
            .each_basket(|sums| {
                comparison.baskets += 1;
                let cents = sums.amounts.to_cents();
                comparison.postgres_totals.items += sums.items;
                for (sum, cents) in comparison.postgres_totals.cents.iter_mut().zip(cents) {
                    *sum += cents;
                }
                found.add_basket(sums.basket, Totals { items: sums.items, cents });
            })
            .await
            .map_err(VisibleError::Tables)?;
        tables
            .each_reject(|(line, _)| {
                comparison.rejects += 1;
                found.rejects.push(u64::try_from(line).unwrap_or(0));
            })
            .await
            .map_err(VisibleError::Tables)?;
        lake.each_item(|item| {
            let cents = item.amounts.to_cents();
            comparison.store_totals.add_item(cents);
            found.add_item(item.line, item.basket_id, cents);
        })
        .await?;
        comparison.count_differences(&found, expected);
        Ok(comparison)
    }

    fn count_differences(&mut self, found: &StoredRows, expected: &Expected) {
        let rejected_lines: Vec<_> = expected.rejected_lines.iter().copied().collect();
        self.compare(&rejected_lines, &found.rejects);
        let baskets: Vec<_> = expected.baskets.keys().copied().collect();
        self.compare(&baskets, &found.baskets);
        let items: Vec<_> = expected.basket_of_line.iter().map(|(line, basket)| (*line, *basket)).collect();
        self.compare(&items, &found.items);
        // Check each basket's sums. A lost or duplicated row would make them wrong too, but it is already counted
        // above. The first check therefore applies only if PostgreSQL has exactly one copy of the basket. The second
        // applies only if the object store has the right number of its items.
        for (basket, correct) in &expected.baskets {
            if let Some([sums]) = found.postgres_sums.get(basket).map(Vec::as_slice)
                && sums != correct
            {
                self.wrong += 1;
            }
            if let Some(sums) = found.store_sums.get(basket)
                && sums.items == correct.items
                && sums != correct
            {
                self.wrong += 1;
            }
        }
    }

    /// Adds the differences between two lists of keys, in any order.
    fn compare<K: Hash + Eq>(&mut self, expected: &[K], found: &[K]) {
        let Difference { lost, duplicated, unexpected } = Difference::between(expected, found);
        self.lost += lost.len() as u64;
        self.duplicated += duplicated.len() as u64;
        self.wrong += unexpected.len() as u64;
    }

    /// Returns the sum of two results.
    #[must_use]
    pub(crate) fn plus(self, other: Self) -> Self {
        let sum = |a: Totals, b: Totals| Totals {
            items: a.items + b.items,
            cents: std::array::from_fn(|index| a.cents.get(index).zip(b.cents.get(index)).map_or(0, |(a, b)| a + b)),
        };
        Self {
            baskets: self.baskets + other.baskets,
            rejects: self.rejects + other.rejects,
            postgres_totals: sum(self.postgres_totals, other.postgres_totals),
            store_totals: sum(self.store_totals, other.store_totals),
            lost: self.lost + other.lost,
            duplicated: self.duplicated + other.duplicated,
            wrong: self.wrong + other.wrong,
        }
    }
}

/// The rows that were read from both destinations, including duplicates.
#[derive(Debug, Default)]
struct StoredRows {
    /// The id of each basket in PostgreSQL.
    baskets: Vec<i64>,
    /// The sums of each copy of a basket in PostgreSQL, by basket id.
    postgres_sums: HashMap<i64, Vec<Totals>>,
    /// The input line and the basket id of each item in the store.
    items: Vec<(u64, i64)>,
    /// The sums over the items in the store, by basket id.
    store_sums: HashMap<i64, Totals>,
    /// The input line of each rejected row in PostgreSQL.
    rejects: Vec<u64>,
}

impl StoredRows {
    fn add_basket(&mut self, basket: i64, sums: Totals) {
        self.baskets.push(basket);
        self.postgres_sums.entry(basket).or_default().push(sums);
    }

    fn add_item(&mut self, line: u64, basket: i64, cents: [i64; 4]) {
        self.items.push((line, basket));
        self.store_sums.entry(basket).or_default().add_item(cents);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expected() -> Expected {
        let mut expected = Expected::default();
        // Lines 2 and 3 form basket 1, line 4 is rejected, and line 5 is basket 2. Only the first amount is used.
        for (line, basket, cents) in [(2, 1, 50), (3, 1, 25), (5, 2, 99)] {
            expected.basket_of_line.insert(line, basket);
            expected.baskets.entry(basket).or_default().add_item([cents, 0, 0, 0]);
        }
        expected.rejected_lines.insert(4);
        expected
    }

    /// Returns `(lost, duplicated, wrong)` for this output. An item is `(line, basket id, cents)`, a basket is
    /// `(id, item count, cents)`, and a rejected row is its line.
    fn differences(items: &[(u64, i64, i64)], baskets: &[(i64, i64, i64)], rejects: &[u64]) -> (u64, u64, u64) {
        let mut found = StoredRows::default();
        for (line, basket, cents) in items {
            found.add_item(*line, *basket, [*cents, 0, 0, 0]);
        }
        for (basket, items, cents) in baskets {
            found.add_basket(*basket, Totals { items: *items, cents: [*cents, 0, 0, 0] });
        }
        for line in rejects {
            found.rejects.push(*line);
        }
        let mut comparison = Comparison::default();
        comparison.count_differences(&found, &expected());
        (comparison.lost, comparison.duplicated, comparison.wrong)
    }

    /// The correct items for `expected()`, as `(line, basket id, cents)`.
    const ITEMS: [(u64, i64, i64); 3] = [(2, 1, 50), (3, 1, 25), (5, 2, 99)];
    /// The correct baskets, as `(id, item count, cents)`.
    const BASKETS: [(i64, i64, i64); 2] = [(1, 2, 75), (2, 1, 99)];

    #[test]
    fn a_complete_output_has_no_differences() {
        assert_eq!(differences(&ITEMS, &BASKETS, &[4]), (0, 0, 0));
    }

    #[test]
    fn lost_duplicated_and_wrong_rows_are_counted_separately() {
        assert_eq!(differences(&ITEMS[..2], &BASKETS, &[4]), (1, 0, 0), "an item is missing");
        assert_eq!(differences(&ITEMS, &BASKETS[..1], &[4]), (1, 0, 0), "a basket is missing");
        assert_eq!(differences(&ITEMS, &BASKETS, &[]), (1, 0, 0), "a rejected row is missing");
        assert_eq!(differences(&[&ITEMS[..], &ITEMS[..1]].concat(), &BASKETS, &[4]), (0, 1, 0), "an item twice");
        assert_eq!(
            differences(&ITEMS, &[&BASKETS[..], &BASKETS[..]].concat(), &[4, 4]),
            (0, 3, 0),
            "baskets and row twice"
        );
        assert_eq!(differences(&ITEMS, &[(1, 2, 74), (2, 1, 99)], &[4]), (0, 0, 1), "a cent is missing in PostgreSQL");
        assert_eq!(differences(&ITEMS, &[(1, 1, 75), (2, 1, 99)], &[4]), (0, 0, 1), "a basket of fewer items");
        let store = [(2, 1, 51), ITEMS[1], ITEMS[2]];
        assert_eq!(differences(&store, &BASKETS, &[4]), (0, 0, 1), "an extra cent in the store");
        assert_eq!(
            differences(&ITEMS, &[BASKETS[0], BASKETS[1], (9, 1, 1)], &[4, 9]),
            (0, 0, 2),
            "rows that are not in the input"
        );
    }
}

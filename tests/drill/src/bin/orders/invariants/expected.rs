//! What must be there, worked out without anything of the job: no CSV reader, no amounts, no baskets of its own.

use std::collections::{BTreeSet, HashMap};

use crate::faults::malformed_input::MalformedInput;

/// The columns of a row.
const COLUMNS: usize = 11;

/// What is known of a basket: how many items it has, and its four sums in cents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Totals {
    pub(crate) items: i64,
    pub(crate) cents: [i64; 4],
}

impl Totals {
    pub(crate) fn add_item(&mut self, cents: [i64; 4]) {
        self.items += 1;
        for (sum, cents) in self.cents.iter_mut().zip(cents) {
            *sum += cents;
        }
    }
}

/// What one pass must leave.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expected {
    pub(crate) rows: u64,
    pub(crate) baskets: HashMap<i64, Totals>,
    /// The basket of each line.
    pub(crate) basket_of_line: HashMap<u64, i64>,
    pub(crate) rejected_lines: BTreeSet<u64>,
    pub(crate) totals: Totals,
}

impl Expected {
    /// Of this file; `None` if the original is no file of whole, sound rows.
    pub(crate) fn from_input(damaged: &MalformedInput) -> Option<Self> {
        let mut expected = Self { rejected_lines: damaged.malformed_lines.clone(), ..Self::default() };
        let lines = damaged.bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        for (line, number) in lines.zip(1_u64..).skip(1) {
            expected.rows += 1;
            if damaged.malformed_lines.contains(&number) {
                continue;
            }
            let line = std::str::from_utf8(line).ok()?;
            let fields: Vec<&str> = line.split(',').collect();
            if fields.len() != COLUMNS {
                return None;
            }
            let basket = fields.get(2)?.parse().ok()?;
            let mut cents = [0; 4];
            for (cents, field) in cents.iter_mut().zip(fields.get(5..9)?) {
                // Every amount of the file has two places.
                *cents = field.replace('.', "").parse().ok()?;
            }
            expected.baskets.entry(basket).or_default().add_item(cents);
            expected.basket_of_line.insert(number, basket);
            expected.totals.add_item(cents);
        }
        Some(expected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::malformed_input::insert_malformed_rows;

    /// Counted and summed up with awk over examples/data/transactions.csv.
    const ROWS: u64 = 2000;
    const BASKETS: usize = 202;
    const CENTS: [i64; 4] = [576_673, 109_567, 1_505, 165];

    #[test]
    fn what_is_expected_of_the_extract_is_what_awk_says() {
        let file = include_bytes!("../../../../../../examples/data/transactions.csv");
        for seed in [1, 2] {
            let damaged = insert_malformed_rows(file, seed);
            let expected = Expected::from_input(&damaged).unwrap();
            assert_eq!(expected.rows, ROWS + damaged.malformed_lines.len() as u64);
            assert!((140..=280).contains(&damaged.malformed_lines.len()), "{}", damaged.malformed_lines.len());
            assert_eq!((expected.baskets.len(), expected.basket_of_line.len()), (BASKETS, 2000));
            assert_eq!(expected.totals, Totals { items: 2000, cents: CENTS });
        }
    }
}

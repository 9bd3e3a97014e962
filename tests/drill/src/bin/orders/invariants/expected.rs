//! Computes the expected output from the input file. It uses none of the job's code for CSV, amounts or shopping
//! baskets, so that a bug there cannot hide itself.
//!
//! Each row is one purchased item, and a *basket* is the items of one purchase. Column 2, counted from 0, is the
//! basket's id, and columns 5 to 8 are the four amounts.

use std::collections::{BTreeSet, HashMap};

use crate::faults::malformed_input::MalformedInput;

/// The number of columns in a row.
const COLUMNS: usize = 11;

/// The number of items in a basket, or in several, and their sums.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Totals {
    pub(crate) items: i64,
    /// The sales and the three kinds of discount, in the order of `orders::AMOUNT_NAMES`.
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

/// The expected output of one run through the input.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expected {
    /// The number of input rows, including the malformed ones.
    pub(crate) rows: u64,
    /// The totals of each basket, by its id.
    pub(crate) baskets: HashMap<i64, Totals>,
    /// The basket id of each valid row, by line number.
    pub(crate) basket_of_line: HashMap<u64, i64>,
    pub(crate) rejected_lines: BTreeSet<u64>,
    /// The totals of all baskets.
    pub(crate) totals: Totals,
}

impl Expected {
    /// Computes the expected output. Returns `None` if a row of the original file is invalid.
    pub(crate) fn from_input(input: &MalformedInput) -> Option<Self> {
        let mut expected = Self { rejected_lines: input.malformed_lines.clone(), ..Self::default() };
        let lines = input.bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        // Line 1 is the header.
        for (line, number) in lines.zip(1_u64..).skip(1) {
            expected.rows += 1;
            if input.malformed_lines.contains(&number) {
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
                // Every amount in the file has two decimal places.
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

    /// These three values were computed with awk from examples/data/transactions.csv.
    const ROWS: u64 = 2000;
    const BASKETS: usize = 202;
    const CENTS: [i64; 4] = [576_673, 109_567, 1_505, 165];

    #[test]
    fn expected_totals_of_the_sample_file_match_awk() {
        let file = include_bytes!("../../../../../../examples/data/transactions.csv");
        for seed in [1, 2] {
            let input = insert_malformed_rows(file, seed);
            let expected = Expected::from_input(&input).unwrap();
            assert_eq!(expected.rows, ROWS + input.malformed_lines.len() as u64);
            // On average, one bad row is added per 10.5 rows and one per 15 baskets, which gives about 200.
            assert!((140..=280).contains(&input.malformed_lines.len()), "{}", input.malformed_lines.len());
            // The added rows must not change the baskets, the number of valid rows or the sums.
            assert_eq!((expected.baskets.len(), expected.basket_of_line.len()), (BASKETS, 2000));
            assert_eq!(expected.totals, Totals { items: 2000, cents: CENTS });
        }
    }
}

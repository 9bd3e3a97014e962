//! The comparison of an output with the expected rows.

use std::{collections::HashMap, hash::Hash};

/// The rows in which an output differs from the expected one, regardless of their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference<'a, T> {
    /// Expected rows that are missing.
    pub lost: Vec<&'a T>,
    /// Each surplus copy of an expected row.
    pub duplicated: Vec<&'a T>,
    /// Rows that are not expected at all, such as torn or uncommitted ones.
    pub unexpected: Vec<&'a T>,
}

impl<'a, T: Eq + Hash> Difference<'a, T> {
    /// Compares two lists. A row may be expected more than once.
    pub fn between(expected: &'a [T], found: &'a [T]) -> Self {
        let mut missing: HashMap<&T, u64> = HashMap::new();
        for row in expected {
            *missing.entry(row).or_default() += 1;
        }
        let mut difference = Self { lost: Vec::new(), duplicated: Vec::new(), unexpected: Vec::new() };
        for row in found {
            match missing.get_mut(row) {
                None => difference.unexpected.push(row),
                Some(0) => difference.duplicated.push(row),
                Some(copies) => *copies -= 1,
            }
        }
        for row in expected {
            if let Some(copies @ 1..) = missing.get_mut(row) {
                *copies -= 1;
                difference.lost.push(row);
            }
        }
        difference
    }
}

/// The totals of any number of comparisons.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowCounts {
    /// All rows of the outputs.
    pub found: u64,
    /// See [`Difference::lost`].
    pub lost: u64,
    /// See [`Difference::duplicated`].
    pub duplicated: u64,
    /// See [`Difference::unexpected`].
    pub unexpected: u64,
    /// The outputs that differed in any way, including their order.
    pub unequal: u64,
}

impl RowCounts {
    /// Adds one comparison.
    pub fn compare<T: Eq + Hash>(&mut self, expected: &[T], found: &[T]) {
        let difference = Difference::between(expected, found);
        self.found += found.len() as u64;
        self.lost += difference.lost.len() as u64;
        self.duplicated += difference.duplicated.len() as u64;
        self.unexpected += difference.unexpected.len() as u64;
        self.unequal += u64::from(expected != found);
    }

    /// Adds a comparison of two texts, line by line. Equal lines imply equal bytes.
    pub fn compare_lines(&mut self, expected: &[u8], found: &[u8]) {
        self.compare(&lines(expected), &lines(found));
    }

    /// Whether every output had exactly the expected rows, in order.
    pub fn is_exact(&self) -> bool {
        self.unequal == 0
    }
}

fn lines(text: &[u8]) -> Vec<&[u8]> {
    text.split_inclusive(|byte| *byte == b'\n').collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_duplicated_torn_and_misplaced_lines_are_counted_separately() {
        let count = |found: &str| {
            let mut counts = RowCounts::default();
            counts.compare_lines(b"a\nb\nc\n", found.as_bytes());
            (counts.found, counts.lost, counts.duplicated, counts.unexpected, counts.is_exact())
        };
        assert_eq!(count("a\nb\nc\n"), (3, 0, 0, 0, true));
        assert_eq!(count("a\nc\n"), (2, 1, 0, 0, false));
        assert_eq!(count("a\nb\nc\nb\nb\n"), (5, 0, 2, 0, false));
        assert_eq!(count("a\nb\nc"), (3, 1, 0, 1, false));
        assert_eq!(count("b\na\nc\n"), (3, 0, 0, 0, false));
    }

    #[test]
    fn a_row_that_is_expected_twice_must_be_found_twice() {
        assert_eq!(Difference::between(&[1, 1, 2], &[2, 1]).lost, [&1]);
        assert_eq!(Difference::between(&[1, 1, 2], &[1, 1, 2, 1]).duplicated, [&1]);
    }

    #[test]
    fn an_exact_output_does_not_hide_an_earlier_difference() {
        let mut counts = RowCounts::default();
        counts.compare(&[1, 2], &[1]);
        counts.compare(&[1, 2], &[1, 2]);
        assert_eq!(counts, RowCounts { found: 3, lost: 1, unequal: 1, ..RowCounts::default() });
    }
}

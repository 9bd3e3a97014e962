//! Checks the output of a job that reads the numbers 0, 1, 2 and so on, and must publish each one once, on its own
//! line.
//!
//! The job rejects some numbers, and publishes those separately as *dead letters*.

use ratified_drill::RowCounts;

/// The result of checking the output of one job, or of several.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OutputCounts {
    /// The published records, including dead letters.
    pub(crate) records: u64,
    pub(crate) dead_letters: u64,
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    /// Temporary failures after which a job reopened.
    pub(crate) restarts: u64,
}

impl OutputCounts {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            records: self.records + other.records,
            dead_letters: self.dead_letters + other.dead_letters,
            lost: self.lost + other.lost,
            duplicated: self.duplicated + other.duplicated,
            restarts: self.restarts + other.restarts,
        }
    }
}

/// Compares published lines with the expected numbers, each of which must occur once. Any other line counts as a
/// duplicate.
pub(crate) fn compare_output(expected: impl Iterator<Item = u64>, published: &str) -> OutputCounts {
    let expected: String = expected.map(|number| format!("{number}\n")).collect();
    let mut rows = RowCounts::default();
    rows.compare_lines(expected.as_bytes(), published.as_bytes());
    OutputCounts {
        records: rows.found,
        lost: rows.lost,
        duplicated: rows.duplicated + rows.unexpected,
        ..OutputCounts::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_numbers_count_as_lost_and_extra_ones_as_duplicated() {
        // Returns `(records, lost, duplicated)` for a job that has read the numbers below `end`.
        let found = |end, published| {
            let OutputCounts { records, lost, duplicated, .. } = compare_output(0..end, published);
            (records, lost, duplicated)
        };
        assert_eq!(found(3, "0\n1\n2\n"), (3, 0, 0));
        // 2 is lost, and 1 is duplicated.
        assert_eq!(found(4, "0\n1\n1\n3\n"), (4, 1, 1));
        // The job has read only 0 and 1, so the extra line counts as a duplicate.
        assert_eq!(found(2, "0\n1\n2\n"), (3, 0, 1), "the job never committed the last number");
    }
}

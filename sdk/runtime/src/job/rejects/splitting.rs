//! Finds the rejected row of a record that holds many.
//!
//! A rejection returns the job to its last commit. Smaller checkpoints then commit most of the valid rows as batches.
//! Once the rejected row is near, the source returns one row per record, and the usual search applies.

/// Up to this many rows are read singly instead of being narrowed further.
const MAX_SINGLE_ROWS: u64 = 32 * 1024;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::job) enum Splitting {
    /// The source cannot split its records.
    #[default]
    Unsupported,
    Batches {
        /// The rows that end a checkpoint.
        max_rows: u64,
        /// The rows of the checkpoint that was rejected since the last commit.
        rejected_rows: u64,
    },
    Rows,
}

impl Splitting {
    pub(super) const BATCHES: Self = Self::Batches { max_rows: u64::MAX, rejected_rows: u64::MAX };

    pub(in crate::job) const fn is_batched(self) -> bool {
        matches!(self, Self::Batches { .. })
    }

    pub(super) const fn rejected(self, rows: u64) -> Self {
        match self {
            // A batch cannot be cut by a checkpoint, so a smaller limit may have had no effect.
            Self::Batches { rejected_rows, .. } if rows <= MAX_SINGLE_ROWS || rows >= rejected_rows => Self::Rows,
            Self::Batches { .. } => Self::Batches { max_rows: rows / 4, rejected_rows: rows },
            other => other,
        }
    }

    pub(super) const fn committed(self) -> Self {
        match self {
            Self::Batches { max_rows, .. } => {
                Self::Batches { max_rows: max_rows.saturating_mul(2), rejected_rows: u64::MAX }
            }
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_row_is_approached_in_few_commits_whatever_the_batch_size() {
        for (batch, bad_row) in [(2000, 0), (2000, 499_999), (2000, 999_999), (1, 777_777), (300_000, 650_000)] {
            let mut state = Splitting::BATCHES;
            let mut committed = 0;
            let mut attempts = 0;
            while let Splitting::Batches { max_rows, .. } = state {
                let rows = max_rows.min(1_000_000).next_multiple_of(batch);
                (state, committed) = match committed + rows > bad_row {
                    true => (state.rejected(rows), committed),
                    false => (state.committed(), committed + rows),
                };
                attempts += 1;
                assert!(attempts <= 25, "{batch} {bad_row}");
            }
            assert!(bad_row - committed < MAX_SINGLE_ROWS.max(batch), "{batch} {bad_row} {committed}");
        }
    }
}

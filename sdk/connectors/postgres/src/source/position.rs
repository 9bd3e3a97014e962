//! The stored position. New fields need a default; an incompatible change needs a new version.

use ratified_runtime::author::Version;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Late rows are detected among at least this many of the newest rows.
const WINDOW_ROWS: i64 = 1000;

/// The position after a row of a query. It also identifies the query and its tables, so that a change is detected.
/// Two positions are equal if they have the same values in the same query.
#[derive(Debug, Clone, Default, Eq, Serialize, Deserialize)]
pub struct PostgresPosition {
    #[serde(default)]
    version: Version<1>,
    /// The first position column of the last row read, as text in UTC and ISO style. `None` before the first row.
    pub after: Option<String>,
    /// The other position columns.
    #[serde(default)]
    then: Vec<String>,
    /// A hash of that row.
    #[serde(default)]
    pub(super) row: i64,
    /// Zero in positions of release 8c024a7.
    #[serde(default)]
    pub(super) origin: Origin,
    /// Absent in positions of releases up to 35a2bae.
    #[serde(default)]
    pub(super) evidence: Option<Evidence>,
    #[serde(default)]
    pub(super) window: Window,
}

/// The remaining fields depend on when, and in which batches, the rows were read.
impl PartialEq for PostgresPosition {
    fn eq(&self, other: &Self) -> bool {
        (&self.after, &self.then, self.origin.query) == (&other.after, &other.then, other.origin.query)
    }
}

/// Digests of the query with its position columns, and of the files that hold its tables.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) query: u64,
    pub(super) files: u64,
}

/// Distinguishes a harmless change of the [`Origin`] from a replacement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Evidence {
    /// A digest of the query without comments and layout.
    pub(super) query: u64,
    /// A digest of the parts of the query that decide its rows. Absent in positions of releases up to 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rows: Option<u64>,
    /// A digest of the table OIDs, with partitions counted as their root.
    pub(super) tables: u64,
    /// Every transaction with an older id had ended.
    pub(super) horizon: i64,
    /// The number of columns in the row hash.
    pub(super) columns: usize,
    pub(super) time_zone: String,
    pub(super) date_style: String,
}

/// Counts the rows read since a recent position. If the query later has more rows in that range, some were skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Window {
    pub(super) start: Mark,
    /// Replaces `start` once `WINDOW_ROWS` rows have been read after it.
    next_start: Mark,
    end: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) values: Vec<String>,
    pub(super) rows_since: i64,
}

impl PostgresPosition {
    /// The text of each position column; empty before the first row.
    pub(super) fn values(&self) -> Vec<String> {
        self.after.iter().flat_map(|first| [first].into_iter().chain(&self.then)).cloned().collect()
    }

    /// False for a position of an older release, or one whose `after` was edited.
    pub(super) fn has_window(&self) -> bool {
        self.window.end == self.values()
    }

    pub(super) fn restart_window(&mut self) {
        let start = Mark { values: self.values(), rows_since: 0 };
        self.window = Window { next_start: start.clone(), start, end: self.values() };
    }

    pub(super) fn advance(&mut self, values: Vec<String>, hash: i64, rows: usize) {
        let Window { start, next_start, end } = &mut self.window;
        for mark in [&mut *start, &mut *next_start] {
            mark.rows_since = mark.rows_since.saturating_add_unsigned(rows as u64);
        }
        if next_start.rows_since >= WINDOW_ROWS {
            *start = std::mem::replace(next_start, Mark { values: values.clone(), rows_since: 0 });
        }
        end.clone_from(&values);
        let mut values = values.into_iter();
        self.after = values.next();
        self.then = values.collect();
        self.row = hash;
    }
}

pub(super) fn digest(texts: &[&str]) -> u64 {
    let mut hasher = Sha256::new();
    for text in texts {
        hasher.update((text.len() as u64).to_le_bytes());
        hasher.update(text);
    }
    let hash: [u8; 32] = hasher.finalize().into();
    hash.first_chunk().copied().map_or(0, u64::from_le_bytes)
}

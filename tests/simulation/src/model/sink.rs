//! The simulated destination of the jobs. A job stages rows under a transaction, and a commit makes them visible.
//!
//! The sink never loses data. It counts how often each row becomes visible, so that the invariants can detect lost and
//! duplicated records.

use std::collections::{BTreeMap, BTreeSet};

use ratified_protocol::{ClientName, TxnId};

use crate::invariants::TxnKey;

/// One source record, identified by its position in the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row {
    /// The job that reads the record. Engine jobs are numbered from 0, and self-checkpointing jobs from 100.
    pub job: u64,
    /// The source partition.
    pub partition: u64,
    /// The offset in that partition.
    pub index: u64,
}

/// The result of a successful commit in the sink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitResult {
    /// This call made the rows visible.
    Published,
    /// An earlier call made the rows visible, as its commit marker proves.
    AlreadyPublished,
}

/// The rows and commit markers of all jobs.
#[derive(Debug, Default)]
pub struct Sink {
    /// Rows that are written but not yet visible.
    staged: BTreeMap<TxnKey, Vec<Row>>,
    /// The committed transactions. A marker makes a repeated commit harmless.
    markers: BTreeSet<TxnKey>,
    /// How often each row was published.
    visible: BTreeMap<Row, u64>,
}

impl Sink {
    /// Stages rows under a transaction. They stay invisible until it commits.
    pub fn write(&mut self, key: &TxnKey, rows: &[Row]) {
        self.staged.entry(key.clone()).or_default().extend_from_slice(rows);
    }

    /// Makes a transaction's rows visible, unless they already are.
    ///
    /// # Errors
    /// Fails if the transaction is neither staged nor committed, which means that its rows are lost.
    pub fn commit(&mut self, key: &TxnKey) -> Result<CommitResult, String> {
        if self.markers.contains(key) {
            return Ok(CommitResult::AlreadyPublished);
        }
        let rows = self.staged.remove(key).ok_or_else(|| format!("{key:?} is not staged"))?;
        self.markers.insert(key.clone());
        for row in rows {
            *self.visible.entry(row).or_default() += 1;
        }
        Ok(CommitResult::Published)
    }

    /// Removes a transaction's staged rows.
    ///
    /// # Errors
    /// Fails if the transaction is already committed.
    pub fn abort(&mut self, key: &TxnKey) -> Result<(), String> {
        if self.markers.contains(key) {
            return Err(format!("a visible transaction is aborted: {key:?}"));
        }
        self.staged.remove(key);
        Ok(())
    }

    /// Returns the client's transactions that have staged rows.
    pub fn staged(&self, client: &ClientName) -> Vec<TxnId> {
        self.staged.keys().filter(|(name, _)| name == client).map(|(_, id)| *id).collect()
    }

    /// Returns the client's committed transactions.
    pub fn visible(&self, client: &ClientName) -> Vec<TxnId> {
        self.markers.iter().filter(|(name, _)| name == client).map(|(_, id)| *id).collect()
    }

    /// Returns a row that is visible more than once, if there is one.
    pub fn find_duplicate(&self) -> Option<Row> {
        self.visible.iter().find(|(_, times)| **times > 1).map(|(row, _)| *row)
    }

    /// Returns how many copies of a row are visible.
    pub fn visible_count(&self, row: Row) -> u64 {
        self.visible.get(&row).copied().unwrap_or_default()
    }
}

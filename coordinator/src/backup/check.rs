//! Whether a coordinator would start on a store, and whether everything in it agrees.

use std::path::Path;

use ratified_core::{Limits, check_invariants};
use ratified_protocol::StoreId;

use super::read::{RecordMap, read_records};
use crate::{
    clock::SystemClock,
    store::{Batch, Claim, Store, StoreError, Visit, codec::Decoder},
    writer::{self, BatchCapacity, LoadError, RandomIds},
};

/// Most findings that are told: one cause can have many.
const MAX_FINDINGS: usize = 100;
const RESTORE: &str = "restore a backup";
const REPORT: &str = "a coordinator wrote inconsistent records; restore a backup and report the bug";

/// A problem found by [`check`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// What is wrong, and where.
    pub problem: String,
    /// What to do.
    pub remedy: &'static str,
}

/// The result of [`check`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckReport {
    /// The store's id, if it could be read.
    pub store: Option<StoreId>,
    /// How many records it has.
    pub records: u64,
    /// Empty if a coordinator can start on the store.
    pub findings: Vec<Finding>,
}

/// Validates the checksums, mark, records and invariants of a backup or a data directory, without modifying it.
///
/// # Errors
/// The path cannot be read, is in use, needs migration, or is not a store.
pub fn check(path: &Path) -> Result<CheckReport, StoreError> {
    match read_records(path) {
        Ok(map) => Ok(check_records(map)),
        Err(error @ (StoreError::Damaged { .. } | StoreError::Missing { .. })) => {
            let finding = Finding { problem: error.to_string(), remedy: RESTORE };
            Ok(CheckReport { store: None, records: 0, findings: vec![finding] })
        }
        Err(error) => Err(error),
    }
}

/// Checks what a store holds.
pub(crate) fn check_records(map: RecordMap) -> CheckReport {
    let mut decoder = Decoder::default();
    let unreadable = map.iter().filter_map(|(key, value)| decoder.decode(key, value).err());
    let findings: Vec<_> =
        unreadable.take(MAX_FINDINGS).map(|e| Finding { problem: e.to_string(), remedy: RESTORE }).collect();
    let mut checked = CheckReport { store: None, records: map.len() as u64, findings };
    if checked.findings.is_empty() {
        match load(map) {
            Ok(store) => checked.store = Some(store),
            Err(finding) => checked.findings.push(finding),
        }
    }
    checked
}

/// Loads it as a coordinator would, but for what that writes.
fn load(map: RecordMap) -> Result<StoreId, Finding> {
    let (clock, room) = (SystemClock::new(), BatchCapacity { requests: 1, bytes: 1 });
    let loaded = writer::load(&mut Unwritten(map), Limits::default(), room, &clock, RandomIds::generate());
    let loaded = loaded.map_err(|error| match error {
        LoadError::Store(error) => Finding { problem: error.to_string(), remedy: RESTORE },
        LoadError::Recovery(error) => Finding { problem: error.to_string(), remedy: REPORT },
    })?;
    check_invariants(loaded.pipeline.machine()).map_err(|problem| Finding { problem, remedy: REPORT })?;
    // The load that was just tried is none.
    let tried = loaded.history.store_id();
    Ok(StoreId::new(tried.cluster_id(), tried.max_load_count().saturating_sub(1)))
}

/// What was read, and nothing that is written.
struct Unwritten(RecordMap);

impl Store for Unwritten {
    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        std::mem::take(&mut self.0).iter().try_for_each(|(key, value)| visit(key, value))
    }

    fn write(&mut self, _claim: Claim, _batch: Batch) -> Result<(), StoreError> {
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        Ok(())
    }
}

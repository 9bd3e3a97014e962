//! Checks a backup or a data directory without changing it. This implements `ratifyd check-store`.
//!
//! 1. Read all records, which verifies their checksums.
//! 2. Decode each record.
//! 3. Load the records as a starting coordinator would, and check the state machine's invariants.
//!
//! Restores and migrations run the same check on the store that they create.

use std::path::Path;

use ratified_core::{Limits, check_invariants};
use ratified_protocol::StoreId;

use super::read::{RecordMap, read_records};
use crate::{
    clock::SystemClock,
    store::{Batch, Claim, Store, StoreError, Visit, codec::Decoder},
    writer::{self, BatchCapacity, LoadError, RandomIds},
};

/// The maximum number of findings in a report. One cause can damage many records.
const MAX_FINDINGS: usize = 100;
/// The remedy for damaged data.
const RESTORE_BACKUP: &str = "restore a backup";
/// The remedy for records that are intact but contradict each other.
const REPORT_BUG: &str = "a coordinator wrote inconsistent records; restore a backup and report the bug";

/// A problem found by [`check_store`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// A description of the problem and its location.
    pub problem: String,
    /// The action that the operator should take.
    pub remedy: &'static str,
}

/// The result of [`check_store`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckReport {
    /// The store's id, if it could be read.
    pub store: Option<StoreId>,
    /// The number of records in the store.
    pub records: u64,
    /// The problems found. If there are none, a coordinator can start on the store.
    pub findings: Vec<Finding>,
}

/// Validates the checksums, records and invariants of a backup or a data directory, without modifying it.
///
/// A data directory has a `MARK` file, which records a batch that is known to be synced. The directory's log must
/// contain that batch, or it has lost writes.
///
/// # Errors
/// Fails if the path cannot be read, is in use, needs migration, or is not a store. Damage is reported as a finding.
pub fn check_store(path: &Path) -> Result<CheckReport, StoreError> {
    match read_records(path) {
        Ok(records) => Ok(check_records(records)),
        Err(error @ (StoreError::Damaged { .. } | StoreError::Missing { .. })) => {
            let finding = Finding { problem: error.to_string(), remedy: RESTORE_BACKUP };
            Ok(CheckReport { store: None, records: 0, findings: vec![finding] })
        }
        Err(error) => Err(error),
    }
}

/// Checks that all of a store's records can be decoded, and that they are consistent.
pub(crate) fn check_records(records: RecordMap) -> CheckReport {
    let mut decoder = Decoder::default();
    let decode_errors = records.iter().filter_map(|(key, value)| decoder.decode(key, value).err());
    let findings: Vec<_> = decode_errors
        .take(MAX_FINDINGS)
        .map(|error| Finding { problem: error.to_string(), remedy: RESTORE_BACKUP })
        .collect();
    let mut report = CheckReport { store: None, records: records.len() as u64, findings };
    if report.findings.is_empty() {
        match trial_load(records) {
            Ok(store) => report.store = Some(store),
            Err(finding) => report.findings.push(finding),
        }
    }
    report
}

/// Loads the records as a starting coordinator would, but writes nothing. Returns the store's id.
fn trial_load(records: RecordMap) -> Result<StoreId, Finding> {
    let clock = SystemClock::new();
    // No request is served, so the batch capacity does not matter.
    let capacity = BatchCapacity { requests: 1, bytes: 1 };
    let loaded = writer::load(&mut DryRunStore(records), Limits::default(), capacity, &clock, RandomIds::generate());
    let loaded = loaded.map_err(|error| match error {
        LoadError::Store(error) => Finding { problem: error.to_string(), remedy: RESTORE_BACKUP },
        LoadError::Recovery(error) => Finding { problem: error.to_string(), remedy: REPORT_BUG },
    })?;
    check_invariants(loaded.pipeline.machine()).map_err(|problem| Finding { problem, remedy: REPORT_BUG })?;
    // A store id is the store's UUID and its number of loads (starts). The trial load has incremented that number in
    // memory only, so subtract 1 to report the stored one.
    let id_after_load = loaded.history.store_id();
    Ok(StoreId::new(id_after_load.cluster_id(), id_after_load.max_load_count().saturating_sub(1)))
}

/// A store that loads the given records once, and discards all writes.
struct DryRunStore(RecordMap);

impl Store for DryRunStore {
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

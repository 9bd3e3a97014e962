//! The records that a batch handler names as invalid. No I/O.

use std::collections::BTreeMap;

use ratified_runtime::{BoxError, Cause};

use crate::{failure::Failure, statements::Kind};

/// The records of one call that a handler of [`SqlSink::batch_with_rejects`](crate::SqlSink::batch_with_rejects) has
/// left out.
#[derive(Debug, Default)]
pub struct Rejects(BTreeMap<usize, Cause>);

impl Rejects {
    /// Makes a dead letter of the record at this index of the handler's slice. The handler must have written nothing
    /// for that record, and must write nothing for it.
    ///
    /// The reason is a text or an error. If a statement has failed, pass the driver's error itself. The job then
    /// retries after a deadlock or a timeout, for which the record is not to blame.
    ///
    /// The order of the calls does not matter, and a record's first reason stands. An index outside the slice stops the
    /// job.
    pub fn add(&mut self, index: usize, reason: impl Into<BoxError>) {
        self.0.entry(index).or_insert_with(|| Cause::invalid_record(reason));
    }

    /// The indexes that were added, ascending, with their reasons. Use it in a unit test of the handler.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &Cause)> {
        self.0.iter().map(|(index, reason)| (*index, reason))
    }

    /// Fails unless each index is within a slice of this many records.
    pub(crate) fn check(&self, records: usize) -> Result<(), Failure> {
        let Some((index, _)) = self.0.range(records..).next() else { return Ok(()) };
        let why = format!(
            "the handler has rejected index {index} of a slice of {records} records; give Rejects::add the record's \
             index in the slice of that call, counted from 0"
        );
        Err(Failure::new(Kind::Permanent, why))
    }
}

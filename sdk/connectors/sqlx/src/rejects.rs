//! The records that a batch handler names as invalid. No I/O.

use std::{collections::BTreeMap, fmt::Display};

use crate::{failure::Failure, statements::Kind};

/// The records of one call that a handler of [`SqlSink::batch_with_rejects`](crate::SqlSink::batch_with_rejects) has
/// left out.
#[derive(Debug, Default)]
pub struct Rejects(BTreeMap<usize, String>);

impl Rejects {
    /// Makes a dead letter of the record at this index of the handler's slice. The handler must have written nothing
    /// for that record, and must write nothing for it.
    ///
    /// The order of the calls does not matter, and a record's first reason stands. An index outside the slice stops the
    /// job.
    pub fn add(&mut self, index: usize, reason: impl Display) {
        self.0.entry(index).or_insert_with(|| reason.to_string());
    }

    /// The indexes that were added, ascending, with their reasons. Use it in a unit test of the handler.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &str)> {
        self.0.iter().map(|(index, reason)| (*index, reason.as_str()))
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

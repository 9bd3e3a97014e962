//! The statements that write some runs of rows, and the check of their row counts. An `Audit` says how to count the
//! rows that a statement should have written. In a table with versions, an upsert is *dropped* if a remembered delete
//! supersedes it. A *placeholder* is Debezium's text for a value that is unchanged.

use bytes::Bytes;
use ratified_runtime::SinkError;

use crate::sink::{config::Settings, fault::Fault, keyed::Audit, targets::Target, text};

/// A statement whose row count shows whether a trigger has skipped rows.
struct Audited<'a> {
    index: usize,
    sent: u64,
    audit: &'a Audit,
    target: &'a Target,
}

#[derive(Default)]
pub(in crate::sink) struct Statements<'a> {
    /// Each with its rows.
    pub(in crate::sink) list: Vec<(&'a str, Bytes)>,
    /// The number of those that change rows.
    pub(super) changes: usize,
    /// The target of each statement.
    targets: Vec<&'a Target>,
    audited: Vec<Audited<'a>>,
    /// The indexes of the queries for dropped upserts.
    dropped: Vec<usize>,
    /// The indexes of the queries for placeholders without a row.
    unmatched: Vec<usize>,
}

/// The audit of a keyed target, unless rows may be skipped.
pub(super) fn audit<'a>(target: &'a Target, settings: &Settings) -> Option<&'a Audit> {
    target.keyed.as_ref()?.audit.as_ref().filter(|_| !settings.allows_skipped_rows)
}

impl<'a> Statements<'a> {
    /// Returns `false` if the target takes rows only by COPY.
    pub(in crate::sink) fn add(&mut self, target: &'a Target, rows: Bytes, settings: &Settings) -> bool {
        match (&target.keyed, &target.insert) {
            (Some(keyed), _) => {
                if let Some(guard) = &keyed.guard {
                    self.push(target, guard, rows.clone(), None); // Only a table with versions has one.
                }
                if let Some(query) = &keyed.dropped {
                    self.dropped.push(self.list.len());
                    self.list.push((query, rows.clone()));
                }
                if let Some(query) = &keyed.unmatched {
                    self.unmatched.push(self.list.len());
                    self.list.push((query, rows.clone()));
                }
                for (statement, rows) in keyed.statements(rows) {
                    self.push(target, statement, rows, audit(target, settings));
                }
            }
            (None, Some(insert)) => self.push(target, insert, rows, Some(&Audit::AllWritten)),
            (None, None) => return false,
        }
        true
    }

    fn push(&mut self, target: &'a Target, statement: &'a str, rows: Bytes, audit: Option<&'a Audit>) {
        if let Some(audit) = audit {
            let sent = text::lines(&rows).count() as u64;
            self.audited.push(Audited { index: self.list.len(), sent, audit, target });
            let statement = if let Audit::Instead(replacement) = audit { replacement } else { statement };
            self.list.push((statement, rows.clone()));
            if let Some(query) = audit.query() {
                self.list.push((query, rows));
            }
        } else {
            self.list.push((statement, rows));
        }
        // This also covers the queries that were added since the last statement.
        self.targets.resize(self.list.len(), target);
        self.changes += 1;
    }

    pub(super) fn target(&self, index: usize) -> Option<&'a Target> {
        self.targets.get(index).copied()
    }

    pub(super) fn report_dropped(&self, counts: &[u64], settings: &Settings) {
        for index in &self.dropped {
            if let Some((target, count)) = self.target(*index).zip(counts.get(*index)) {
                settings.dropped.add(&target.table, *count);
            }
        }
    }

    /// Fails if the row counts of the statements show that a row or one of its values was not stored.
    pub(in crate::sink) fn check_counts(&self, counts: &[u64], settings: &Settings) -> Result<(), Fault> {
        let count = |index: usize| counts.get(index).copied().unwrap_or(0);
        let unmatched = self.unmatched.iter().find(|index| count(**index) > 0);
        if let Some(target) = unmatched.and_then(|index| self.target(*index)) {
            let why = format!(
                "Debezium's placeholder stands for a value of a row that table {} does not have; a snapshot of the \
                 source table restores that row",
                target.table
            );
            return Err(SinkError::invalid_record(why).into());
        }
        self.audited.iter().try_for_each(|Audited { index, sent, audit, target }| {
            let found = audit.query().map_or(0, |_| count(index + 1)); // The audit's query follows its statement.
            Fault::check_skipped(audit.skipped(*sent, count(*index), found), target, settings)
        })
    }
}

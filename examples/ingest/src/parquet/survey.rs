//! The *survey*: a scan of all unread input for its columns and types. A sample would not do, because any record may
//! add a column or rule out a type.

use std::{collections::HashMap, sync::Arc};

use ratified::job::{BatchError, BatchFormat, CsvRows};

use super::{
    output::Output,
    schema::Column,
    types::ColumnType,
    values::{Values, may_group_thousands},
};
use crate::record::object;

/// The survey's result for one column.
#[derive(Debug, Clone)]
pub(super) struct Found {
    pub(super) name: String,
    /// A summary of the values. For a committed column, it covers only those that the column can be widened to hold.
    pub(super) values: Values,
    /// The values that need a wider type than the committed one.
    pub(super) wider: Vec<Values>,
    pub(super) old_scale: Option<usize>,
    pub(super) may_group_thousands: bool,
}

/// The columns in the order of their first appearance.
#[derive(Debug, Clone, Default)]
pub(crate) struct Findings {
    pub(super) columns: Vec<Found>,
    indexes: HashMap<String, usize>,
}

impl Found {
    #[inline]
    fn add(&mut self, value: Values, committed: Option<ColumnType>) {
        match committed.map(|kind| (kind, kind.widened(value))) {
            Some((_, None)) => return,
            Some((kind, Some(wider))) if wider != kind && !self.wider.contains(&value) => self.wider.push(value),
            _ => {}
        }
        self.values = self.values.and(value);
    }
}

impl Findings {
    fn column(&mut self, name: &str, old_scale: Option<usize>) -> Option<&mut Found> {
        let index = self.indexes.get(name).copied().unwrap_or_else(|| {
            let found = Found {
                name: name.to_owned(),
                values: Values::Null,
                wider: Vec::new(),
                old_scale,
                may_group_thousands: false,
            };
            self.columns.push(found);
            *self.indexes.entry(name.to_owned()).or_insert(self.columns.len() - 1)
        });
        self.columns.get_mut(index)
    }

    pub(super) fn merge(&mut self, later: &Self) {
        for more in &later.columns {
            let Some(found) = self.column(&more.name, more.old_scale) else { continue };
            found.values = found.values.and(more.values);
            found.may_group_thousands |= more.may_group_thousands;
            let wider: Vec<_> = more.wider.iter().filter(|value| !found.wider.contains(value)).collect();
            found.wider.extend(wider);
        }
    }
}

/// The batch format that the survey reads the input with.
pub(crate) struct ToFindings(pub(super) Arc<Output>);

/// The columns that the output has before the survey.
#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) is_inferred: bool,
    pub(super) columns: HashMap<String, Column>,
}

impl Known {
    /// Returns whether a column's values can affect its type, and its current type if it has one.
    fn rule(&self, name: &str) -> (bool, Option<ColumnType>) {
        match self.columns.get(name) {
            Some(column) => (!column.is_declared && column.kind.is_numeric(), Some(column.kind)),
            None => (self.is_inferred, None),
        }
    }
}

impl BatchFormat for ToFindings {
    type Batch = Findings;

    fn convert_csv(&self, rows: &CsvRows<'_>) -> Result<Findings, BatchError> {
        let known = self.0.known();
        let mut findings = Findings::default();
        for (column, name) in rows.columns() {
            let (has_type, committed) = known.rule(name);
            let Some(found) = findings.column(name, committed.and_then(ColumnType::scale)).filter(|_| has_type) else {
                continue;
            };
            for row in 0..rows.count() {
                found.add(Values::of_cell(rows, row, column), committed);
                if found.values.is_text() {
                    found.may_group_thousands =
                        rows.has_ambiguous_points() && may_group_thousands(rows.text(row, column));
                    break;
                }
            }
        }
        Ok(findings)
    }

    fn convert_json(&self, lines: &[&str]) -> Result<Findings, BatchError> {
        let known = self.0.known();
        let mut findings = Findings::default();
        for (index, line) in lines.iter().enumerate() {
            for (name, value) in object(index, line)?.0 {
                let (has_type, committed) = known.rule(&name);
                if let Some(found) = findings.column(&name, committed.and_then(ColumnType::scale)).filter(|_| has_type)
                {
                    found.add(Values::of_json(value.get()), committed);
                }
            }
        }
        Ok(findings)
    }

    fn memory_bytes(&self, findings: &Findings) -> usize {
        size_of_val(findings.columns.as_slice())
    }
}

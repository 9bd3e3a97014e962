//! Converts CSV and JSON rows to Arrow batches with the output's columns.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use ratified::{
    job::{BatchError, BatchFormat, CsvRows},
    object_store::{ArrowFormat, arrow::array::RecordBatch},
    prelude::*,
};
use serde_json::value::{RawValue, to_raw_value};

use super::{
    committed::to_arrow,
    output::Output,
    schema::{Column, Schema},
    types::ColumnType,
    values::{Values, may_group_thousands},
};
use crate::{
    Outdated,
    json_lines::unusable,
    record::{Record, object},
};

const AMBIGUOUS_POINT: &str = "its point may group thousands in a file with semicolons; if it is a decimal point, pass \
                               --delimiter ';', and otherwise remove it";

/// The columns of one run.
pub(super) struct Columns {
    pub(super) schema: Schema,
    pub(super) parquet: Parquet<RecordBatch>,
    arrow: ArrowFormat,
    by_name: HashMap<String, Column>,
    /// Whether a survey has fitted the columns to all input that existed when the run started.
    is_surveyed: bool,
}

/// Why a value does not fit the columns.
enum Misfit {
    Invalid(String),
    /// The value would fit a column of this type.
    Needs(ColumnType),
}

impl Columns {
    pub(super) fn new(schema: Schema, is_surveyed: bool) -> Self {
        let arrow = Arc::new(to_arrow(&schema));
        Self {
            parquet: Parquet::batches(arrow.clone()),
            arrow: ArrowFormat::new(arrow).exact_names().keep_empty_text().deny_unknown_fields(),
            by_name: schema.columns.iter().map(|column| (column.name.clone(), column.clone())).collect(),
            schema,
            is_surveyed,
        }
    }
}

impl Column {
    fn is_inferred(&self) -> bool {
        !self.is_declared && self.kind != ColumnType::Text
    }

    #[inline]
    fn check(&self, value: Values) -> Result<(), Misfit> {
        match self.kind.widened(value) {
            Some(kind) if kind == self.kind => Ok(()),
            Some(kind) => Err(Misfit::Needs(kind)),
            None => Err(Misfit::Invalid(format!(
                "the column's inferred type, {}, cannot hold the value as it is written",
                self.kind
            ))),
        }
    }
}

/// The batch format that the job reads its input with.
pub(crate) struct ToColumns(pub(super) Arc<Output>);

impl ToColumns {
    fn columns(&self) -> Result<Arc<Columns>, BatchError> {
        self.0.columns().map_err(|error| BatchError::Unusable(format!("{error:#}")))
    }

    /// Returns the error for a value that does not fit. `invalid` builds the error that rejects its row.
    ///
    /// If a new or wider column would help and the input was surveyed, the row arrived later. The run then restarts.
    fn error(
        &self,
        columns: &Columns,
        name: &str,
        misfit: Misfit,
        invalid: impl Fn(String) -> BatchError,
    ) -> BatchError {
        match misfit {
            Misfit::Invalid(why) => invalid(why),
            Misfit::Needs(_) if columns.is_surveyed => {
                self.0.set_outdated();
                BatchError::Unusable(Outdated.to_string())
            }
            Misfit::Needs(kind) => invalid(format!(
                "the output has no column that holds it; add --column-type {:?}",
                format!("{name}={kind}")
            )),
        }
    }

    /// Validates a JSON line, and quotes the values that must reach their column exactly as written.
    fn quoted(&self, columns: &Columns, index: usize, line: &str) -> Result<String, BatchError> {
        let Record(parsed) = object(index, line)?;
        let mut fields = Vec::new();
        let mut names = HashSet::new();
        for (name, value) in &parsed {
            let text = value.get();
            let invalid = |why: String| BatchError::Row { index, reason: format!("field {name:?}: {why}") };
            let misfit = |misfit| self.error(columns, name, misfit, invalid);
            if !names.insert(name) {
                return Err(invalid("it occurs twice".to_owned()));
            }
            let column = columns.by_name.get(&**name).ok_or_else(|| misfit(Misfit::Needs(ColumnType::Text)))?;
            if column.is_inferred() {
                column.check(Values::of_json(text)).map_err(misfit)?;
            }
            let is_string =
                text.starts_with('"') && (!text.contains("\\u") || serde_json::from_str::<String>(text).is_ok());
            let value = match (column.kind, text.split_once('.')) {
                (ColumnType::Text | ColumnType::Decimal(..), _) if !is_string && text != "null" => to_raw_value(text),
                (ColumnType::Integer | ColumnType::Bigint, Some((whole, zeros)))
                    if zeros.bytes().all(|digit| digit == b'0') =>
                {
                    RawValue::from_string(if whole == "-0" { "0" } else { whole }.to_owned())
                }
                // A user who declares `double` accepts rounding.
                (ColumnType::Double, _) if column.is_declared && !is_string => match text.parse::<f64>() {
                    Ok(number) if number.is_normal() => to_raw_value(&number),
                    _ => Ok(RawValue::to_owned(value)),
                },
                _ => Ok(RawValue::to_owned(value)),
            };
            fields.push((name, value.map_err(unusable)?));
        }
        serde_json::to_string(&Record(fields)).map_err(unusable)
    }
}

impl BatchFormat for ToColumns {
    type Batch = RecordBatch;

    fn width(&self) -> usize {
        self.0.decided().map_or(1, |columns| columns.by_name.len())
    }

    fn convert_csv(&self, rows: &CsvRows<'_>) -> Result<RecordBatch, BatchError> {
        let columns = self.columns()?;
        for (index, name) in rows.columns() {
            let misfit = |row, misfit| self.error(&columns, name, misfit, |why| rows.invalid(row, index, why));
            let column = columns.by_name.get(name).ok_or_else(|| misfit(0, Misfit::Needs(ColumnType::Text)))?;
            if rows.has_ambiguous_points()
                && column.kind.is_numeric()
                && let Some(row) = (0..rows.count()).find(|row| may_group_thousands(rows.text(*row, index)))
            {
                return Err(rows.invalid(row, index, AMBIGUOUS_POINT));
            }
            for row in (0..rows.count()).take_while(|_| column.is_inferred()) {
                column.check(Values::of_cell(rows, row, index)).map_err(|found| misfit(row, found))?;
            }
        }
        columns.arrow.convert_csv(rows)
    }

    fn convert_json(&self, lines: &[&str]) -> Result<RecordBatch, BatchError> {
        let columns = self.columns()?;
        let quoted = lines.iter().enumerate().map(|(index, line)| self.quoted(&columns, index, line));
        let lines: Vec<_> = quoted.collect::<Result<_, _>>()?;
        columns.arrow.convert_json(&lines.iter().map(String::as_str).collect::<Vec<_>>())
    }

    fn rejects_string(&self, field: &str) -> bool {
        self.columns().is_ok_and(|columns| columns.arrow.rejects_string(field))
    }

    fn memory_bytes(&self, batch: &RecordBatch) -> usize {
        ArrowFormat::new(batch.schema()).memory_bytes(batch)
    }
}

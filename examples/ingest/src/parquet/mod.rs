//! Parquet output. Columns are text, unless their types are inferred or declared.

mod schema;
mod survey;
mod types;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use anyhow::{Context as _, Result, ensure};
use ratified::{
    job::{BatchError, BatchFormat, CsvRows},
    object_store::{
        ArrowFormat,
        arrow::{
            array::RecordBatch,
            schema::{self as arrow, Field},
        },
    },
    prelude::*,
};
use serde_json::value::{RawValue, to_raw_value};

use self::{
    schema::{Column, Schema},
    survey::Survey,
    types::{ColumnType, Values},
};
use crate::{
    Args,
    json_lines::unusable,
    record::{Record, object},
};

pub(crate) async fn prepare(args: &Args, is_json: bool) -> Result<(ToColumns, ObjectStoreSink<RecordBatch>)> {
    let columns = columns(args, is_json).await?.columns;
    let fields: Vec<_> = columns.iter().map(|column| Field::new(&column.name, column.kind.data_type(), true)).collect();
    let schema = Arc::new(arrow::Schema::new(fields));
    let sink =
        ObjectStoreSink::local(&args.output_dir, "parquet".parse()?, Parquet::batches(schema.clone())).build()?;
    let arrow = ArrowFormat::new(schema).exact_names().keep_empty_text().deny_unknown_fields();
    Ok((ToColumns { arrow, columns: columns.into_iter().map(|column| (column.name.clone(), column)).collect() }, sink))
}

async fn columns(args: &Args, is_json: bool) -> Result<Schema> {
    let declared: Vec<_> = args.column_type.iter().map(|flag| schema::declared(flag)).collect::<Result<_>>()?;
    let names: HashSet<_> = declared.iter().map(|column| &column.name).collect();
    ensure!(names.len() == declared.len(), "a column is declared twice; remove one --column-type");
    let (file, is_typed) = (args.output_dir.join("_state/schema.json"), args.infer_types || !declared.is_empty());
    if let Some(fixed) = Schema::load(&file)? {
        return fixed.check(&declared, args.infer_types).map(|()| fixed);
    }
    let has_output = args.output_dir.join("parquet").read_dir().is_ok_and(|mut files| files.next().is_some());
    ensure!(
        !(is_typed && has_output),
        "OUTPUT_DIR has Parquet files with text columns; use a new OUTPUT_DIR for typed ones"
    );
    let survey = Survey { infers_types: args.infer_types };
    let found = match args.input.path.is_file() {
        true => survey::columns(args.input.files(is_json, survey)).await?,
        false => survey::columns(args.directory(is_json, survey)).await?,
    };
    let schema = Schema::new(found, &declared, args.infer_types)?;
    if is_typed && !schema.columns.is_empty() {
        schema.save(&file).with_context(|| format!("cannot create {}", file.display()))?;
        let shown: Vec<_> = schema.columns.iter().map(|column| format!("{:?} {}", column.name, column.kind)).collect();
        println!("columns: {}", shown.join(", "));
    }
    Ok(schema)
}

/// Converts rows to the output's columns.
pub(crate) struct ToColumns {
    arrow: ArrowFormat,
    columns: HashMap<String, Column>,
}

impl ToColumns {
    /// The type of a column that was inferred. Rows that arrive after the first run may not fit it.
    fn inferred(&self, name: &str) -> Option<ColumnType> {
        self.columns
            .get(name)
            .filter(|column| !column.is_declared && column.kind != ColumnType::Text)
            .map(|column| column.kind)
    }

    /// Quotes the values that must reach their column as written.
    fn quoted(&self, index: usize, line: &str) -> Result<String, BatchError> {
        let (mut fields, mut names, Record(parsed)) = (Vec::new(), HashSet::new(), object(index, line)?);
        for (name, value) in &parsed {
            let (text, invalid) =
                (value.get(), |why: &str| BatchError::Row { index, reason: format!("field {name:?}: {why}") });
            if !names.insert(name) {
                return Err(invalid("it occurs twice"));
            }
            if let Some(kind) = self.inferred(name).filter(|kind| !kind.accepts(Values::of_json(text))) {
                return Err(invalid(&misfit(kind)));
            }
            let Some(column) = self.columns.get(&**name) else {
                return Err(invalid("the first run fixed the columns without it"));
            };
            let is_string =
                text.starts_with('"') && (!text.contains("\\u") || serde_json::from_str::<String>(text).is_ok());
            let is_quoted =
                matches!(column.kind, ColumnType::Text | ColumnType::Decimal(..)) && !is_string && text != "null";
            fields.push((
                name,
                if is_quoted { to_raw_value(text).map_err(unusable)? } else { RawValue::to_owned(value) },
            ));
        }
        serde_json::to_string(&Record(fields)).map_err(unusable)
    }
}

fn misfit(kind: ColumnType) -> String {
    format!("the column's inferred type, {kind}, cannot hold the value as it is written")
}

impl BatchFormat for ToColumns {
    type Batch = RecordBatch;

    fn convert_csv(&self, rows: &CsvRows<'_>) -> Result<RecordBatch, BatchError> {
        for (column, kind) in rows.columns().filter_map(|(column, name)| Some((column, self.inferred(name)?))) {
            if let Some(row) = (0..rows.count()).find(|row| !kind.accepts(Values::of_cell(rows.text(*row, column)))) {
                return Err(rows.invalid(row, column, misfit(kind)));
            }
        }
        self.arrow.convert_csv(rows)
    }

    fn convert_json(&self, lines: &[&str]) -> Result<RecordBatch, BatchError> {
        let lines: Vec<_> =
            lines.iter().enumerate().map(|(index, line)| self.quoted(index, line)).collect::<Result<_, _>>()?;
        self.arrow.convert_json(&lines.iter().map(String::as_str).collect::<Vec<_>>())
    }

    fn memory_bytes(&self, batch: &RecordBatch) -> usize {
        self.arrow.memory_bytes(batch)
    }
}

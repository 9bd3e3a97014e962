//! CSV, JSON Lines and Parquet files as sources of Arrow batches.
//!
//! Arrow's CSV and JSON readers report no byte positions, fail a whole batch for one value, and round some numbers.
//! Text files are therefore framed and parsed by the row sources, so both give the same values, positions and dead
//! letters.

mod csv;
mod parquet;

use std::sync::Arc;

use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::{DataType, Field, FieldRef, Schema, SchemaRef, TimeUnit};
use ratified_files::{BatchError, BatchFormat, CsvRows, CsvSource, FileSource, JsonLinesSource, parse_json_line};
use ratified_runtime::{Cause, ErrorScope, SinkError, author::UnknownFields};
use serde::Serialize;
use serde_json::Value;

pub use self::parquet::{ParquetPosition, ParquetRecord, ParquetSource};
use crate::arrow::{self, UNDECLARED_UNIT};

/// Reads a [`CsvSource`] or a [`JsonLinesSource`] as Arrow batches.
///
/// Needs the feature `parquet`.
///
/// ```
/// # use ratified_object_store::{IntoBatches, arrow::schema_of};
/// use ratified::job::CsvSource;
///
/// #[derive(serde::Deserialize)]
/// struct Order { id: i64, customer: Option<String> }
///
/// let source = CsvSource::new("orders.csv").delimiter(b';').batches(schema_of::<Order>()?);
/// # Ok::<(), ratified::Cause>(())
/// ```
///
/// To build a schema by hand, use Arrow's `array` and `schema` crates, which `ratified::object_store::arrow`
/// re-exports. [`ArrowFormat`] has the options for unknown columns, exact names and empty text.
///
/// Values, positions and dead letters are the same as with structs, so a job can switch between the two at a restart.
///
/// To find a row that the sink rejects, the job reads the rows around it again, one per batch. If most checkpoints have
/// a rejected row, structs are therefore faster than batches.
pub trait IntoBatches {
    /// Reads the columns of a schema, by name. A row with a value that its column cannot hold is one unreadable record.
    fn batches(self, schema: impl Into<ArrowFormat>) -> FileSource<RecordBatch>;
}

impl IntoBatches for CsvSource<RecordBatch> {
    fn batches(self, schema: impl Into<ArrowFormat>) -> FileSource<RecordBatch> {
        self.batches_of(schema.into())
    }
}

impl IntoBatches for JsonLinesSource<RecordBatch> {
    fn batches(self, schema: impl Into<ArrowFormat>) -> FileSource<RecordBatch> {
        self.batches_of(schema.into())
    }
}

/// A schema, and the rules by which a text file is read into it.
#[derive(Debug, Clone)]
#[must_use]
pub struct ArrowFormat {
    schema: SchemaRef,
    unknown_fields: UnknownFields,
    has_exact_names: bool,
    keeps_empty_text: bool,
}

impl From<SchemaRef> for ArrowFormat {
    fn from(schema: SchemaRef) -> Self {
        Self::new(schema)
    }
}

impl ArrowFormat {
    /// Reads each column as a struct would read its field, and a nullable one as an `Option`.
    pub const fn new(schema: SchemaRef) -> Self {
        Self { schema, unknown_fields: UnknownFields::Ignore, has_exact_names: false, keeps_empty_text: false }
    }

    /// Does not skip data that the schema lacks. An extra CSV column stops the source, and an extra JSON field makes
    /// its line unreadable.
    pub const fn deny_unknown_fields(mut self) -> Self {
        self.unknown_fields = UnknownFields::Reject;
        self
    }

    /// Matches CSV columns by their exact names, as [`CsvSource::infer_header`] requires. By default, case, spaces, `_`
    /// and `-` are ignored.
    pub const fn exact_names(mut self) -> Self {
        self.has_exact_names = true;
        self
    }

    /// Reads an empty CSV cell of a nullable text column as an empty string. By default it is null.
    pub const fn keep_empty_text(mut self) -> Self {
        self.keeps_empty_text = true;
        self
    }
}

impl BatchFormat for ArrowFormat {
    type Batch = RecordBatch;

    fn width(&self) -> usize {
        self.schema.flattened_fields().len()
    }

    fn fields(&self) -> Vec<String> {
        let fields = self.schema.fields().iter().filter(|_| !self.has_exact_names);
        fields.map(|field| field.name().clone()).collect()
    }

    fn convert_csv(&self, rows: &CsvRows<'_>) -> Result<RecordBatch, BatchError> {
        csv::convert(self, rows)
    }

    fn convert_json(&self, lines: &[&str]) -> Result<RecordBatch, BatchError> {
        let parse =
            |(index, line): (usize, &&str)| parse_json_line(line).map_err(|reason| BatchError::Row { index, reason });
        let values: Vec<Value> = lines.iter().enumerate().map(parse).collect::<Result<_, _>>()?;
        if let Some(index) = values.iter().position(|value| !value.is_object()) {
            return Err(BatchError::Row { index, reason: "expected a JSON object".to_owned() });
        }
        let batch = convert_records(&guard_units(&self.schema), &values, self.unknown_fields)?;
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        RecordBatch::try_new_with_options(self.schema.clone(), batch.columns().to_vec(), &options)
            .map_err(|error| BatchError::Unusable(error.to_string()))
    }

    fn rejects_string(&self, field: &str) -> bool {
        let kind = self.schema.field_with_name(field).map(Field::data_type);
        kind.is_ok_and(|kind| kind.is_integer() || kind.is_floating() || *kind == DataType::Boolean)
    }

    fn memory_bytes(&self, batch: &RecordBatch) -> usize {
        batch.get_array_memory_size() + ARRAY_OVERHEAD_BYTES * batch.num_columns()
    }
}

/// The allocations of an array that Arrow does not count.
const ARRAY_OVERHEAD_BYTES: usize = 192;

/// Microseconds are the default unit, so they say nothing about the numbers in a file. The marked fields reject an
/// integer that would be a time near 1970.
fn guard_units(schema: &SchemaRef) -> SchemaRef {
    const REMEDY: &str = "as microseconds, it would be a time near 1970; write the time as text, or give the column a \
        type with the number's unit";
    let guard = |field: &FieldRef| {
        let mut field = Field::clone(field);
        if matches!(field.data_type(), DataType::Timestamp(TimeUnit::Microsecond, _)) {
            field.metadata_mut().insert(UNDECLARED_UNIT.to_owned(), REMEDY.to_owned());
        }
        field
    };
    Arc::new(Schema::new(schema.fields().iter().map(guard).collect::<Vec<_>>()))
}

/// Converts by the rules of the sinks, and finds the first record that breaks them.
fn convert_records<T: Serialize>(
    schema: &SchemaRef,
    records: &[T],
    policy: UnknownFields,
) -> Result<RecordBatch, BatchError> {
    let convert = |records| arrow::convert(schema, records, Some(policy));
    convert(records).map_err(|of_all| {
        let failed = records.chunks(1).enumerate().find_map(|(index, record)| Some((index, convert(record).err()?)));
        match failed {
            Some((index, cause)) if is_of_record(&cause) => BatchError::Row { index, reason: cause.to_string() },
            _ => BatchError::Unusable(of_all.to_string()),
        }
    })
}

fn is_of_record(cause: &Cause) -> bool {
    SinkError::Rejected(cause.clone()).scope() == ErrorScope::Record
}

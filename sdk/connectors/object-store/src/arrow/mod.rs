//! Conversion of serde records to Arrow, and the versions of the Arrow and Parquet crates that this sink uses.
//!
//! # Arrow batches
//!
//! Parquet files and lake tables convert a batch to their schema by these rules:
//!
//! | The batch has | The column | Result |
//! |---|---|---|
//! | Any number | Any numeric type | The same number, as it prints: the float 4.11 is the decimal 4.11, and 2.0 is the integer 2. A value that would be rounded is rejected, as is a float of 2^53 or more for an integer |
//! | A time or timestamp | Another unit | It is cut to that unit |
//! | A date | A timestamp without a zone, or the reverse | Midnight. Another time is rejected |
//! | Text | A date, time, timestamp, decimal or UUID | As for serde records; see `schema_with` |
//! | Only nulls, or no such column | Any nullable type | Null |
//! | Categories | Their values' type, or categories | The same values. A Parquet file has 32-bit keys, and no order of categories |
//! | Any other type, or a timestamp that gains or loses its zone | | The job stops |

pub(crate) mod annotated;
pub(crate) mod blocks;
pub(crate) mod cast;
mod checked;
mod derive;
pub(crate) mod dictionaries;
pub(crate) mod exact;
pub(crate) mod footer;
mod nested;
pub(crate) mod origin;
pub(crate) mod parallel;
mod probe;
pub(crate) mod row;
pub(crate) mod size;
pub(crate) mod split;
pub(crate) mod table_rules;
pub(crate) mod temporal;
#[cfg(test)]
mod tests;
pub(crate) mod walk;

use arrow_array::RecordBatch;
use arrow_schema::{Field, SchemaRef};
use ratified_runtime::{Cause, author::UnknownFields};
use serde::Serialize;
use serde_arrow::ArrayBuilder;

pub use ::parquet;
pub use arrow_array as array;
pub use arrow_schema as schema;

use self::checked::{Column, Conversion};
pub use self::{
    cast::conform,
    derive::{schema_of, schema_with},
    row::json_rows,
    temporal::UNDECLARED_UNIT,
};
pub(crate) use self::{
    dictionaries::dictionaries_fit, origin::Origin, row::ArrowValue, size::data_bytes, table_rules::COLUMN_DEFAULT,
};
use crate::format::{invalid_record, misconfigured};

/// Converts records to a batch with exactly this schema. Fields match columns by name, and an absent nullable column
/// is null. Dates, times and decimals are accepted as text, which is how `chrono` and decimal types serialize. An
/// integer date or time counts its column's unit, and a time is cut to that unit.
///
/// # Errors
/// The cause has a [scope](ratified_runtime::ErrorScope). A struct whose field names or kinds differ from the schema is
/// an error of the sink. A value that its column cannot hold exactly, or a map that differs from the schema, is an
/// error of the record.
pub fn to_record_batch<T: Serialize>(schema: &SchemaRef, records: &[T]) -> Result<RecordBatch, Cause> {
    convert(schema, records, None)
}

/// `policy` is a table's rule for fields without a column. A file has none.
pub(crate) fn convert<T: Serialize>(
    schema: &SchemaRef,
    records: &[T],
    policy: Option<UnknownFields>,
) -> Result<RecordBatch, Cause> {
    let mut builder = BatchBuilder::new(schema, records.len(), policy)?;
    records.iter().try_for_each(|record| builder.push(record))?;
    builder.finish()
}

/// Converts records one at a time. It is unusable after an error.
pub(crate) struct BatchBuilder {
    schema: SchemaRef,
    root: Field,
    conversion: Conversion,
    arrays: ArrayBuilder,
}

impl BatchBuilder {
    pub(crate) fn new(schema: &SchemaRef, capacity: usize, policy: Option<UnknownFields>) -> Result<Self, Cause> {
        let mut arrays = ArrayBuilder::from_arrow(schema.fields()).map_err(unsupported)?;
        arrays.reserve(capacity);
        let root = Field::new_struct("", schema.fields().clone(), false);
        Ok(Self { schema: schema.clone(), root, conversion: Conversion::new(schema, policy), arrays })
    }

    #[inline]
    pub(crate) fn push<T: Serialize>(&mut self, record: &T) -> Result<(), Cause> {
        self.arrays.push(Column::root(&self.root, &self.conversion).check(record)).map_err(|error| {
            // The record's type or the table is at fault, so the job stops instead of rejecting one record.
            if self.conversion.is_mismatch.get() {
                misconfigured(describe(&error))
            } else {
                invalid_record(describe(&error))
            }
        })
    }

    pub(crate) fn finish(self) -> Result<RecordBatch, Cause> {
        let batch = conform(self.arrays.into_record_batch().map_err(unsupported)?, &self.schema)?;
        RecordBatch::try_new(self.schema, batch.columns().to_vec()).map_err(misconfigured)
    }
}

fn unsupported(error: serde_arrow::Error) -> Cause {
    misconfigured(format!("cannot convert records to this schema: {}", describe(&error)))
}

fn describe(error: &serde_arrow::Error) -> String {
    // `serde_arrow` misspells the annotation of a decimal column.
    let text = error.to_string().replace("\", filed: \"", ".");
    text.trim_start_matches("Error: ").trim_start_matches("serde::ser::Error: ").to_owned()
}

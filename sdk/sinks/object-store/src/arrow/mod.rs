//! Conversion of serde records to Arrow, and the versions of the Arrow and Parquet crates that this sink uses.

mod chars;
mod checked;
mod conform;
mod exact;
pub(crate) mod split;
mod temporal;
#[cfg(test)]
mod tests;

use std::{cell::Cell, sync::Arc};

use arrow_array::RecordBatch;
use arrow_schema::{DataType, Field, FieldRef, Schema, SchemaRef};
use ratified_runtime::Cause;
use serde::{Serialize, de::DeserializeOwned};
use serde_arrow::{
    ArrayBuilder,
    schema::{SchemaLike as _, TracingOptions},
};

pub use ::parquet;
pub use arrow_array as array;
pub use arrow_schema as schema;

use self::checked::Column;
pub use self::conform::conform;
use crate::format::{invalid_record, misconfigured};

/// Each enum variant takes one pass over the type.
const MAX_TRACING_PASSES: usize = 10_000;

/// Converts records to a batch with exactly this schema. Fields match columns by name, and an absent nullable column
/// is null. Dates, times and decimals are accepted as text, which is how `chrono` and decimal types serialize. An
/// integer date or time counts its column's unit.
///
/// # Errors
/// The cause has a [scope](ratified_runtime::ErrorScope). A struct whose field names or kinds differ from the schema is an error
/// of the sink. A value that its column cannot hold exactly, or a map that differs from the schema, is an error of the
/// record.
pub fn to_record_batch<T: Serialize>(schema: &SchemaRef, records: &[T]) -> Result<RecordBatch, Cause> {
    let unsupported = |error| misconfigured(format!("cannot convert records to this schema: {}", describe(&error)));
    let mut builder = ArrayBuilder::from_arrow(schema.fields()).map_err(unsupported)?;
    builder.reserve(records.len());
    let (root, is_mismatch) = (Field::new_struct("", schema.fields().clone(), false), Cell::new(false));
    for record in records {
        builder.push(Column::root(&root, &is_mismatch).check(record)).map_err(|error| {
            if is_mismatch.get() { misconfigured(describe(&error)) } else { invalid_record(describe(&error)) }
        })?;
    }
    let batch = conform(builder.into_record_batch().map_err(unsupported)?, schema)?;
    RecordBatch::try_new(schema.clone(), batch.columns().to_vec()).map_err(misconfigured)
}

/// Derives a schema from a struct. An `Option` is nullable, and a `char` or an enum without data is a string.
///
/// # Errors
/// The type does not reveal its columns, as with `#[serde(flatten)]`, `serde_json::Value` and fields that are parsed
/// from text, such as dates. Enums with data are not supported.
pub fn schema_of<T: DeserializeOwned>() -> Result<SchemaRef, Cause> {
    let options = TracingOptions::new()
        .map_as_struct(false)
        .sequence_as_large_list(false)
        .strings_as_large_utf8(false)
        .bytes_as_large_binary(false)
        .enums_without_data_as_strings(true)
        .from_type_budget(MAX_TRACING_PASSES);
    let fields = Vec::<FieldRef>::from_type::<T>(options).map_err(|error| {
        misconfigured(format!(
            "cannot derive a schema from {}: {}. Dates, decimals and untyped fields need an explicit schema: use \
             Parquet::with_schema for files, or create_table_with for a table",
            std::any::type_name::<T>(),
            // Further sentences recommend options of `serde_arrow`, which callers cannot set.
            describe(&error).split(". ").next().unwrap_or_default()
        ))
    })?;
    let chars = chars::char_fields::<T>(&Arc::new(Field::new_struct("", fields.clone(), false)));
    Ok(Arc::new(Schema::new(fields.iter().map(|field| portable(field, &chars)).collect::<Result<Vec<_>, _>>()?)))
}

/// Replaces the types that Parquet and table formats lack.
fn portable(field: &FieldRef, chars: &[FieldRef]) -> Result<FieldRef, Cause> {
    let child = |child| portable(child, chars);
    let data_type = match field.data_type() {
        DataType::UInt32 if chars.iter().any(|found| Arc::ptr_eq(found, field)) => DataType::Utf8,
        DataType::Dictionary(..) => DataType::Utf8,
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(child).collect::<Result<_, _>>()?),
        DataType::List(item) => DataType::List(child(item)?),
        DataType::Map(entry, sorted) => DataType::Map(child(entry)?, *sorted),
        DataType::Union(..) => {
            let name = field.name();
            return Err(misconfigured(format!("field {name:?} is an enum with data; use a struct of optional fields")));
        }
        other => other.clone(),
    };
    Ok(Arc::new(Field::clone(field).with_data_type(data_type)))
}

/// The message, with the path and type of the field.
fn describe(error: &serde_arrow::Error) -> String {
    // `serde_arrow` misspells the annotation of a decimal column.
    let text = error.to_string().replace("\", filed: \"", ".");
    text.trim_start_matches("Error: ").trim_start_matches("serde::ser::Error: ").to_owned()
}

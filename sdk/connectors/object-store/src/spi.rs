//! What other crates of this project and its tests need. Nothing here is promised.

#[cfg(feature = "parquet")]
pub use crate::{
    arrow::{
        cast::cast_batch,
        dictionaries::dictionaries_fit,
        footer::finish_file,
        origin::Origin,
        row::ArrowValue,
        size::data_bytes,
        table_rules::{COLUMN_DEFAULT, type_of},
    },
    columns::ParquetTuning,
    shown::{excerpt, listed, quoted},
    source::{ParquetPosition, ParquetRecord},
};
pub use crate::{
    backend::ObjectStep, committer::ObjectCommitter, errors::failed as store_error, handle::ObjectHandle,
    writer::ObjectWriter,
};

/// Like [`to_record_batch`](crate::arrow::to_record_batch), with a policy for fields without a column. Under
/// `UnknownFields::Add`, a field for which a column can be added is an error of the sink.
#[cfg(feature = "parquet")]
pub fn to_table_batch<T: serde::Serialize>(
    schema: &arrow_schema::SchemaRef,
    records: &[T],
    unknown_fields: ratified_runtime::author::UnknownFields,
) -> Result<arrow_array::RecordBatch, ratified_runtime::Cause> {
    crate::arrow::convert(schema, records, Some(unknown_fields))
}

//! Chooses the Arrow types of a file's columns where those of the `parquet` crate would change values. Blocks.

use std::{fs::File, sync::Arc};

use arrow_schema::{DataType, Field, IntervalUnit, Schema, TimeUnit};
use parquet::{
    arrow::{
        ARROW_SCHEMA_META_KEY,
        arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions},
    },
    basic::{ConvertedType, Type as Physical},
    column::reader::ColumnReaderImpl,
    data_type::Int96Type,
    errors::Result,
    file::{metadata::ParquetMetaData, serialized_reader::SerializedPageReader},
    schema::types::Type,
};

use crate::arrow::{
    Origin,
    annotated::INTERVAL,
    cast::STORED_INTERVAL,
    walk::{map_columns, map_leaves},
};

const SPARK_KEY_PREFIX: &str = "org.apache.spark.";

pub(super) struct Types {
    pub(super) metadata: Arc<ParquetMetaData>,
    /// The schema that is requested from the Parquet reader.
    pub(super) decoded: Schema,
    /// The schema to which its batches are converted.
    pub(super) returned: Schema,
}

impl Types {
    pub(super) fn of(file: &File) -> Result<Self> {
        let loaded = ArrowReaderMetadata::load(file, ArrowReaderOptions::new())?;
        let original = loaded.metadata();
        let keys = || original.file_metadata().key_value_metadata().into_iter().flatten().map(|pair| pair.key.as_str());
        let has_arrow_types = keys().any(|key| key == ARROW_SCHEMA_META_KEY);
        let is_from_spark = keys().any(|key| key.starts_with(SPARK_KEY_PREFIX));
        let is_from_this_crate =
            original.file_metadata().created_by().is_some_and(|name| name.starts_with("parquet-rs"));
        let mut columns = loaded.parquet_schema().columns().iter().enumerate();
        let mut intervals = Vec::new();
        let decoded = map_leaves(loaded.schema(), |field| {
            let Some((index, column)) = columns.next() else { return field };
            // The crate reads either the months of an interval or its other parts, as it writes them.
            let is_whole_interval = column.converted_type() == ConvertedType::INTERVAL
                && (!is_from_this_crate || field.metadata().contains_key(INTERVAL));
            intervals.push(is_whole_interval);
            match (column.physical_type(), column.converted_type(), field.data_type()) {
                _ if is_whole_interval => field.with_data_type(STORED_INTERVAL), // Read as its 12 raw bytes.
                (_, ConvertedType::ENUM, DataType::Binary) => field.with_data_type(DataType::Utf8),
                (Physical::INT96, ..) if !has_arrow_types => {
                    let needs_nanos = !is_from_spark && needs_nanos(file, original, index).unwrap_or(false);
                    let unit = if needs_nanos { TimeUnit::Nanosecond } else { TimeUnit::Microsecond };
                    field.with_data_type(DataType::Timestamp(unit, Some("UTC".into())))
                }
                _ => field,
            }
        });
        let mut leaves = loaded.parquet_schema().columns().iter().zip(&intervals);
        let returned = map_leaves(&decoded, |field: Field| match leaves.next() {
            Some((_, true)) => field.with_data_type(DataType::Interval(IntervalUnit::MonthDayNano)),
            Some((column, _)) if column.physical_type() == Physical::INT96 && !has_arrow_types => {
                Origin::Int96.mark(field) // Tells a sink that the timestamp does not say whether it has a zone.
            }
            _ => field,
        });
        let mut metadata = original.clone();
        if intervals.contains(&true) {
            let columns = Arc::new(map_columns(loaded.parquet_schema(), interval_as_bytes));
            let options = ArrowReaderOptions::new().with_parquet_schema(columns).with_skip_arrow_metadata(true);
            metadata = ArrowReaderMetadata::load(file, options)?.metadata().clone();
        }
        Ok(Self { metadata, decoded, returned })
    }
}

fn interval_as_bytes(column: &Type) -> Option<Type> {
    let info = Some(column.get_basic_info()).filter(|info| info.converted_type() == ConvertedType::INTERVAL)?;
    let bytes = Type::primitive_type_builder(info.name(), Physical::FIXED_LEN_BYTE_ARRAY).with_length(12);
    bytes.with_repetition(info.repetition()).with_id(info.has_id().then(|| info.id())).build().ok()
}

/// Whether an INT96 column has digits after the microseconds, and only times that 64 bits of nanoseconds can hold.
fn needs_nanos(file: &File, metadata: &ParquetMetaData, column: usize) -> Result<bool> {
    const ROWS: usize = 8192;
    let file = Arc::new(file.try_clone()?);
    let mut has_nanos = false;
    for group in metadata.row_groups() {
        let chunk = group.column(column);
        let pages = SerializedPageReader::new(file.clone(), chunk, group.num_rows().try_into()?, None)?;
        let mut reader = ColumnReaderImpl::<Int96Type>::new(chunk.column_descr_ptr(), Box::new(pages));
        let mut values = Vec::new();
        while reader.read_records(ROWS, Some(&mut Vec::new()), Some(&mut Vec::new()), &mut values)?.0 > 0 {
            for time in values.drain(..) {
                if time.to_seconds().abs() >= i64::MAX / 1_000_000_000 {
                    return Ok(false);
                }
                has_nanos |= time.to_nanos() % 1000 != 0;
            }
        }
    }
    Ok(has_nanos)
}

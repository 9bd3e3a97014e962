//! Replaces the Arrow types that other readers of a Parquet file would misread or reject.

use arrow_schema::{DataType, Field, IntervalUnit, Schema, TimeUnit};
use parquet::{arrow::ArrowSchemaConverter, errors::Result, schema::types::SchemaDescriptor};

use super::{cast::STORED_INTERVAL, origin, walk::map_leaves};

/// The metadata key of a field whose bytes are a Parquet interval, which the `parquet` crate cannot write in full.
pub(crate) const INTERVAL: &str = "ratified.interval";
/// Polars lists an enum's values under such a key, and reads any other value as null.
const POLARS_PREFIX: &str = "_PL_";

/// The schema that the writer receives.
pub(crate) fn schema(schema: &Schema) -> Schema {
    map_leaves(schema, |mut field| {
        field.metadata_mut().retain(|key, _| !key.starts_with(POLARS_PREFIX) && key != origin::KEY);
        if *field.data_type() == DataType::Interval(IntervalUnit::MonthDayNano) {
            field.metadata_mut().insert(INTERVAL.to_owned(), String::new());
        }
        let kind = data_type(field.data_type());
        // Batches with different categories have no common order.
        field.with_data_type(kind).with_dict_is_ordered(false)
    })
}

fn data_type(kind: &DataType) -> DataType {
    use DataType as T;

    match kind {
        T::Timestamp(TimeUnit::Second, zone) => T::Timestamp(TimeUnit::Millisecond, zone.clone()),
        T::Time32(TimeUnit::Second) => T::Time32(TimeUnit::Millisecond),
        T::Date64 => T::Date32,
        T::Interval(IntervalUnit::MonthDayNano) => STORED_INTERVAL,
        // A file has the categories of all its batches, which small keys cannot count.
        T::Dictionary(key, values) => {
            let key = if key.primitive_width() < Some(4) { Box::new(T::Int32) } else { key.clone() };
            T::Dictionary(key, Box::new(data_type(values)))
        }
        other => other.clone(),
    }
}

/// The file's columns for a schema that [`schema`] has returned.
pub(super) fn columns(schema: &Schema, coerces_types: bool) -> Result<SchemaDescriptor> {
    let as_interval = |field: Field| match field.metadata().contains_key(INTERVAL) {
        true => field.with_data_type(DataType::Interval(IntervalUnit::DayTime)),
        false => field,
    };
    ArrowSchemaConverter::new().with_coerce_types(coerces_types).convert(&map_leaves(schema, as_interval))
}

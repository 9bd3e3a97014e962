//! The column statistics of a data file, which Iceberg calls metrics.

use iceberg::spec::{PrimitiveType, Schema};
use ratified_lake::format::{Bound, ColumnStatistics};
use serde::{Deserialize, Serialize};

use crate::{
    Properties,
    schema::primitive_type,
    value::{Encoded, decimal_bytes},
};

/// Stored in the note, under the version of [`StagedLayout`](crate::layout::StagedLayout).
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ColumnMetrics {
    pub(crate) id: i32,
    pub(crate) bytes: u64,
    pub(crate) values: Option<u64>,
    pub(crate) nulls: Option<u64>,
    pub(crate) nans: Option<u64>,
    pub(crate) lower: Option<Encoded>,
    pub(crate) upper: Option<Encoded>,
}

impl ColumnMetrics {
    /// Returns `None` if the table's properties disable metrics for the column.
    pub(crate) fn new(column: &ColumnStatistics, schema: &Schema, properties: &Properties) -> Option<Self> {
        let id = column.field_id?;
        let kind = primitive_type(schema, id)?;
        let mode = properties
            .get(&format!("write.metadata.metrics.column.{}", schema.name_by_field_id(id)?))
            .or_else(|| properties.get("write.metadata.metrics.default"));
        let mode_is = |name| mode.is_some_and(|mode| mode.eq_ignore_ascii_case(name));
        // Parquet counts an empty list as a null element, so its counts do not describe the elements.
        let has_counts = !column.repeated;
        let has_bounds = has_counts && !mode_is("counts");
        let bound = |bound: &Option<Bound>, zero| encode(bound.as_ref().filter(|_| has_bounds)?, kind, zero);
        let is_float = matches!(kind, PrimitiveType::Float | PrimitiveType::Double);
        (!mode_is("none")).then(|| Self {
            id,
            bytes: column.bytes,
            values: has_counts.then_some(column.values),
            nulls: column.nulls.filter(|_| has_counts),
            nans: column.nans.filter(|_| has_counts && is_float),
            lower: bound(&column.min, -0.0),
            upper: bound(&column.max, 0.0),
        })
    }
}

/// Iceberg orders -0.0 before 0.0, so a bound of either becomes `zero`. UUIDs get no bounds, because Java compares them
/// as signed numbers and other readers as bytes.
fn encode(bound: &Bound, kind: &PrimitiveType, zero: f64) -> Option<Encoded> {
    use PrimitiveType as Kind;
    let widen = |value: f64| if value == 0.0 { zero } else { value };
    Some(Encoded(match (bound, kind) {
        (Bound::Boolean(value), Kind::Boolean) => vec![u8::from(*value)],
        (Bound::Int(value), Kind::Int | Kind::Date) => i32::try_from(*value).ok()?.to_le_bytes().into(),
        (Bound::Int(value), Kind::Long | Kind::Time | Kind::Timestamp | Kind::Timestamptz) => {
            value.to_le_bytes().into()
        }
        (Bound::Float(value), Kind::Float) => (widen(*value) as f32).to_le_bytes().into(),
        (Bound::Float(value), Kind::Double) => widen(*value).to_le_bytes().into(),
        (Bound::Decimal(value), Kind::Decimal { .. }) => decimal_bytes(*value).collect(),
        (Bound::Bytes(value), Kind::String) if str::from_utf8(value).is_ok() => value.clone(),
        (Bound::Bytes(value), Kind::Binary | Kind::Fixed(_)) => value.clone(),
        _ => return None,
    }))
}

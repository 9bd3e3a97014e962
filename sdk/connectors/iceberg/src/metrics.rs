//! The column statistics of a data file, which Iceberg calls metrics.

use std::collections::HashMap;

use iceberg::spec::{NestedFieldRef, PrimitiveType, Schema, Type};
use ratified_lake::format::{Bound, ColumnStatistics};
use serde::{Deserialize, Serialize};

use crate::{
    properties::Properties,
    schema::primitive_type,
    value::{Encoded, decimal_bytes},
};

const DEFAULT_MODE: Mode = Mode::Truncate(16);
const DEFAULT_MAX_INFERRED_COLUMNS: usize = 100;
/// Under `full`, a column with a longer minimum or maximum has no bounds.
const MAX_BOUND_BYTES: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    None,
    Counts,
    /// Characters of a string, or bytes.
    Truncate(usize),
    /// Engines return such a bound as the result of MIN or MAX, so it must be a value of the column.
    Full,
}

impl Mode {
    fn parse(text: &str) -> Option<Self> {
        match text.trim().to_ascii_lowercase().as_str() {
            "none" => Some(Self::None),
            "counts" => Some(Self::Counts),
            "full" => Some(Self::Full),
            other => {
                other.strip_prefix("truncate(")?.strip_suffix(')')?.parse().ok().filter(|n| *n > 0).map(Self::Truncate)
            }
        }
    }
}

/// How much a manifest says about each column, by the table's properties `write.metadata.metrics.*`.
pub(crate) struct Modes {
    /// The columns outside lists and maps.
    by_field_id: HashMap<i32, Mode>,
    others: Mode,
}

impl Modes {
    /// Like Java, it ignores an invalid mode, and limits the columns that get the built-in default.
    pub(crate) fn new(schema: &Schema, properties: &Properties) -> Self {
        let get = |key: &str| properties.get(&format!("write.metadata.metrics.{key}"));
        let default = get("default").map(|mode| Mode::parse(mode).unwrap_or(DEFAULT_MODE));
        let limit = get("max-inferred-column-defaults").and_then(|count| count.parse().ok());
        let mode = |(rank, id): (usize, i32)| {
            let own = schema.name_by_field_id(id).and_then(|name| Mode::parse(get(&format!("column.{name}"))?));
            let inferred = if rank < limit.unwrap_or(DEFAULT_MAX_INFERRED_COLUMNS) { DEFAULT_MODE } else { Mode::None };
            (id, own.or(default).unwrap_or(inferred))
        };
        let by_field_id = leaves(schema.as_struct().fields()).into_iter().enumerate().map(mode).collect();
        Self { by_field_id, others: default.unwrap_or(DEFAULT_MODE) }
    }

    /// Parquet's bounds must be long enough for the longest that a manifest takes.
    pub(crate) fn bound_bytes(&self) -> usize {
        let bytes = self.by_field_id.values().map(|mode| match mode {
            Mode::Full => MAX_BOUND_BYTES,
            Mode::Truncate(characters) => characters.saturating_mul(char::MAX.len_utf8()),
            Mode::None | Mode::Counts => 0,
        });
        bytes.max().unwrap_or(0).clamp(64, MAX_BOUND_BYTES)
    }
}

/// A struct's own primitive fields come before those of its children.
fn leaves(fields: &[NestedFieldRef]) -> Vec<i32> {
    let nested = fields.iter().flat_map(|field| match &*field.field_type {
        Type::Struct(children) => leaves(children.fields()),
        _ => Vec::new(),
    });
    fields.iter().filter(|field| field.field_type.is_primitive()).map(|field| field.id).chain(nested).collect()
}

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
    pub(crate) fn new(column: &ColumnStatistics, schema: &Schema, modes: &Modes) -> Option<Self> {
        let id = column.field_id?;
        let kind = primitive_type(schema, id)?;
        let mode = modes.by_field_id.get(&id).copied().unwrap_or(modes.others);
        if mode == Mode::None {
            return None;
        }
        // Parquet counts an empty list as a null element, so its counts do not describe the elements.
        let has_counts = !column.repeated;
        let bound = |bound: &Option<Bound>, is_upper: bool| {
            let bound = match (bound.as_ref().filter(|_| has_counts)?, mode) {
                (Bound::Bytes(bytes), Mode::Truncate(length)) => {
                    &Bound::Bytes(truncate(bytes, kind, length, is_upper)?)
                }
                (bound, Mode::Truncate(_)) => bound,
                (bound, Mode::Full) if column.is_exact => bound,
                _ => return None,
            };
            encode(bound, kind, if is_upper { 0.0 } else { -0.0 })
        };
        let is_float = matches!(kind, PrimitiveType::Float | PrimitiveType::Double);
        Some(Self {
            id,
            bytes: column.bytes,
            values: has_counts.then_some(column.values),
            nulls: column.nulls.filter(|_| has_counts),
            nans: column.nans.filter(|_| has_counts && is_float),
            lower: bound(&column.min, false),
            upper: bound(&column.max, true),
        })
    }
}

/// A shortened upper bound is raised to stay above the value. `None` if that is impossible.
fn truncate(bytes: &[u8], kind: &PrimitiveType, length: usize, is_upper: bool) -> Option<Vec<u8>> {
    fn shorten<T: Copy>(mut units: Vec<T>, length: usize, is_upper: bool, next: fn(T) -> Option<T>) -> Option<Vec<T>> {
        let is_cut = units.len() > length;
        units.truncate(length);
        if !is_cut || !is_upper {
            return Some(units);
        }
        loop {
            if let Some(raised) = next(units.pop()?) {
                units.push(raised);
                return Some(units);
            }
        }
    }
    if *kind != PrimitiveType::String {
        return shorten(bytes.to_vec(), length, is_upper, |byte| byte.checked_add(1));
    }
    let characters = str::from_utf8(bytes).ok()?.chars().collect();
    Some(String::from_iter(shorten(characters, length, is_upper, |c| (c..=char::MAX).nth(1))?).into_bytes())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_bound_still_bounds_its_value() {
        let text = |value: &str, is_upper| {
            truncate(value.as_bytes(), &PrimitiveType::String, 2, is_upper)
                .map(|bytes| String::from_utf8(bytes).unwrap())
        };
        for (value, lower, upper) in [
            ("ab", "ab", Some("ab")),
            ("東京都", "東京", Some("東亭")),
            ("a\u{d7ff}z", "a\u{d7ff}", Some("a\u{e000}")),
            ("a\u{10ffff}z", "a\u{10ffff}", Some("b")),
            ("\u{10ffff}\u{10ffff}z", "\u{10ffff}\u{10ffff}", None),
        ] {
            assert_eq!((text(value, false).as_deref(), text(value, true).as_deref()), (Some(lower), upper));
        }
        assert_eq!(truncate(&[1, 255, 0], &PrimitiveType::Binary, 2, true), Some(vec![2]));
    }
}

//! Encodes a file's statistics for the log. Readers skip files by them, so a doubtful bound is omitted.

use std::ops::Range;

use arrow_array::{
    temporal_conversions::timestamp_us_to_datetime,
    types::{Decimal128Type, DecimalType as _},
};
use arrow_schema::{DataType, Fields};
use ratified_lake::format::{Bound, ColumnStatistics};
use serde_json::{Map, Value, json};

const MICROS_PER_DAY: i64 = 86_400_000_000;
/// The years 1 to 9999, which every reader can parse.
pub(crate) const DAYS: Range<i64> = -719_162..2_932_897;
pub(crate) const MICROS: Range<i64> = DAYS.start * MICROS_PER_DAY..DAYS.end * MICROS_PER_DAY;

pub(crate) fn encode(fields: &Fields, rows: u64, columns: &[ColumnStatistics]) -> Value {
    let mut nulls = Map::new();
    let mut minima = Map::new();
    let mut maxima = Map::new();
    for column in columns.iter().filter(|column| !column.repeated) {
        insert(&mut nulls, &column.path, json!(column.nulls));
        if let Some((min, max)) = leaf_type(fields, &column.path).and_then(|data_type| bounds(column, data_type)) {
            insert(&mut minima, &column.path, min);
            insert(&mut maxima, &column.path, max);
        }
    }
    json!({"numRecords": rows, "nullCount": nulls, "minValues": minima, "maxValues": maxima, "tightBounds": true})
}

fn bounds(column: &ColumnStatistics, data_type: &DataType) -> Option<(Value, Value)> {
    // Engines disagree on the order of NaN.
    if data_type.is_floating() && column.nans != Some(0) {
        return None;
    }
    Some((bound(column.min.as_ref()?, data_type, false)?, bound(column.max.as_ref()?, data_type, true)?))
}

fn bound(bound: &Bound, data_type: &DataType, is_upper: bool) -> Option<Value> {
    let time = |micros: i64| timestamp_us_to_datetime(micros).filter(|_| MICROS.contains(&micros));
    Some(match (bound, data_type) {
        (Bound::Int(days), DataType::Date32) => json!(time(days.checked_mul(MICROS_PER_DAY)?)?.date().to_string()),
        // The log has milliseconds, and not every reader allows for a truncated maximum.
        (Bound::Int(micros), DataType::Timestamp(..)) => {
            let millis = micros.checked_add(if is_upper { 999 } else { 0 })?.div_euclid(1000);
            json!(time(millis.checked_mul(1000)?)?.to_string())
        }
        (Bound::Int(value), _) => json!(value),
        (Bound::Boolean(value), _) => json!(value),
        (Bound::Float(value), _) if value.is_finite() => json!(value),
        (Bound::Decimal(value), DataType::Decimal128(digits, scale)) => {
            json!(Decimal128Type::format_decimal(*value, *digits, *scale))
        }
        (Bound::Bytes(bytes), DataType::Utf8) => json!(str::from_utf8(bytes).ok()?),
        _ => return None,
    })
}

fn leaf_type<'a>(fields: &'a Fields, path: &[String]) -> Option<&'a DataType> {
    let (name, rest) = path.split_first()?;
    match fields.find(name)?.1.data_type() {
        DataType::Struct(children) => leaf_type(children, rest),
        leaf => Some(leaf),
    }
}

fn insert(object: &mut Map<String, Value>, path: &[String], value: Value) {
    let Some((name, rest)) = path.split_first() else { return };
    if rest.is_empty() {
        object.insert(name.clone(), value);
    } else if let Value::Object(child) = object.entry(name).or_insert_with(|| json!({})) {
        insert(child, rest, value);
    }
}

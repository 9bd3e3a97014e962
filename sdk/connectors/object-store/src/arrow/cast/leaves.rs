//! Converts columns that have no children.

use std::sync::Arc;

use arrow_array::{
    Array, ArrayRef, FixedSizeBinaryArray, Int64Array, IntervalMonthDayNanoArray, StringArray,
    cast::AsArray as _,
    make_array,
    types::{Decimal128Type, Float64Type, Int64Type, IntervalDayTime, IntervalDayTimeType, IntervalMonthDayNano},
};
use arrow_schema::{DataType, Field, IntervalUnit, Schema};
use ratified_runtime::Cause;

use super::{convert, invalid_value};
use crate::{
    arrow::{
        ArrowValue, Origin,
        exact::whole_float,
        temporal::{DAY, Kind, Temporal, nanos_per},
        to_record_batch,
    },
    format::misconfigured,
};

const MILLISECOND: i64 = 1_000_000;
/// A Parquet interval: months, days and milliseconds, each an unsigned little-endian integer of 32 bits.
pub(crate) const STORED_INTERVAL: DataType = DataType::FixedSizeBinary(12);

/// `None` if no value of this type converts.
pub(super) fn cast(array: &ArrayRef, field: &Field, wanted: &DataType, path: &str) -> Option<Result<ArrayRef, Cause>> {
    use DataType::{Boolean, Decimal128, FixedSizeBinary, Interval};
    use IntervalUnit::{DayTime, MonthDayNano};

    let found = array.data_type();
    let origin = Origin::of(field);
    let is_uuid = field.extension_type_name() == Some("arrow.uuid");
    let is_untyped = matches!(origin, Some(Origin::Partition | Origin::ParentDirectory)); // From a `name=value` folder.
    Some(match (found, wanted) {
        (Decimal128(precision, _), _) if found == wanted => {
            let valid = array.as_primitive::<Decimal128Type>().validate_decimal_precision(*precision);
            valid.map(|()| array.clone()).map_err(|error| invalid_value(path, error))
        }
        (FixedSizeBinary(16), _) if is_uuid && wanted.is_string() => as_records(array, wanted, path),
        (_, FixedSizeBinary(16)) if found.is_string() => as_records(array, wanted, path),
        _ if found.is_string() && wanted.is_string() => convert(array, wanted, path),
        _ if (found.is_string() || found.is_binary()) && wanted.is_binary() => {
            convert(array, &DataType::LargeBinary, path).and_then(|bytes| convert(&bytes, wanted, path))
        }
        _ if found.is_string() && (Clock::of(wanted).is_some() || wanted.is_decimal()) => {
            as_records(array, wanted, path)
        }
        _ if found.is_string() && is_untyped && (wanted.is_numeric() || *wanted == Boolean) => {
            convert(array, wanted, path)
        }
        _ if found.is_numeric() && wanted.is_numeric() => number(array, wanted, path),
        (FixedSizeBinary(12), Interval(MonthDayNano)) => Ok(read_intervals(array.as_fixed_size_binary())),
        (Interval(MonthDayNano), FixedSizeBinary(12)) => write_intervals(array.as_primitive(), path),
        (Interval(MonthDayNano), Interval(DayTime)) => without_months(array.as_primitive(), path),
        (Interval(_), Interval(MonthDayNano)) => convert(array, wanted, path),
        _ => {
            let from = Clock::of(found)?;
            let to = Clock::of(wanted).filter(|to| from.converts_to(*to, origin == Some(Origin::Int96)))?;
            rescale(array, from, to, path).and_then(|counts| from_counts(counts, wanted, path))
        }
    })
}

/// Converts each value as the field of a serde record.
fn as_records(array: &ArrayRef, wanted: &DataType, path: &str) -> Result<ArrayRef, Cause> {
    // Records support no other zones and decimals.
    let supported = match *wanted {
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(unit, Some("UTC".into())),
        DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal256(precision, scale) => DataType::Decimal128(precision.min(38), scale),
        _ => wanted.clone(),
    };
    let schema = Arc::new(Schema::new(vec![Field::new(path, supported, true)]));
    let records: Vec<_> = (0..array.len()).map(|row| (ArrowValue::new(array, row, true),)).collect();
    let column = to_record_batch(&schema, &records)?.column(0).clone();
    if wanted.is_temporal() { retyped(&column, wanted) } else { convert(&column, wanted, path) }
}

fn number(array: &ArrayRef, wanted: &DataType, path: &str) -> Result<ArrayRef, Cause> {
    use DataType::{Float16, Float32, Float64};

    let found = array.data_type();
    match (found, wanted) {
        (Float16 | Float32, Float32 | Float64) => convert(array, wanted, path),
        _ if found.is_floating() && wanted.is_integer() => {
            let bits = if *found == Float64 { f64::MANTISSA_DIGITS } else { f32::MANTISSA_DIGITS };
            let whole = |value| whole_float(value, bits).map_err(|why| invalid_value(path, why));
            let integers =
                convert(array, &Float64, path)?.as_primitive::<Float64Type>().try_unary::<_, Int64Type, _>(whole)?;
            convert(&(Arc::new(integers) as ArrayRef), wanted, path)
        }
        _ if found.is_decimal() && matches!(wanted, Float32 | Float64) => decimals_as_floats(array, wanted, path),
        _ if (found.is_floating() && wanted.is_decimal()) || matches!(wanted, Float32 | Float64) => {
            as_records(array, wanted, path)
        }
        _ => {
            let converted = convert(array, wanted, path)?;
            let is_exact = convert(&converted, found, path)?.to_data() == array.to_data();
            if !is_exact {
                return Err(invalid_value(path, format!("converting {found} to {wanted} would round it")));
            }
            Ok(converted)
        }
    }
}

/// A float holds a decimal if it prints as the same number.
fn decimals_as_floats(array: &ArrayRef, wanted: &DataType, path: &str) -> Result<ArrayRef, Cause> {
    let texts = convert(array, &DataType::Utf8, path)?;
    let floats = convert(&texts, wanted, path)?;
    let digits =
        |text: &str| text.split('e').next().unwrap_or_default().replace(['-', '.'], "").trim_matches('0').to_owned();
    let printed = convert(&floats, &DataType::Utf8, path)?;
    let pairs = texts.as_string::<i32>().iter().zip::<&StringArray>(printed.as_string());
    match pairs.filter_map(|(text, float)| text.zip(float)).find(|(text, float)| digits(text) != digits(float)) {
        Some((text, _)) => Err(invalid_value(path, format!("{wanted} would round {text}"))),
        None => Ok(floats),
    }
}

/// What the integers of a temporal type count.
#[derive(Clone, Copy)]
struct Clock {
    /// `None` for a duration.
    kind: Option<Kind>,
    /// Nanoseconds per count.
    unit: i128,
}

impl Clock {
    fn of(data_type: &DataType) -> Option<Self> {
        match *data_type {
            DataType::Duration(unit) => Some(Self { kind: None, unit: nanos_per(unit) }),
            _ => Temporal::of(data_type).map(|time| Self { kind: Some(time.kind), unit: time.unit }),
        }
    }

    /// An `Instant` has a zone, and a `Local` timestamp has none. INT96 does not say, so it fills either column.
    fn converts_to(self, other: Self, is_int96: bool) -> bool {
        match (self.kind, other.kind) {
            (Some(Kind::Date), Some(Kind::Local)) | (Some(Kind::Local), Some(Kind::Date)) => true,
            (Some(Kind::Instant), Some(Kind::Local)) => is_int96,
            (from, to) => from == to,
        }
    }
}

/// A time is cut to its column's unit, also before 1970. A date or a duration must fit.
fn rescale(array: &ArrayRef, from: Clock, to: Clock, path: &str) -> Result<Int64Array, Cause> {
    let step = match to.kind {
        Some(Kind::Date) => DAY,
        None => to.unit,
        _ => 1,
    };
    let counts = counts(array)?;
    if step == 1 && to.unit >= from.unit {
        let ratio = (to.unit / from.unit) as i64;
        return Ok(if ratio == 1 { counts } else { counts.unary(|count| count.div_euclid(ratio)) });
    }
    counts.try_unary(|count| {
        let nanos = i128::from(count) * from.unit;
        if nanos % step != 0 {
            return Err(invalid_value(path, "a part of it would be dropped"));
        }
        i64::try_from(nanos / to.unit).map_err(|_| invalid_value(path, "it is out of range"))
    })
}

/// The integers of a date, time, timestamp or duration column.
pub(crate) fn counts(array: &dyn Array) -> Result<Int64Array, Cause> {
    let integers = retyped(array, &integer_of(array.data_type()))?;
    Ok(convert(&integers, &DataType::Int64, "")?.as_primitive().clone())
}

pub(crate) fn from_counts(counts: Int64Array, wanted: &DataType, path: &str) -> Result<ArrayRef, Cause> {
    retyped(&convert(&(Arc::new(counts) as ArrayRef), &integer_of(wanted), path)?, wanted)
}

fn integer_of(kind: &DataType) -> DataType {
    if kind.primitive_width() == Some(4) { DataType::Int32 } else { DataType::Int64 }
}

fn retyped(array: &dyn Array, kind: &DataType) -> Result<ArrayRef, Cause> {
    array.to_data().into_builder().data_type(kind.clone()).build().map(make_array).map_err(misconfigured)
}

fn read_intervals(stored: &FixedSizeBinaryArray) -> ArrayRef {
    let interval = |bytes: &[u8]| {
        let [months, days, millis] = bytes.as_chunks().0.try_into().unwrap_or([[0; 4]; 3]);
        let nanos = i64::from(u32::from_le_bytes(millis)) * MILLISECOND;
        IntervalMonthDayNano::new(i32::from_le_bytes(months), i32::from_le_bytes(days), nanos)
    };
    Arc::new(stored.iter().map(|bytes| bytes.map(interval)).collect::<IntervalMonthDayNanoArray>())
}

fn whole_millis<T: TryFrom<i64>>(nanos: i64) -> Option<T> {
    if nanos % MILLISECOND == 0 { T::try_from(nanos / MILLISECOND).ok() } else { None }
}

fn write_intervals(intervals: &IntervalMonthDayNanoArray, path: &str) -> Result<ArrayRef, Cause> {
    let bytes = |IntervalMonthDayNano { months, days, nanoseconds }| {
        let parts = [u32::try_from(months).ok()?, u32::try_from(days).ok()?, whole_millis(nanoseconds)?];
        Some(parts.map(u32::to_le_bytes).concat())
    };
    let invalid = || invalid_value(path, "Parquet stores no negative intervals, and only whole milliseconds");
    let stored =
        intervals.iter().map(|interval| interval.map(|interval| bytes(interval).ok_or_else(invalid)).transpose());
    let stored: Vec<_> = stored.collect::<Result<_, _>>()?;
    Ok(Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(stored.into_iter(), 12).map_err(misconfigured)?))
}

fn without_months(intervals: &IntervalMonthDayNanoArray, path: &str) -> Result<ArrayRef, Cause> {
    let narrow = |IntervalMonthDayNano { months, days, nanoseconds }| match whole_millis(nanoseconds) {
        Some(millis) if months == 0 => Ok(IntervalDayTime::new(days, millis)),
        _ => Err(invalid_value(path, "it is not days and milliseconds")),
    };
    Ok(Arc::new(intervals.try_unary::<_, IntervalDayTimeType, _>(narrow)?))
}

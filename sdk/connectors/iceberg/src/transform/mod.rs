//! Iceberg's partition transforms. The `iceberg` crate implements them for another Arrow version; the tests compare
//! both.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, BinaryArray, Int32Array, PrimitiveArray, StringArray,
    cast::AsArray,
    types::{Date32Type, Decimal128Type, Int32Type, Int64Type, TimestampMicrosecondType},
};
use arrow_schema::{DataType, TimeUnit};
use chrono::{Datelike, NaiveDate};
use iceberg::spec::Transform;

use crate::value;

const MICROS_PER_HOUR: i64 = 3_600_000_000;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The transform is not defined for this type or parameter.
    Undefined,
    /// The result for this row does not fit its type. A wrapped result would hide the row from filtered reads.
    OutOfRange(usize),
}

pub(crate) fn apply(transform: Transform, array: &ArrayRef) -> Result<ArrayRef, Failure> {
    let positive = |size: u32| i32::try_from(size).ok().filter(|size| *size > 0).ok_or(Failure::Undefined);
    match transform {
        Transform::Identity => Ok(Arc::clone(array)),
        Transform::Void => Ok(Arc::new(Int32Array::new_null(array.len()))),
        Transform::Bucket(count) => bucket(array, positive(count)?),
        Transform::Truncate(width) => truncate(array, positive(width)?),
        Transform::Year => by_day(array, |day| Some(date(day)?.year() - 1970)),
        Transform::Month => {
            by_day(array, |day| date(day).map(|date| (date.year() - 1970) * 12 + date.month0().cast_signed()))
        }
        Transform::Day => by_day(array, Some),
        Transform::Hour => {
            let hour = |micros: i64| micros.div_euclid(MICROS_PER_HOUR).try_into().ok();
            Ok(Arc::new(map::<TimestampMicrosecondType, Int32Type>(array, hour)?))
        }
        Transform::Unknown => Err(Failure::Undefined),
    }
}

pub(crate) fn date(days_since_1970: i32) -> Option<NaiveDate> {
    NaiveDate::from_epoch_days(days_since_1970)
}

fn map<I: ArrowPrimitiveType, O: ArrowPrimitiveType>(
    array: &ArrayRef,
    function: impl Fn(I::Native) -> Option<O::Native>,
) -> Result<PrimitiveArray<O>, Failure> {
    let array = array.as_primitive_opt::<I>().ok_or(Failure::Undefined)?;
    array
        .try_unary(|value| function(value).ok_or(value))
        .map_err(|failed| Failure::OutOfRange(array.iter().position(|value| value == Some(failed)).unwrap_or(0)))
}

fn by_day(array: &ArrayRef, function: impl Fn(i32) -> Option<i32>) -> Result<ArrayRef, Failure> {
    let result: Int32Array = match array.data_type() {
        DataType::Timestamp(TimeUnit::Microsecond, _) => map::<TimestampMicrosecondType, _>(array, |micros| {
            function(micros.div_euclid(24 * MICROS_PER_HOUR).try_into().ok()?)
        }),
        _ => map::<Date32Type, _>(array, function),
    }?;
    Ok(Arc::new(result))
}

fn bucket(array: &ArrayRef, count: i32) -> Result<ArrayRef, Failure> {
    // Ints hash as longs, so that promoting a column keeps its buckets.
    let array = match array.data_type() {
        DataType::Int32 => Arc::new(array.as_primitive::<Int32Type>().unary::<_, Int64Type>(i64::from)),
        DataType::Date32 => Arc::new(array.as_primitive::<Date32Type>().unary::<_, Int64Type>(i64::from)),
        _ => Arc::clone(array),
    };
    let mut bytes = Vec::new();
    let buckets = (0..array.len()).map(|row| {
        bytes.clear();
        value::encode(&*array, row, &mut bytes)?;
        let hash = murmur3::murmur3_32(&mut bytes.as_slice(), 0).ok()?;
        Some((hash.cast_signed() & i32::MAX) % count)
    });
    let buckets = buckets.collect::<Option<Vec<_>>>().ok_or(Failure::Undefined)?;
    Ok(Arc::new(Int32Array::new(buckets.into(), array.nulls().cloned())))
}

fn truncate(array: &ArrayRef, width: i32) -> Result<ArrayRef, Failure> {
    let length = width.unsigned_abs() as usize;
    Ok(match array.data_type() {
        DataType::Int32 => Arc::new(map::<Int32Type, Int32Type>(array, |n| n.checked_sub(n.rem_euclid(width)))?),
        DataType::Int64 => Arc::new(map::<Int64Type, Int64Type>(array, |n| n.checked_sub(n.rem_euclid(width.into())))?),
        kind @ DataType::Decimal128(precision, _) => {
            let limit = 10_i128.saturating_pow((*precision).into());
            let floor = |n: i128| n.checked_sub(n.rem_euclid(width.into())).filter(|n| *n > -limit);
            Arc::new(map::<Decimal128Type, Decimal128Type>(array, floor)?.with_data_type(kind.clone()))
        }
        DataType::Utf8 => {
            let end = |text: &str| text.char_indices().nth(length).map_or(text.len(), |(end, _)| end);
            Arc::new(array.as_string::<i32>().iter().map(|text| text?.get(..end(text?))).collect::<StringArray>())
        }
        DataType::Binary => {
            Arc::new(array.as_binary::<i32>().iter().map(|all| all?.get(..length).or(all)).collect::<BinaryArray>())
        }
        _ => return Err(Failure::Undefined),
    })
}

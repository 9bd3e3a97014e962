use arrow_array::{
    Date32Array, Decimal128Array, DictionaryArray, Float32Array, Float64Array, Int64Array, NullArray, StringArray,
    TimestampMicrosecondArray, TimestampNanosecondArray, UInt64Array,
    types::{Int8Type, Int64Type},
};
use arrow_schema::{
    DataType::{Date32, Decimal128, Float32, Float64, Int32, Int64, Timestamp, Utf8},
    TimeUnit::{Microsecond, Nanosecond},
};
use ratified_runtime::{
    ErrorScope::{self, Record, Sink},
    SinkError,
};

use super::*;
use crate::arrow::ArrowValue;

/// The first value as JSON.
fn cast_from(origin: Option<Origin>, array: impl Array + 'static, wanted: DataType) -> Result<String, ErrorScope> {
    let field = Field::new("a", array.data_type().clone(), true);
    let field = origin.into_iter().fold(field, |field, origin| origin.mark(field));
    let batch = RecordBatch::try_new(Arc::new(Schema::new(vec![field])), vec![Arc::new(array)]).unwrap();
    let cast = cast_batch(&batch, &Arc::new(Schema::new(vec![Field::new("a", wanted, true)])), UnknownFields::Stop);
    let cast = cast.map_err(|cause| SinkError::Rejected(cause).scope())?;
    Ok(serde_json::to_string(&ArrowValue::new(cast.column(0), 0, false)).unwrap().replace('"', ""))
}

fn cast(array: impl Array + 'static, wanted: DataType) -> Result<String, ErrorScope> {
    cast_from(None, array, wanted)
}

fn ok(text: &str) -> Result<String, ErrorScope> {
    Ok(text.to_owned())
}

#[test]
fn a_number_keeps_its_value_or_rejects_its_record() {
    let float = |value| Float64Array::from(vec![value]);
    let decimal = |units, precision| Decimal128Array::from(vec![units]).with_precision_and_scale(precision, 2).unwrap();
    assert_eq!(cast(float(4.11), Decimal128(38, 18)), ok("4.110000000000000000"));
    assert_eq!(cast(Float32Array::from(vec![4.11]), Decimal128(9, 4)), ok("4.1100"));
    assert_eq!([2.0, -0.0].map(|value| cast(float(value), Int32)), [ok("2"), ok("0")]);
    assert_eq!([cast(float(0.1), Float32), cast(decimal(411, 38), Float64)], [ok("0.1"), ok("4.11")]);
    assert_eq!([cast(decimal(0, 3), Float64), cast(decimal(150, 3), Decimal128(5, 1))], [ok("0.0"), ok("1.5")]);
    let rejected = [
        cast(float(1.005), Decimal128(9, 2)),
        cast(float(2.5), Int64),
        cast(float(1e17), Int64),
        cast(float(f64::NAN), Int64),
        cast(float(0.123_456_789), Float32),
        cast(decimal(1_234_567_890_123_456_789, 38), Float64),
        cast(decimal(151, 3), Decimal128(5, 1)),
        cast(decimal(1000, 3), Decimal128(3, 2)),
        cast(UInt64Array::from(vec![u64::MAX]), Int64),
        cast(Int64Array::from(vec![(1 << 53) + 1]), Float64),
    ];
    assert_eq!(rejected.to_vec(), vec![Err(Record); 10]);
}

#[test]
fn a_time_is_cut_and_keeps_its_zone() {
    let nanos = |value| TimestampNanosecondArray::from(vec![value]);
    let instant = || TimestampMicrosecondArray::from(vec![0]).with_timezone("Europe/Berlin");
    assert_eq!(cast(nanos(-1), Timestamp(Microsecond, None)), ok("1969-12-31T23:59:59.999999"));
    assert_eq!([cast(nanos(0), Date32), cast(nanos(1), Date32)], [ok("1970-01-01"), Err(Record)]);
    assert_eq!(cast(Date32Array::from(vec![2_932_896]), Timestamp(Nanosecond, None)), Err(Record));
    assert_eq!(cast(instant(), Timestamp(Nanosecond, Some("UTC".into()))), ok("1970-01-01T00:00:00Z"));
    assert_eq!(cast(nanos(0), Timestamp(Microsecond, Some("UTC".into()))), Err(Sink));
    assert_eq!(cast(instant(), Timestamp(Microsecond, None)), Err(Sink));
    assert_eq!(cast_from(Some(Origin::Int96), instant(), Timestamp(Microsecond, None)), ok("1970-01-01T00:00:00"));
}

#[test]
fn only_the_text_of_a_partition_becomes_a_number() {
    let text = |value| StringArray::from(vec![value]);
    assert_eq!([cast(text("09"), Int64), cast_from(Some(Origin::Partition), text("09"), Int64)], [Err(Sink), ok("9")]);
    assert_eq!([cast(text("2026-01-01"), Date32), cast(text("today"), Date32)], [ok("2026-01-01"), Err(Record)]);
    assert_eq!(cast(DictionaryArray::<Int8Type>::from_iter(["a"]), Utf8), ok("a"));
    assert_eq!([cast(NullArray::new(1), Utf8), cast(Float64Array::from(vec![None]), Utf8)], [ok("null"), ok("null")]);
}

#[test]
fn a_slice_is_not_rejected_for_values_outside_it() {
    let lists =
        ListArray::from_iter_primitive::<Int64Type, _, _>([Some([Some(1)]), Some([Some(i64::MAX)]), Some([None])]);
    let casts = [0, 1, 2].map(|row| cast(lists.slice(row, 1), DataType::new_large_list(Int32, false)));
    assert_eq!(casts, [ok("[1]"), Err(Record), Err(Record)]);
}

use std::{collections::BTreeMap, sync::Arc};

use arrow_cast::display::array_value_to_string;
use arrow_schema::{
    DataType::{self, *},
    Schema, TimeUnit,
};
use ratified_runtime::{ErrorScope, SinkError};
use serde::Deserialize;
use serde_json::json;

use super::*;

#[derive(Serialize)]
struct One<T> {
    v: T,
}

/// The first column as text.
fn convert(fields: Vec<Field>, record: impl Serialize) -> Result<String, ErrorScope> {
    let batch = to_record_batch(&Arc::new(Schema::new(fields)), &[record]);
    let batch = batch.map_err(|cause| SinkError::Rejected(cause).scope())?;
    Ok(array_value_to_string(batch.column(0), 0).unwrap())
}

fn stored(kind: DataType, v: impl Serialize) -> Result<String, ErrorScope> {
    convert(vec![Field::new("v", kind, false)], One { v })
}

#[test]
fn a_value_is_stored_exactly_or_rejected() {
    let money = || Decimal128(5, 2);
    let millis = || Timestamp(TimeUnit::Millisecond, None);
    for (result, expected) in [
        (stored(money(), 0.29), "0.29"),
        (stored(money(), "-1.500"), "-1.50"),
        (stored(money(), "1e2"), "100.00"),
        (stored(money(), "-12.5E-1"), "-1.25"),
        (stored(money(), "0E-100"), "0.00"),
        (stored(money(), 7), "7.00"),
        (stored(Float32, 0.1), "0.1"),
        (stored(Float64, 0), "0.0"),
        (stored(Int8, 127_u128), "127"),
        (stored(Binary, [1_u8, 255]), "01ff"),
        (stored(Date32, "2024-03-04"), "2024-03-04"),
        (stored(millis(), "2024-03-04T05:06:07.1239"), "2024-03-04T05:06:07.123"),
        (stored(millis(), "1969-12-31T23:59:59.9999"), "1969-12-31T23:59:59.999"),
    ] {
        assert_eq!(result.as_deref(), Ok(expected));
    }
    let rejected = [
        stored(money(), "1.005"),
        stored(money(), 1000.0),
        stored(money(), ""),
        stored(money(), "1,5"),
        stored(money(), "e2"),
        stored(money(), "1e-3"),
        stored(money(), "1e127"),
        stored(money(), f64::NAN),
        stored(Float32, 0.123_456_789_012),
        stored(Float32, 1e300),
        stored(Float64, (1_i64 << 53) + 1),
        stored(Int8, 128),
        stored(Int8, None::<i8>),
        stored(Decimal128(38, 2), 1.234_567_890_123_456_8e16),
        stored(FixedSizeBinary(16), "customer-unknown"),
        stored(millis(), "2024-03-04T05:06:07+02:00"),
        stored(DataType::new_list(Float32, false), vec![16_777_217]),
    ];
    assert!(rejected.iter().all(|result| *result == Err(ErrorScope::Record)), "{rejected:?}");
}

#[test]
fn a_mismatched_struct_stops_the_job_and_a_mismatched_map_is_a_bad_record() {
    let field = |name, is_nullable| Field::new(name, Int64, is_nullable);
    for fields in [
        vec![field("other", true)],
        vec![field("v", true), field("required", false)],
        vec![Field::new("v", Boolean, true)],
    ] {
        assert_eq!(convert(fields.clone(), One { v: 2 }), Err(ErrorScope::Sink));
        assert_eq!(convert(fields, json!({"v": 2})), Err(ErrorScope::Record));
    }
    assert_eq!(convert(vec![field("v", true)], json!(2)), Err(ErrorScope::Record));
    assert_eq!(stored(Struct(vec![field("other", true)].into()), One { v: 2 }), Err(ErrorScope::Sink));
    assert_eq!(convert(vec![field("v", true), field("a", true)], json!({"a": 1, "v": 2})).unwrap(), "2");
}

#[test]
fn a_derived_schema_holds_its_type() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Size {
        Small,
        Large,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Order {
        id: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        sizes: Vec<Size>,
        tags: BTreeMap<String, (i8, bool)>,
    }
    let tags = [("a".to_owned(), (1, true)), ("b".to_owned(), (2, false))].into();
    let orders = vec![Order { id: u64::MAX, note: None, sizes: vec![Size::Large, Size::Small], tags }];
    let batch = to_record_batch(&schema_of::<Order>().unwrap(), &orders).unwrap();
    assert_eq!(serde_arrow::from_record_batch::<Vec<Order>>(&batch).unwrap(), orders);
    #[derive(Deserialize)]
    #[allow(dead_code, reason = "only its type is used")]
    struct Nested {
        lists: Option<Vec<Option<(u8, f32)>>>,
        map: BTreeMap<i16, Vec<String>>,
    }
    // Earlier releases derived their schemas with `serde_arrow`.
    let options = serde_arrow::schema::TracingOptions::new()
        .map_as_struct(false)
        .sequence_as_large_list(false)
        .strings_as_large_utf8(false);
    let earlier: Vec<arrow_schema::FieldRef> = serde_arrow::schema::SchemaLike::from_type::<Nested>(options).unwrap();
    assert_eq!(schema_of::<Nested>().unwrap().fields().to_vec(), earlier);
    assert!(schema_of::<serde_json::Value>().unwrap_err().to_string().contains("Parquet::with_schema"));
}

#[test]
fn times_and_decimals_are_derived_and_any_other_field_can_be_declared() {
    #[derive(Deserialize)]
    #[allow(dead_code, reason = "only its type is used")]
    struct Payment {
        pair: (uuid::Uuid, chrono::DateTime<chrono::Utc>, Option<chrono::NaiveDate>),
        local: BTreeMap<uuid::Uuid, chrono::NaiveDateTime>,
        items: Vec<Item>,
    }
    #[derive(Deserialize)]
    #[allow(dead_code, reason = "only its type is used")]
    struct Item {
        price: rust_decimal::Decimal,
        tax: Option<rust_decimal::Decimal>,
        extra: serde_json::Value,
    }
    let error = schema_of::<Payment>().unwrap_err().to_string();
    assert!(error.contains(r#"declare one with column_type("items.extra", ..)"#), "{error}");
    let schema = schema_with::<Payment>(&[("items.extra", Utf8), ("items.tax", Decimal128(9, 2))]).unwrap();
    let leaves = schema.flattened_fields().into_iter().filter(|field| !field.data_type().is_nested());
    let time = |zone: Option<&str>| Timestamp(TimeUnit::Microsecond, zone.map(Into::into));
    let expected = [Utf8, time(Some("UTC")), Date32, Utf8, time(None), Decimal128(38, 18), Decimal128(9, 2), Utf8];
    assert_eq!(Vec::from_iter(leaves.map(|field| field.data_type().clone())), expected);
    assert!(
        schema_with::<Item>(&[("extra", Utf8), ("typo", Utf8)]).unwrap_err().to_string().contains(r#"no field "typo""#)
    );
}

#[test]
fn a_char_is_a_string_at_any_depth() {
    #[derive(Serialize, Deserialize)]
    enum Size {
        Small,
    }
    #[derive(Serialize, Deserialize)]
    struct Letter<C>(C);
    #[derive(Serialize, Deserialize)]
    struct Record<C: Ord> {
        others: (u32, i8, f64, bool, String, Size),
        list: Vec<Option<Letter<C>>>,
        map: BTreeMap<C, (u32, C)>,
    }
    assert_eq!(schema_of::<Record<char>>().unwrap(), schema_of::<Record<String>>().unwrap());
}

#[test]
fn dates_agree_with_chrono() {
    let dates = temporal::Temporal::of(&Date32).unwrap();
    for day in (-719_162..2_932_896).step_by(97).chain(10_000..12_000).chain([2_932_896]) {
        let text = arrow_array::temporal_conversions::date32_to_datetime(day).unwrap().date().to_string();
        assert_eq!(dates.parse(&text), Ok(day.into()), "{text}");
    }
}

#[test]
fn timestamps_are_parsed_in_iso_and_sql_forms() {
    for (text, has_zone, millis) in [
        ("1970-01-02", false, 86_400_000),
        ("1970-01-01 01:02", false, 3_720_000),
        ("1969-12-31 23:59:59.9990000000", false, -1),
        ("1970-01-01T00:00:01.5Z", true, 1500),
        ("1969-12-31 23:59:60 UTC", true, 0),
        ("1970-01-01 02:00:00+02", true, 0),
        ("1970-01-01 05:30:00 +0530", true, 0),
        ("1970-01-01 00:00:00-00:44:30", true, 2_670_000),
    ] {
        let column = |zone: bool| temporal::Temporal::of(&Timestamp(TimeUnit::Millisecond, zone.then(|| "UTC".into())));
        assert_eq!(column(has_zone).unwrap().parse(text), Ok(millis), "{text}");
        assert!(column(!has_zone).unwrap().parse(text).unwrap_err().contains("an offset"), "{text}");
    }
}

#[test]
fn implausible_dates_and_times_are_rejected() {
    for (kind, values) in [
        (Date32, json!(["01-02-24", "24-01-02", "1900-02-29", "2024-04-31", "2024-01-02 10:00", "", 20_240_102])),
        (Date64, json!([1, "0000-01-01"])),
        (Time32(TimeUnit::Second), json!([-1, 86_400, "24:00", "23:59:60", "01:00 PM", "01:02.5"])),
        (Timestamp(TimeUnit::Second, None), json!(["24-01-02T03:04:05", 1_704_164_645_000_i64])),
        (Timestamp(TimeUnit::Nanosecond, None), json!(["9999-01-01", "+024-01-02", "2024-01-02 03"])),
    ] {
        for value in values.as_array().unwrap() {
            assert_eq!(stored(kind.clone(), value), Err(ErrorScope::Record), "{value}");
        }
    }
}

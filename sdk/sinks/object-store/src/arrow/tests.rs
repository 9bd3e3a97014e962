use std::collections::BTreeMap;

use arrow_cast::display::array_value_to_string;
use arrow_schema::{DataType::*, TimeUnit};
use ratified::{ErrorScope, SinkError};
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
    let (money, millis) = (|| Decimal128(5, 2), || Timestamp(TimeUnit::Millisecond, None));
    for (result, expected) in [
        (stored(money(), 0.29), "0.29"),
        (stored(money(), "-1.500"), "-1.50"),
        (stored(money(), 7), "7.00"),
        (stored(Float32, 0.1), "0.1"),
        (stored(Float64, 0), "0.0"),
        (stored(Int8, 127_u128), "127"),
        (stored(Binary, [1_u8, 255]), "01ff"),
        (stored(Date32, "2024-03-04"), "2024-03-04"),
        (stored(millis(), "2024-03-04T05:06:07.123000"), "2024-03-04T05:06:07.123"),
    ] {
        assert_eq!(result.as_deref(), Ok(expected));
    }
    let rejected = [
        stored(money(), "1.005"),
        stored(money(), 1000.0),
        stored(money(), ""),
        stored(money(), f64::NAN),
        stored(Float32, 0.123_456_789_012),
        stored(Float32, 1e300),
        stored(Float64, (1_i64 << 53) + 1),
        stored(Int8, 128),
        stored(Int8, None::<i8>),
        stored(millis(), "2024-03-04T05:06:07.1234"),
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
    assert!(schema_of::<serde_json::Value>().unwrap_err().to_string().contains("Parquet::with_schema"));
}

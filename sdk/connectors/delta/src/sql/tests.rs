use std::sync::Arc;

use arrow_array::{
    ArrayRef, Date32Array, Decimal128Array, Float32Array, Int64Array, StringArray, StructArray,
    TimestampMicrosecondArray,
};
use arrow_schema::{Field, TimeUnit};

use super::*;

/// Three rows. The last has nulls and a NaN.
fn batch() -> RecordBatch {
    let ids: ArrayRef = Arc::new(Int64Array::from(vec![Some(1), Some(-5), None]));
    let prices = Decimal128Array::from(vec![Some(1050), Some(1051), None]).with_precision_and_scale(10, 2).unwrap();
    let inner = vec![Field::new("x", DataType::Int64, true)];
    let nested = StructArray::new(inner.into(), vec![ids.clone()], Some(vec![false, true, true].into()));
    RecordBatch::try_from_iter([
        ("id", ids),
        ("Full name", Arc::new(StringArray::from(vec![Some("it's"), Some("東京 abab"), None]))),
        ("price", Arc::new(prices)),
        ("ratio", Arc::new(Float32Array::from(vec![0.1, -0.0, f32::NAN]))),
        ("day", Arc::new(Date32Array::from(vec![Some(18_262), Some(18_261), None]))),
        ("at", Arc::new(TimestampMicrosecondArray::from(vec![Some(1), Some(0), None]).with_timezone("UTC"))),
        ("s", Arc::new(nested)),
    ])
    .unwrap()
}

fn accepted_rows(sql: &str) -> Result<Vec<usize>, String> {
    let batch = batch();
    let properties = HashMap::from([("delta.constraints.c".to_owned(), sql.to_owned())]);
    let constraints = Constraints::new(&properties, batch.schema().fields())?;
    Ok((0..3).filter(|row| constraints.check(&batch.slice(*row, 1)).is_ok()).collect())
}

#[test]
fn constraints_of_both_dialects_accept_the_rows_that_spark_accepts() {
    for (sql, rows) in [
        ("id > 0", &[0][..]),
        ("NOT (0 < ID)", &[1]),
        ("id > 0 AND id < 10 OR id = - 5", &[0, 1]),
        ("id IS NULL OR id <> 1", &[1, 2]),
        ("id NOT IN (1, NULL)", &[]),
        ("`Full name` IN (\"it's\", 'b')", &[0]),
        ("\"Full name\" = 'it''s'", &[0]),
        ("`Full name` LIKE '_京%ab'", &[1]),
        ("`Full name` NOT LIKE '%'", &[]),
        ("character_length(`Full name`) = 7", &[1]),
        ("price BETWEEN 0 AND 10.5", &[0]),
        ("price <= '10.50'::decimal(10, 2)", &[0]),
        ("price > 10.505 AND price > id", &[1]),
        ("price < 99999999999999999999999999999999999999", &[0, 1]),
        ("ratio <= 0.1", &[1]),
        ("ratio >= 0", &[0, 1, 2]),
        ("day >= '2020-01-01'", &[0]),
        ("day < DATE '2020-01-01'", &[1]),
        ("day < arrow_cast('2020-01-01', 'Date32') AND day > at", &[1]),
        ("at > TIMESTAMP '1970-01-01 02:00:00+02:00'", &[0]),
        ("s.x IS NOT NULL", &[1]),
        ("get_field(s, 'x') < 0 AND s IS NOT NULL", &[1]),
    ] {
        assert_eq!(accepted_rows(sql).as_deref(), Ok(rows), "{sql}");
    }
    let long = vec!["id = 1"; 2000].join(" OR ");
    assert_eq!(accepted_rows(&long), Ok(vec![0]));
}

#[test]
fn anything_doubtful_is_rejected_by_name() {
    for sql in [
        "id % 2 = 0",
        "at <= current_timestamp()",
        "day < '2024-01-01 10:00:00'",
        "ratio < 16777217",
        "at <= current_date",
        "id",
        "id > 0 id",
        "missing > 0",
        "`Full name` > 1",
        "`Full name` = \"id\"",
        "`Full name` LIKE 'a\\%'",
        "s = s",
        "day > 'yesterday'",
        "price > CAST(1.005 AS DECIMAL(10, 2))",
    ] {
        assert!(accepted_rows(sql).unwrap_err().contains("delta.constraints.c"), "{sql}");
    }
}

#[test]
fn only_constant_defaults_have_a_value() {
    let instant = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    for (sql, column, expected) in [
        ("-7", DataType::Int32, Some(json!(-7))),
        ("'new'", DataType::Utf8, Some(json!("new"))),
        ("NULL", DataType::Binary, Some(Value::Null)),
        ("1.50", DataType::Decimal128(5, 2), Some(json!("150e-2"))),
        ("0.5", DataType::Float64, Some(json!(0.5))),
        ("DATE '2024-01-31'", DataType::Date32, Some(json!("2024-01-31"))),
        ("'2024-01-31 01:00:00+01:00'", instant.clone(), Some(json!("2024-01-31 00:00:00 UTC"))),
        ("current_timestamp()", instant, None),
        ("1.5", DataType::Int32, None),
    ] {
        assert_eq!(default_value(sql, &column), expected, "{sql}");
    }
}

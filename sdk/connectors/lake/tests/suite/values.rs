//! The meaning of a record's values: time units, text formats, characters and unusual partitions.

use std::sync::Arc;

use ratified_lake::{
    LakeSink,
    arrow::schema::{
        DataType::{self, Binary, Date32, Date64, FixedSizeBinary, Int64, Time32, Timestamp, Utf8},
        Field, Schema,
        TimeUnit::{Microsecond, Millisecond, Nanosecond, Second},
    },
};
use ratified_runtime::ErrorScope;
use serde_json::{Value, json};

use super::{Fixture, Lake, append, stage};

fn sink<X: Fixture>(lake: &Lake<X>, columns: Vec<(&str, DataType)>) -> LakeSink<X::Format, Value> {
    let fields: Vec<_> = columns.into_iter().map(|(name, kind)| Field::new(name, kind, true)).collect();
    LakeSink::records(lake.table()).create_table_with(Arc::new(Schema::new(fields)))
}

pub(crate) async fn declared_types<X: Fixture>(lake: &Lake<X>) {
    const SECONDS: i64 = 1_704_164_645;
    let local = "2024-01-02 03:04:05";
    let utc = "2024-01-02 03:04:05+00:00";
    let times = Field::new("t", DataType::new_large_list(Timestamp(Second, None), true), true);
    let key = Field::new("k", Utf8, false);
    let value = Field::new_struct("v", vec![times], true);
    let map = Field::new_map("", "pairs", key, value, false, true).data_type().clone();
    let mut cases = vec![
        ("s", Timestamp(Second, None), json!(SECONDS), local),
        ("ms", Timestamp(Millisecond, Some("+02:00".into())), json!(SECONDS * 1000), utc),
        ("ns", Timestamp(Nanosecond, None), json!(SECONDS * 1_000_000_000), local),
        ("local", Timestamp(Microsecond, None), json!(local), local),
        ("utc", Timestamp(Microsecond, Some("UTC".into())), json!("2024-01-02 05:04:05+02"), utc),
        ("day", Date32, json!(1), "1970-01-02"),
        ("day_ms", Date64, json!(86_400_000), "1970-01-02"),
        ("uuid", FixedSizeBinary(16), json!("61616161-6161-6161-6161-616161616162"), "b'aaaaaaaaaaaaaaab'"),
        ("map", map, json!({"a": {"t": [SECONDS]}}), "[('a', {'t': [datetime.datetime(2024, 1, 2, 3, 4, 5)]})]"),
    ];
    if X::NAME == "iceberg" {
        cases.push(("time", Time32(Millisecond), json!(3_600_000), "01:00:00"));
    }
    let open = || sink(lake, cases.iter().map(|case| (case.0, case.1.clone())).collect());
    // The second sink finds the table already created.
    for _ in 0..2 {
        append(&open(), vec![cases.iter().map(|case| (case.0, case.2.clone())).collect()]).await;
    }
    assert_eq!(lake.tool.lines(), vec![Vec::from_iter(cases.iter().map(|case| case.3)).join(","); 2]);
    stage(&open(), vec![json!({})]).await.unwrap();
    for bad in [
        json!({"uuid": "customer-unknown"}),
        json!({"s": SECONDS * 1000}),
        json!({"day": "24-01-02"}),
        json!({"day": 20_240_102}),
    ] {
        assert_eq!(stage(&open(), vec![bad]).await.unwrap_err().scope(), ErrorScope::Record);
    }
}

pub(crate) async fn undeclared_units<X: Fixture>(lake: &Lake<X>) {
    let millis = || vec![json!({"at": 1_767_225_600_000_i64})];
    append(&sink(lake, vec![("at", Timestamp(Microsecond, None))]), vec![json!({"at": 1})]).await;
    let existing = || LakeSink::<X::Format, Value>::records(lake.table());
    let error = stage(&existing(), millis()).await.unwrap_err();
    assert!(error.scope() == ErrorScope::Record && error.to_string().contains("column_type"), "{error}");
    assert_eq!(stage(&existing().column_type("typo", Utf8), millis()).await.unwrap_err().scope(), ErrorScope::Sink);
    append(&existing().column_type("at", Timestamp(Millisecond, None)), millis()).await;
    append(
        &existing().column_type("at", Timestamp(Nanosecond, None)),
        vec![json!({"at": "2026-01-02 00:00:00.000001999"})],
    )
    .await;
    append(&existing(), vec![json!({"at": 0}), json!({"at": 1_767_398_400_000_000_i64})]).await;
    let mut lines = lake.tool.lines();
    lines.sort();
    let expected = [
        "1970-01-01 00:00:00",
        "1970-01-01 00:00:00.000001",
        "2026-01-01 00:00:00",
        "2026-01-02 00:00:00.000001",
        "2026-01-03 00:00:00",
    ];
    assert_eq!(lines, expected);
}

pub(crate) async fn characters<X: Fixture>(lake: &Lake<X>) {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Grade {
        id: u32,
        letter: char,
    }
    append(&LakeSink::<X::Format, _>::records(lake.table()).create_table(), vec![Grade { id: 1, letter: 'é' }]).await;
    assert_eq!(lake.tool.lines(), ["1,é"]);
}

/// A declaration chooses the type of a new column only.
pub(crate) async fn bytes<X: Fixture>(lake: &Lake<X>) {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Message {
        declared: Option<Vec<u8>>,
        undeclared: Vec<u8>,
    }
    let open = || LakeSink::<X::Format, Message>::records(lake.table()).create_table();
    for sink in [open().column_type("declared", Binary), open(), open().column_type("undeclared", Binary)] {
        append(&sink, vec![Message { declared: Some(vec![0, 255]), undeclared: vec![0, 255] }]).await;
    }
    assert_eq!(lake.tool.lines(), [r"b'\x00\xff',[0, 255]"; 3]);
}

/// SeaweedFS's table buckets validate directory names.
pub(crate) async fn unusual_partitions<X: Fixture>(lake: &Lake<X>) {
    let value = if X::NAME == "iceberg" { "" } else { "50% 東/+?" };
    let sink = sink(lake, vec![("id", Int64), ("order-type", Utf8), ("2nd", Utf8)]).partition_by(["order-type", "2nd"]);
    append(&sink, vec![json!({"id": 1, "order-type": value, "2nd": ".."})]).await;
    assert_eq!(lake.tool.lines(), [format!("1,{value},..")]);
}

//! Values, statistics, partitions, file sizes and memory.

use std::{path::PathBuf, sync::Arc};

use ratified_lake::{
    LakeSink,
    arrow::{
        array::{ArrayRef, DictionaryArray, Int32Array, RecordBatch, types::Int8Type},
        parquet::basic::Compression,
        schema::{DataType, Field, Schema, SchemaRef, TimeUnit::Microsecond},
    },
};
use ratified_runtime::{Committed, SinkWriter as _, TwoPhaseSink as _};
use serde_json::{Value, json};

use super::{Fixture, Lake, Row, append, assert_stops, commit, new_txn, stage};

fn nullable(name: &str, data_type: DataType) -> Field {
    Field::new(name, data_type, true)
}

fn all_types() -> SchemaRef {
    let key = Field::new("key", DataType::Utf8, false);
    Arc::new(Schema::new(vec![
        Field::new("id", DataType::Int64, false),
        nullable("text", DataType::Utf8),
        nullable("flag", DataType::Boolean),
        nullable("day", DataType::Date32),
        nullable("at", DataType::Timestamp(Microsecond, Some("UTC".into()))),
        nullable("local", DataType::Timestamp(Microsecond, None)),
        nullable("price", DataType::Decimal128(30, 2)),
        nullable("list", DataType::new_list(DataType::Int32, true)),
        Field::new_struct("nested", vec![nullable("x", DataType::Int32)], true),
        Field::new_map("map", "entries", key, nullable("value", DataType::Int32), false, true),
    ]))
}

pub(crate) async fn types_and_statistics<X: Fixture>(lake: &Lake<X>) {
    let long = "ü".repeat(200);
    let records = [
        json!({"id": 1, "text": "../a b/%2F=:'\"", "flag": false, "day": "1969-12-31", "price": "-1.00",
            "at": "1969-12-31T23:59:59.999001Z", "local": "1969-12-31T23:59:59.000001",
            "list": [1, null], "nested": {"x": 7}, "map": {"k": 8}}),
        json!({"id": 2, "text": long, "flag": true, "day": "9999-12-31", "price": "1234567890123456789012.99",
            "at": "2024-03-04T05:06:07.000999+01:00", "local": "9999-12-31T23:59:59.999999"}),
        json!({"id": 3}),
    ];
    let expected = [
        "1,../a b/%2F=:'\",False,1969-12-31,1969-12-31 23:59:59.999001+00:00,1969-12-31 23:59:59.000001,-1.00,\
         [1, None],{'x': 7},[('k', 8)]"
            .to_owned(),
        format!(
            "2,{long},True,9999-12-31,2024-03-04 04:06:07.000999+00:00,9999-12-31 23:59:59.999999,\
             1234567890123456789012.99,None,None,None"
        ),
        format!("3{}", ",None".repeat(9)),
    ];
    // With one file per row, each value is either a bound or a partition value.
    for partition_by in [&["id"][..], &["text", "flag", "day", "at", "local", "price"]] {
        lake.next_table();
        let sink = LakeSink::<X::Format, Value>::records(lake.table()).create_table_with(all_types());
        append(&sink.partition_by(partition_by.iter().copied()), records.to_vec()).await;
        let mut lines = lake.tool.lines();
        lines.sort();
        assert_eq!((&lines[..], lake.run("files")), (&expected[..], json!(3)));
        assert_eq!(lake.tool.check_filters(2), (49, Vec::new()));
    }

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Measurement {
        id: i32,
        value: f32,
    }
    lake.next_table();
    let sink = LakeSink::<X::Format, _>::records(lake.table()).create_table();
    for values in [[(1, 0.1), (2, 0.7)], [(3, 1.5), (4, f32::NAN)], [(5, -2.5), (6, f32::INFINITY)]] {
        append(&sink, values.map(|(id, value)| Measurement { id, value }).into()).await;
    }
    assert_eq!(lake.tool.check_filters(4), (26, Vec::new()));
}

pub(crate) async fn batches_by_name<X: Fixture>(lake: &Lake<X>) {
    lake.sink().partition_by(["label"]).writer().await.unwrap();
    let sink = LakeSink::<X::Format, _>::batches(lake.table());
    let ids = |ids: [i32; 2]| ("id", Arc::new(Int32Array::from(ids.to_vec())) as ArrayRef);
    let labels = |name| (name, Arc::new(DictionaryArray::<Int8Type>::from_iter(["a", "b"])) as ArrayRef);
    let batch = |columns: Vec<_>| RecordBatch::try_from_iter(columns).unwrap();
    append(&sink, vec![batch(vec![labels("label"), ids([1, 2])]), batch(vec![ids([3, 4])]).slice(1, 1)]).await;
    assert_stops(stage(&sink, vec![batch(vec![ids([5, 6]), labels("typo")])]).await, "typo");
    assert_stops(stage(&sink, vec![batch(vec![labels("label")])]).await, "requires column \"id\"");
    let mut lines = lake.tool.lines();
    lines.sort();
    assert_eq!(lines, ["1,a", "2,b", "4,None"]);
}

/// A row with a distinct label of 1,000 bytes.
fn wide_row(id: u64, number: u64) -> Row {
    Row { id, label: Some(format!("{number:010}").repeat(100)) }
}

fn sizes(files: &[PathBuf]) -> Vec<u64> {
    files.iter().map(|file| file.metadata().unwrap().len()).collect()
}

pub(crate) async fn file_sizes(lake: &Lake<impl Fixture>) {
    let sink = lake.sink().file_bytes(100_000).compression(Compression::UNCOMPRESSED);
    append(&sink, (0..1000).map(|id| wide_row(id, id)).collect()).await;
    let sizes = sizes(&lake.files("/part-").await);
    assert!(
        sizes.len() > 5 && sizes[..sizes.len() - 1].iter().all(|size| (90_000..160_000).contains(size)),
        "{sizes:?}"
    );
    assert_eq!(lake.ids(), (0..1000).collect::<Vec<_>>());
}

pub(crate) async fn large_partitions(lake: &Lake<impl Fixture>) {
    let sink = lake.sink().partition_by(["id"]).memory_bytes(4 << 20).compression(Compression::UNCOMPRESSED);
    let mut writer = sink.writer().await.unwrap();
    let txn = new_txn();
    let mut handle = writer.begin(&txn).await.unwrap();
    // One partition is encoded at once, and the other is spilled.
    for start in (0..10_000).step_by(250) {
        let rows = (start..start + 250).map(|number| wide_row(number % 2, number));
        writer.write(&txn, &mut handle, rows.collect()).await.unwrap();
    }
    assert!(!lake.files(".staged").await.is_empty(), "nothing has left memory");
    writer.pre_commit(&txn, &mut handle).await.unwrap();
    let sizes = sizes(&lake.files(".staged").await);
    assert!(sizes.iter().all(|size| *size < 3 << 20), "{sizes:?}");
    assert_eq!(commit(&sink, &(txn, handle)).await.unwrap(), Committed::Now);
    assert!(lake.ids() == [[0; 5000], [1; 5000]].concat());
}

pub(crate) async fn many_partitions(lake: &Lake<impl Fixture>) {
    const MEMORY: u64 = 8 << 20;
    const ROWS: u64 = 11_000;
    let sink = lake.sink().partition_by(["id"]).memory_bytes(MEMORY as usize).compression(Compression::UNCOMPRESSED);
    let mut writer = sink.writer().await.unwrap();
    let txn = new_txn();
    let mut handle = writer.begin(&txn).await.unwrap();
    let partition = |number: u64| number % 1000;
    for start in (0..ROWS).step_by(1000) {
        let rows = (start..start + 1000).map(|number| wide_row(partition(number), number));
        writer.write(&txn, &mut handle, rows.collect()).await.unwrap();
    }
    writer.pre_commit(&txn, &mut handle).await.unwrap();
    assert_eq!(lake.files(".staged").await.len(), 1000, "one file per partition, although the rows exceed memory");
    assert!(serde_json::to_vec(&handle).unwrap().len() < 300);
    assert_eq!(commit(&sink, &(txn, handle)).await.unwrap(), Committed::Now);
    let mut expected: Vec<_> = (0..ROWS).map(partition).collect();
    expected.sort_unstable();
    assert!(lake.ids() == expected);
}

pub(crate) async fn invalid_settings<X: Fixture>(lake: &Lake<X>) {
    let existing = || LakeSink::<X::Format, Row>::records(lake.table());
    for (sink, text) in [
        (existing(), "set create_table"),
        (existing().partition_by(["id"]), "applies only to a new table"),
        (lake.sink().partition_by(["typo"]), "typo"),
        (lake.sink().name("a.b"), "invalid sink name"),
        (lake.sink().file_bytes(0), "file_bytes"),
        (lake.sink().memory_bytes(1), "memory_bytes"),
        (lake.sink().staging_prefix("/a/../b"), "staging_prefix"),
        (lake.sink().staging_prefix("relative"), "absolute path"),
    ] {
        assert_stops(sink.writer().await, text);
    }
}

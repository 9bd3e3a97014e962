//! Large input is rejected before it takes memory, or is handled within the cap.

use std::{fs, path::Path, sync::Arc};

use ratified::{
    author::{Committed, ErrorScope, SinkCommitter as _, SinkWriter as _, TwoPhaseSink as _, TxnContext},
    job::{Read, Source},
    object_store::{
        arrow::{
            array::{ArrayRef, Int64Array, RecordBatch, cast::AsArray as _, new_null_array, types::Int64Type},
            schema::{DataType, Field, Schema, SchemaRef},
        },
        committed_objects,
        store::memory::InMemory,
    },
    prelude::*,
    protocol::{Epoch, TxnId},
    spi::WriterHooks as _,
};
use ratified_servers::memory;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::rejected_batches::python;

fn txn() -> TxnContext {
    TxnContext::new("job".parse().unwrap(), TxnId::last_of(1), Epoch::FIRST)
}

/// Nullable integer columns named `c0`, `c1` and so on.
fn integers(columns: usize) -> SchemaRef {
    let fields = (0..columns).map(|number| Field::new(format!("c{number}"), DataType::Int64, true));
    Arc::new(Schema::new(Vec::from_iter(fields)))
}

/// Keeps all records until the source ends.
async fn read_all<S: Source>(mut source: S) -> Result<Vec<S::Record>, Cause> {
    source.seek(None).await?;
    let mut records = Vec::new();
    loop {
        match source.read(10_000).await? {
            Read::Records(read) => records.extend(read),
            Read::Idle => tokio::task::yield_now().await,
            Read::End => return Ok(records),
        }
    }
}

#[tokio::test]
async fn a_parquet_page_above_the_limit_is_not_decoded() {
    if !memory::is_alone() {
        return;
    }
    let dir = TempDir::new().unwrap();
    python(
        &dir,
        "import pyarrow as pa, pyarrow.parquet as pq\n\
         huge = pa.table({'a\\nb': [bytes(257 << 20)]})\n\
         pq.write_table(huge, 'huge', compression='zstd', use_dictionary=False, write_statistics=False)\n\
         rows = pa.table({'blob': [n.to_bytes(1000, 'big') for n in range(500)]})\n\
         pq.write_table(rows, 'dictionary')\n\
         pq.write_table(rows, 'pages', use_dictionary=False, write_batch_size=10, data_page_size=10000)",
    );
    let _cap = memory::cap();
    let source = |name: &str| ParquetSource::new(dir.path().join(name));
    let error = read_all(source("huge")).await.unwrap_err().to_string();
    assert!(error.contains(r#"column "a\nb" has a page of"#) && error.contains("raise max_page_bytes"), "{error}");
    let error = read_all(source("dictionary").max_page_bytes(100_000)).await.unwrap_err().to_string();
    assert!(error.contains("a page of 502000 bytes"), "{error}");
    let records = read_all(source("pages").max_page_bytes(100_000)).await.unwrap();
    assert_eq!(records.iter().map(|record| record.batch().num_rows()).sum::<usize>(), 500);
}

#[tokio::test]
async fn a_narrow_csv_file_fills_a_wide_schema() {
    if !memory::is_alone() {
        return;
    }
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("in.csv");
    fs::write(&path, format!("c1,c0\n{}", "1,2\n".repeat(50_000))).unwrap();
    let _cap = memory::cap();
    let records = read_all(CsvSource::new(path).batches(integers(2000))).await.unwrap();
    let batches = Vec::from_iter(records.iter().map(|record| record.value().unwrap()));
    assert_eq!(batches.iter().map(|batch| batch.num_rows()).sum::<usize>(), 50_000);
    assert_eq!(batches[0].column(0).as_primitive::<Int64Type>().value(0), 2);
    assert_eq!(batches[0].column(1999).null_count(), batches[0].num_rows());
}

#[tokio::test]
async fn small_partitions_of_a_wide_parquet_schema_share_the_memory() {
    const PARTITIONS: usize = 150;
    const ROWS: usize = 50;
    if !memory::is_alone() {
        return;
    }
    let _cap = memory::cap();
    let schema = integers(60);
    let store = InMemory::new();
    let txn = txn();
    let sink = ObjectStoreSink::multipart(store.clone(), "rows".parse().unwrap(), Parquet::batches(schema.clone()));
    let sink = sink.partition_by_columns(&["c0"]).build().unwrap();
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn).await.unwrap();
    let mut columns = vec![new_null_array(&DataType::Int64, ROWS); 60];
    for partition in (0..PARTITIONS as i64).cycle().take(3 * PARTITIONS) {
        columns[0] = Arc::new(Int64Array::from(vec![partition; ROWS]));
        let batch = RecordBatch::try_new(schema.clone(), columns.clone()).unwrap();
        writer.write(&txn, &mut handle, vec![batch]).await.unwrap();
    }
    writer.pre_commit(&txn, &mut handle).await.unwrap();
    assert_eq!(sink.committer().await.unwrap().commit(&txn, &handle).await.unwrap(), Committed::Now);
    let objects = committed_objects(&store, "", &"rows".parse().unwrap()).await.unwrap();
    assert_eq!(objects.len(), PARTITIONS);
}

#[tokio::test]
async fn a_lake_stops_at_its_limit_of_partitions_within_one_batch() {
    if !memory::is_alone() {
        return;
    }
    let dir = TempDir::new().unwrap();
    let txn = txn();
    let _cap = memory::cap();
    let sink = DeltaSink::batches(dir.path()).create_table_with(integers(2)).partition_by(["c0"]);
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn).await.unwrap();
    let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(0..2_000_000));
    let batch = RecordBatch::try_from_iter([("c0", keys)]).unwrap();
    let error = writer.write(&txn, &mut handle, vec![batch]).await.unwrap_err();
    assert!(error.scope() == ErrorScope::Capacity && error.to_string().contains("100000 partitions"), "{error}");
}

fn events(table: &Path) -> DeltaSink<Value> {
    let fields = vec![Field::new("id", DataType::Int64, true), Field::new("key", DataType::Utf8, true)];
    DeltaSink::records(table).create_table_with(Arc::new(Schema::new(fields))).partition_by(["key"])
}

#[tokio::test]
async fn long_partition_values_end_a_checkpoint_early() {
    let dir = TempDir::new().unwrap();
    let txn = txn();
    let mut writer = events(dir.path()).memory_bytes(8 << 20).writer().await.unwrap();
    let mut handle = writer.begin(&txn).await.unwrap();
    for (key, is_full) in [("a", false), ("b", true)] {
        writer.write(&txn, &mut handle, vec![json!({"id": 1, "key": key.repeat(600_000)})]).await.unwrap();
        assert_eq!(writer.is_full(), is_full);
    }
}

#[tokio::test]
async fn a_stray_record_gets_a_short_error_and_adds_no_column() {
    if !memory::is_alone() {
        return;
    }
    let dir = TempDir::new().unwrap();
    let txn = txn();
    let _cap = memory::cap();
    let wide: Value = (0..50_000).map(|number| (format!("f{number}"), number)).collect();
    let long = json!({"\u{1b}\n".repeat(450_000): wide});
    for (policy, record, scope) in [
        (UnknownFields::Stop, long.clone(), ErrorScope::Sink),
        (UnknownFields::Reject, long.clone(), ErrorScope::Record),
        (UnknownFields::Add, long, ErrorScope::Record),
        (UnknownFields::Add, wide, ErrorScope::Record),
        (UnknownFields::Add, json!({"id": 1, "key": "", "new": 1}), ErrorScope::Record),
    ] {
        let mut writer = events(dir.path()).unknown_fields(policy).writer().await.unwrap();
        let mut handle = writer.begin(&txn).await.unwrap();
        let error = writer.write(&txn, &mut handle, vec![record]).await.unwrap_err();
        let text = error.to_string();
        assert!(error.scope() == scope && text.len() < 1000 && !text.contains(char::is_control), "{policy:?}: {text}");
    }
    assert!(!dir.path().join(format!("_delta_log/{:020}.json", 1)).exists());
}

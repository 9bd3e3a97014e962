//! The newest readers, and readers about a year old, see what the lake and Parquet sinks wrote.

use std::{fs, path::Path, process::Command, sync::Arc};

use ratified::{
    TwoPhaseSink,
    job::IntoSink,
    object_store::arrow::{array::RecordBatch, parquet::arrow::arrow_reader::ParquetRecordBatchReader},
    prelude::*,
};
use ratified_servers::{IcebergCatalog, old_python, program::text, python};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/values/readers.py");

fn script(python: &Path, arguments: &[&str]) {
    let output = Command::new(python).arg(SCRIPT).args(arguments).output().unwrap();
    assert!(output.status.success(), "{} {arguments:?}: {}", python.display(), text(&output));
}

async fn load(
    dir: &Path,
    name: &str,
    batch: &RecordBatch,
    sink: impl IntoSink<Sink: TwoPhaseSink<Record = RecordBatch>>,
) {
    let halves = [batch.slice(0, 3), batch.slice(3, batch.num_rows() - 3)];
    let job =
        Job::named(name).source(MemorySource::new(halves)).sink(sink).state_dir(dir.join(format!("{name}.state")));
    job.batch_records(1).checkpoint_records(1).stop_on_signals(false).run().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_and_new_readers_see_every_type_and_partition() {
    let catalog = IcebergCatalog::apache();
    let dir = tempfile::tempdir().unwrap();
    let (dir, root) = (dir.path(), dir.path().to_str().unwrap());
    script(&python(), &["generate", root]);
    let input = fs::File::open(dir.join("input.parquet")).unwrap();
    let all = ParquetRecordBatchReader::try_new(input, 100).unwrap().next().unwrap().unwrap();

    let without = |name: &str| {
        all.project(&Vec::from_iter((0..all.num_columns()).filter(|index| all.schema().field(*index).name() != name)))
            .unwrap()
    };
    // Delta has no time of day.
    let batch = without("time");
    let delta = DeltaSink::batches(dir.join("delta")).create_table_with(batch.schema());
    load(dir, "delta", &batch, delta.partition_by(["home-city", "hour"])).await;
    let plain = DeltaSink::batches(dir.join("plain")).create_table_with(batch.schema());
    load(dir, "plain", &batch, plain).await;
    // The old Polars cannot open an Iceberg table with a UUID column.
    for (name, batch) in [("iceberg", all.clone()), ("keyless", without("key"))] {
        let table = IcebergTable::rest(catalog.url(), format!("shop.{name}")).location(format!("file://{root}/{name}"));
        let sink = IcebergSink::batches(table).create_table_with(batch.schema());
        load(dir, name, &batch, sink.partition_by(["home-city", "hour(hour)"])).await;
    }
    let batch = with_unannotated_types(&all);
    fs::create_dir(dir.join("parquet")).unwrap();
    let files = ObjectStoreSink::local(dir.join("parquet"), "rows".parse().unwrap(), Parquet::batches(batch.schema()));
    load(dir, "parquet", &batch, files.build().unwrap()).await;

    for python in [python(), old_python()] {
        script(&python, &["check", root, &catalog.url()]);
    }
}

/// Adds the Arrow types that Parquet has no annotation for, which the input file therefore cannot have.
fn with_unannotated_types(batch: &RecordBatch) -> RecordBatch {
    use ratified::object_store::arrow::array::{ArrayRef, Date64Array, Time32SecondArray, TimestampSecondArray};

    let rows = batch.num_rows();
    let schema = batch.schema();
    let extra: [(_, ArrayRef); 3] = [
        ("seconds", Arc::new(TimestampSecondArray::from(vec![60; rows]))),
        ("clock", Arc::new(Time32SecondArray::from(vec![60; rows]))),
        ("date64", Arc::new(Date64Array::from(vec![86_400_000; rows]))),
    ];
    let extra = RecordBatch::try_from_iter(extra).unwrap();
    let fields = [&schema.fields()[..], &extra.schema().fields()[..]].concat();
    let schema = ratified::object_store::arrow::schema::Schema::new(fields);
    RecordBatch::try_new(Arc::new(schema), [batch.columns(), extra.columns()].concat()).unwrap()
}

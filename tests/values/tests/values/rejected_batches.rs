//! A Delta table rejects one row of an Arrow batch.

use std::{fs, process::Command};

use ratified::{object_store::arrow::schema_of, prelude::*};
use ratified_servers::program::text;
use serde_json::Value;
use tempfile::TempDir;

/// Runs a script in `dir`, and returns what it prints.
pub(crate) fn python(dir: &TempDir, script: &str) -> String {
    let output = Command::new(ratified_servers::python()).current_dir(dir).args(["-c", script]).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn without_dead_letters_a_job_stops_at_the_row_that_the_table_rejects() {
    #[derive(serde::Deserialize)]
    #[allow(dead_code, reason = "only its schema is used")]
    struct Order<Cents> {
        id: i64,
        cents: Cents,
    }
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name);
    let lines: String = (1..=3000).map(|id| format!("{id},{}\n", if id == 1500 { "" } else { "5" })).collect();
    fs::write(path("in.csv"), format!("id,cents\n{lines}")).unwrap();
    let job = || {
        let source = CsvSource::new(path("in.csv")).batches(schema_of::<Order<Option<i64>>>().unwrap());
        let table = DeltaSink::batches(path("table")).create_table_with(schema_of::<Order<i64>>().unwrap());
        Job::named("orders").source(DirectorySource::new(source)).sink(table).state_dir(path("state"))
    };
    let count = || python(&dir, "import deltalake; print(deltalake.DeltaTable('table').count())");

    let error = job().run().await.unwrap_err().to_string();
    assert!(error.contains("line 1501"), "{error}");
    assert_eq!(count(), "1499");

    job().dead_letters(FileSink::json(path("rejects"))).run().await.unwrap();
    assert_eq!(count(), "2999");
    let letters = python(&dir, "import glob; print(*(open(file).read() for file in glob.glob('rejects/*.jsonl')))");
    let letter: Value = serde_json::from_str(&letters).unwrap();
    assert_eq!(letter["content"], "1500,");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_bad_row_beside_a_categorical_column_does_not_multiply_the_files() {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name);
    fs::create_dir(path("in")).unwrap();
    python(
        &dir,
        "import pyarrow as pa, pyarrow.parquet as pq\n\
         names = pa.array(f'customer-{id:030}' for id in range(20000))\n\
         ids = [None if id == 15000 else id for id in range(20000)]\n\
         pq.write_table(pa.table({'id': ids, 'name': names.dictionary_encode()}), 'in/a.parquet')\n\
         pq.write_table(pa.schema([pa.field('id', pa.int64(), False), ('name', pa.string())]).empty_table(), 'schema')",
    );
    let schema = ParquetSource::new(path("schema")).schema().unwrap();
    let job = Job::named("load")
        .source(ParquetSource::new(path("in")))
        .sink(DeltaSink::batches(path("table")).create_table_with(schema))
        .dead_letters(FileSink::json(path("rejects")));
    let summary = job.state_dir(path("state")).run().await.unwrap();
    let files = fs::read_dir(path("table")).unwrap().count();
    assert!(summary.records_out == 19_999 && files < 12, "{summary}, {files} files");
}

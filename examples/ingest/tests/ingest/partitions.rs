//! Hive partitions, written by whole jobs.

use ratified::{TwoPhaseSink, job::IntoSink, object_store::arrow, prelude::*};
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Serialize, Deserialize)]
struct Visit {
    id: usize,
    page: Option<String>,
}

fn visits() -> Vec<Visit> {
    let pages =
        ["2024-03-04", "../../x", "..", "/a b+c", "k=v%2F\\", "Zürich\n", "NULL", ""].map(|page| Some(page.to_owned()));
    pages.into_iter().chain([None]).cycle().take(36).enumerate().map(|(id, page)| Visit { id, page }).collect()
}

fn partition(visit: &Visit) -> Partition {
    Partition::default().and_optional("page", visit.page.as_ref())
}

/// Both readers must find every visit, and its page in the path.
fn check(dir: &TempDir, root: &str, format: &str) {
    let script = format!(
        "import duckdb, pyarrow.dataset as ds\nrows = duckdb.sql(\"from read_{format}('{root}/**/*.{format}*', \
         hive_partitioning=true) select id, page order by id\")\ntable = ds.dataset('{root}', format='{format}', \
         partitioning='hive').to_table().sort_by('id')\nresult = [[dict(id=id, page=page) for id, page in \
         rows.fetchall()], table.to_pylist()]"
    );
    assert_eq!(python(dir, &script), json!([visits(), visits()]));
}

/// Loads compressed files that each start with a record whose partition is too long.
async fn load(dir: &TempDir, sink: impl IntoSink<Sink: TwoPhaseSink<Record = Visit>>) {
    let bad = format!("{{ \"id\": 99, \"page\": \"{}\" }}", "x".repeat(300));
    for (name, visits) in ["gzip", "zstd"].iter().zip(visits().chunks(18)) {
        let lines: String = visits.iter().map(|visit| format!("{}\n", json!(visit))).collect();
        fs::write(dir.path().join(name), format!("{bad}\n{lines}")).unwrap();
    }
    python(
        dir,
        "import pyarrow\nfor c in 'gzip', 'zstd': open(c + '.in', 'wb').write(pyarrow.compress(open(c, 'rb').read(), \
         c))",
    );
    let job =
        Job::named("visits").source(DirectorySource::new(JsonLinesSource::new(dir.path().join("*.in")))).sink(sink);
    job.dead_letters(FileSink::json(dir.path().join("bad")))
        .state_dir(dir.path().join("state"))
        .batch_records(7)
        .run()
        .await
        .unwrap();
    let letters = content(&dir.path().join("bad"), "jsonl");
    let originals: Vec<_> =
        letters.lines().map(|line| serde_json::from_str::<DeadLetter>(line).unwrap().content).collect();
    assert_eq!(originals, [&*bad; 2]);
}

#[tokio::test]
async fn json_files_are_partitioned_and_rolled() {
    let dir = tempdir().unwrap();
    load(&dir, FileSink::json(dir.path().join("out")).partition_by(partition).file_bytes(1)).await;
    check(&dir, "out", "json");
    assert_eq!(fs::read_dir(dir.path().join("out/page=2024-03-04")).unwrap().count(), 4);
}

#[tokio::test]
async fn structs_become_partitioned_parquet() {
    let dir = tempdir().unwrap();
    let format = Parquet::from_type().unwrap().omit_columns(&["page"]);
    load(
        &dir,
        ObjectStoreSink::local(dir.path(), "out".parse().unwrap(), format).partition_by(partition).file_bytes(1),
    )
    .await;
    check(&dir, "out", "parquet");
    assert!(fs::read_dir(dir.path().join("out/page=2024-03-04")).unwrap().count() > 1);
}

#[tokio::test]
async fn arrow_batches_are_split_by_partition_and_existing_output_is_detected() {
    let dir = tempdir().unwrap();
    let schema = arrow::schema_of::<Visit>().unwrap();
    let reordered = |rows: &[Visit]| arrow::to_record_batch(&schema, rows).unwrap().project(&[1, 0]).unwrap();
    let run = |state| {
        let format = Parquet::batches(schema.clone()).omit_columns(&["page"]);
        let sink = ObjectStoreSink::local(dir.path(), "out".parse().unwrap(), format).partition_by_columns(&["page"]);
        Job::named("visits")
            .source(MemorySource::new(visits().chunks(20).map(reordered)))
            .sink(sink)
            .state_dir(dir.path().join(state))
            .run()
    };
    assert_eq!(run("state").await.unwrap().records_out, 36);
    assert!(run("lost-state").await.is_err());
    check(&dir, "out", "parquet");
}

#[tokio::test]
async fn a_field_without_a_column_stops_the_job_before_any_commit() {
    let dir = input("in.csv", "id,page\n1,\n");
    let format = Parquet::with_schema(arrow::schema_of::<Visit>().unwrap().project(&[0]).unwrap().into());
    let sink = ObjectStoreSink::local(dir.path(), "out".parse().unwrap(), format);
    let job = Job::named("visits").source(CsvSource::<Visit>::new(dir.path().join("in.csv"))).sink(sink);
    let error = job
        .dead_letters(FileSink::json(dir.path().join("bad")))
        .state_dir(dir.path().join("state"))
        .run()
        .await
        .unwrap_err();
    assert!(error.to_string().contains(r#"field "page" has no column among ["id"]"#), "{error}");
    assert!(!dir.path().join("out").exists() && content(dir.path(), "jsonl").is_empty());
}

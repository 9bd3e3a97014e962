//! Two jobs add columns to one table while they are killed.

use std::{
    collections::BTreeMap,
    env, fs,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use ratified::{TwoPhaseSink, job::IntoSink, object_store::arrow::schema_of, prelude::*};
use ratified_servers::{IcebergCatalog, Postgres, program::text, table_tool::TableTool, tally};
use serde_json::{Value, json};

const TEST: &str = "new_fields::columns_are_added_exactly_once_under_kills_and_with_two_writers";
/// Makes this test run one job instead: the kind of sink, its address, the directory and the job's number.
const JOB: &str = "RATIFIED_NEW_FIELDS_JOB";
/// Makes that job wait at its last record, so that it cannot finish before it is killed.
const AWAITS_KILL: &str = "RATIFIED_NEW_FIELDS_AWAITS_KILL";
const ROWS: u64 = 60;
const KILLS: usize = 4;

#[derive(serde::Deserialize)]
struct Initial {
    #[expect(dead_code, reason = "only its schema is used")]
    id: i64,
}

/// Both jobs start a new field every ten rows.
fn record(id: u64) -> Value {
    json!({"id": id, format!("f{}", id % ROWS / 10): id})
}

async fn run(dir: &Path, number: u64, sink: impl IntoSink<Sink: TwoPhaseSink<Record = Value>>) {
    let source = MemorySource::new((number * ROWS..(number + 1) * ROWS).map(record));
    let progress = dir.join(format!("{number}.progress"));
    let report = move |record: Value| {
        let row = record["id"].as_u64().unwrap() % ROWS;
        fs::write(&progress, row.to_string()).unwrap();
        if row == ROWS - 1 && env::var_os(AWAITS_KILL).is_some() {
            thread::sleep(Duration::from_secs(600));
        }
        record
    };
    let job = Job::named(format!("job{number}"))
        .source(source)
        .map(report)
        .sink(sink)
        .state_dir(dir.join(number.to_string()));
    job.batch_records(2).checkpoint_records(4).run().await.unwrap();
}

async fn job(arguments: &str) {
    let (kind, address, dir, number): (String, String, String, u64) = serde_json::from_str(arguments).unwrap();
    let dir = Path::new(&dir);
    let schema = schema_of::<Initial>().unwrap();
    let add = UnknownFields::Add;
    match kind.as_str() {
        "delta" => run(dir, number, DeltaSink::records(address).create_table_with(schema).unknown_fields(add)).await,
        "iceberg" => {
            let sink = IcebergSink::records(IcebergTable::rest(address, "shop.t"));
            run(dir, number, sink.create_table_with(schema).unknown_fields(add)).await;
        }
        _ => run(dir, number, PostgresSink::table(&Database::new(&address).unwrap(), "t").unknown_fields(add)).await,
    }
}

/// Kills the job around the time that it meets each of several new fields, and then lets it finish.
fn supervise(kind: &str, address: &str, dir: &Path, number: u64) {
    let mut random = StdRng::seed_from_u64(number);
    let progress = dir.join(format!("{number}.progress"));
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", TEST, "--nocapture"]).env(JOB, json!([kind, address, dir, number]).to_string());
    for field in 0..KILLS as u64 {
        let mut child = command.env(AWAITS_KILL, "1").stdout(Stdio::null()).spawn().unwrap();
        let has_reached =
            || fs::read_to_string(&progress).ok().and_then(|row| row.parse::<u64>().ok()) >= Some(field * 10);
        while !has_reached() && child.try_wait().unwrap().is_none() {
            thread::sleep(Duration::from_millis(2));
        }
        thread::sleep(Duration::from_millis(random.random_range(0..60)));
        child.kill().unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(9), "{kind} job {number} ended before the kill");
        tally::fault("SIGKILL new fields");
    }
    let output = command.env_remove(AWAITS_KILL).output().unwrap();
    assert!(output.status.success(), "{kind}: {}", text(&output));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn columns_are_added_exactly_once_under_kills_and_with_two_writers() {
    if let Ok(arguments) = env::var(JOB) {
        return job(&arguments).await;
    }
    let postgres = Postgres::start_with(&[("fsync", "off")]);
    let catalog = IcebergCatalog::apache();
    let lake = tempfile::tempdir().unwrap();
    postgres.sql("CREATE TABLE t (id bigint)");
    for (kind, address) in
        [("postgres", postgres.url()), ("delta", lake.path().display().to_string()), ("iceberg", catalog.url())]
    {
        let dir = tempfile::tempdir().unwrap();
        thread::scope(|scope| {
            for number in 0..2 {
                let address = &address;
                let dir = dir.path();
                scope.spawn(move || supervise(kind, address, dir, number));
            }
        });
        let rows = match kind {
            "postgres" => serde_json::from_str(&postgres.sql("SELECT json_agg(t) FROM t")).unwrap(),
            _ => TableTool::start(kind, json!({"uri": address, "table": "shop.t"})).call("rows", json!([])),
        };
        let mut rows: Vec<BTreeMap<String, Value>> = serde_json::from_value(rows).unwrap();
        rows.iter_mut().for_each(|row| row.retain(|_, value| !value.is_null()));
        rows.sort_by_key(|row| row["id"].as_u64());
        assert_eq!(json!(rows), (0..2 * ROWS).map(record).collect::<Value>(), "{kind}");
    }
}

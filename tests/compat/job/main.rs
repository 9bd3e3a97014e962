//! A job that copies rows and can kill itself mid-commit. It compiles against every release.
//!
//! Usage: `compat-job CASE NAME`. Input is read from the parent of the working directory; state and output stay in the
//! working directory. The other modules hold everything that differs between releases.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `COORDINATOR`, `SERVER` | Addresses of the coordinator and of the case's server |
//! | `BATCH` | Rows per transaction |
//! | `FIRST_START` | Set unless the job resumes |
//! | `KILL_AT` | `staged`, `decided` or `applied`. `named/extended/kill.rs` has more steps |
//! | `KILL_SKIP` | How often a `named-` case passes that point first. Default: 1 |
//! | `REJECT` | A file of the rows that a `named-` case turns into dead letters |
//! | `COMMAND` | A job command to execute instead of running the job |
//! | `MIN_RECORDS` | The number of inputs from which the dead-letter budget of `named-budget` applies |
//! | `REGISTRY` | The address of the Schema Registry |
//! | `SCHEMA` | The search path of `named-diskless-direct-sqlx-moved`. Default: `public` |
//! | `TARGET_ID` | Replaces the id that the sink of `named-direct-target` reports |
//! | `WAREHOUSE` | The directory of the Iceberg tables |
//! | `ROW_LIMIT` | A file that holds the number of rows the job may read so far. Only for `Job::new` |
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "test program: a failure here is a failed test"
)]

mod named;
mod paths;
mod plain;
mod release;

use std::{
    env, fs,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use plain::copy;
use ratified::{
    Barrier, Cause, CheckpointId, ClientName, Epoch, Snapshot, TwoPhaseSink, TxnId,
    job::{CsvSource, LineSource},
    pending::FileStore,
    sinks::{composite::Composite, file::FileSink},
};
use release::{
    CoordinatorApi, CopyRow, Database, EngineSinkBuilder, JobSinkBuilder, JsonLines, ObjectStoreSink, PgRecord,
    PostgresSink, PostgresSource, Staging, Table, store::aws::AmazonS3Builder,
};
use rustix::process::{Signal, getpid, kill_process};
use serde_json::{from_value, json};

use crate::paths::{Participant, ParticipantPoint, Point};

const INPUT: &str = "../input.txt";

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    match env::args().nth(1).expect("a case").as_str() {
        "files" => copy_lines(files()).await,
        "objects" => copy_lines(local_objects("out")).await,
        "s3" => copy_lines(bucket()).await,
        "composite" => {
            copy(CsvSource::<Vec<String>>::new("../input.csv"), |row| csv_line(&row.unwrap().value), composite()).await
        }
        "prepared" => copy(table_source(), TableRow, table_sink(Staging::Prepared)).await,
        "ledger" => copy(table_source(), TableRow, table_sink(Staging::Ledger)).await,
        "engine" => engine().await,
        "participant" => participant().await,
        case => match case.strip_prefix("named-") {
            Some(case) => named::run(case).await,
            None => release::run(case).await,
        },
    }
}

fn name() -> String {
    env::args().nth(2).expect("a name")
}

fn variable(name: &str) -> String {
    env::var(name).expect(name)
}

fn is_first_start() -> bool {
    env::var_os("FIRST_START").is_some()
}

fn batch() -> usize {
    variable("BATCH").parse().unwrap()
}

fn coordinator() -> CoordinatorApi {
    CoordinatorApi::new(&variable("COORDINATOR")).unwrap()
}

fn rows() -> Vec<String> {
    fs::read_to_string(INPUT).unwrap().lines().map(str::to_owned).collect()
}

/// Returns a hook that kills the process at the point named by `KILL_AT`, after passing it `skip` times.
fn kill_hook<P: PartialEq>(skip: usize, [staged, decided, applied]: [P; 3]) -> impl Fn(P) {
    let wanted = env::var("KILL_AT").ok().map(|point| match point.as_str() {
        "staged" => staged,
        "decided" => decided,
        "applied" => applied,
        other => panic!("unknown KILL_AT {other}"),
    });
    let passed = AtomicUsize::new(0);
    move |point| {
        if Some(point) == wanted && passed.fetch_add(1, Ordering::SeqCst) == skip {
            die();
        }
    }
}

fn die() -> ! {
    kill_process(getpid(), Signal::KILL).unwrap();
    loop {
        thread::park();
    }
}

async fn wait_until_finished(client: &ClientName, txn_id: TxnId) {
    let api = coordinator();
    while !api.get(client, txn_id, None).await.unwrap().state.is_terminal() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn files() -> FileSink<String> {
    FileSink::json_lines("out", "rows".parse().unwrap()).build().unwrap()
}

fn local_objects(dir: &str) -> ObjectStoreSink<String> {
    fs::create_dir_all(dir).unwrap();
    ObjectStoreSink::local(dir, "rows".parse().unwrap(), JsonLines::new()).build().unwrap()
}

fn s3_store() -> AmazonS3Builder {
    let store = AmazonS3Builder::new().with_endpoint(variable("SERVER")).with_allow_http(true).with_bucket_name("lake");
    store.with_region("us-east-1").with_access_key_id("tester").with_secret_access_key("secret")
}

fn bucket() -> ObjectStoreSink<String> {
    let sink = ObjectStoreSink::multipart(s3_store().build().unwrap(), "rows".parse().unwrap(), JsonLines::new());
    sink.prefix(&name()).build().unwrap()
}

async fn copy_lines(sink: impl TwoPhaseSink<Record = String>) {
    copy(LineSource::new(INPUT), |line| line.unwrap().text, sink).await;
}

fn csv_line(fields: &[String]) -> String {
    let quote = |field: &String| if field.contains(',') { format!("\"{field}\"") } else { field.clone() };
    fields.iter().map(quote).collect::<Vec<_>>().join(",")
}

fn composite() -> impl TwoPhaseSink<Record = String> {
    let each = |row: &String, rows: &mut Vec<String>| rows.push(row.clone());
    Composite::builder().member("files", files(), each).member("objects", local_objects("copy"), each).build().unwrap()
}

struct TableRow(String);

impl PgRecord for TableRow {
    fn table(&self) -> usize {
        0
    }

    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        row.text(&name()).text(&self.0);
        Ok(())
    }
}

fn table_source() -> PostgresSource<String> {
    let database = Database::new(&variable("SERVER")).unwrap();
    let source = PostgresSource::new(database, "SELECT id, line FROM input", "id", |row| {
        row.try_get::<_, String>("line").map_err(Cause::new)
    });
    source.unwrap()
}

fn table_sink(staging: Staging) -> PostgresSink<TableRow> {
    let database = Database::new(&variable("SERVER")).unwrap();
    PostgresSink::builder(database, [Table::new("output", ["job", "line"]).unwrap()]).staging(staging).build().unwrap()
}

/// An engine whose checkpoint file holds the checkpoint id and the sink's snapshot.
async fn engine() {
    let saved = (!is_first_start()).then(|| fs::read("checkpoint").unwrap());
    let saved = saved.as_ref().map(|bytes| bytes.split_first_chunk::<8>().unwrap());
    let restored = saved.map(|(id, _)| u64::from_le_bytes(*id));
    let snapshot = saved.map(|(_, snapshot)| Snapshot::from_bytes(snapshot).unwrap());
    let builder = EngineSinkBuilder::new(files(), coordinator())
        .pending(FileStore::new("pending"))
        .owner(name().try_into().unwrap())
        .first_start(is_first_start())
        .on_point(kill_hook(1, [Point::Prepared, Point::Decided, Point::Applied]));
    let mut sink = builder.open(name().parse().unwrap(), restored.map(CheckpointId::new), snapshot).await.unwrap();
    for (id, rows) in (1_u64..).zip(rows().chunks(batch())).filter(|(id, _)| Some(*id) > restored) {
        for row in rows {
            sink.write(row.clone()).await.unwrap();
        }
        let snapshot = sink.pre_commit(Barrier::checkpoint(CheckpointId::new(id))).await.unwrap();
        fs::write("checkpoint", [id.to_le_bytes().as_slice(), snapshot.to_bytes().as_ref()].concat()).unwrap();
        sink.checkpoint_completed(CheckpointId::new(id)).unwrap();
        sink.flush_commits().await.unwrap();
    }
    sink.close().await.unwrap();
}

/// Writes all rows in one transaction that a participant joins.
async fn participant() {
    let (api, client): (_, ClientName) = (coordinator(), name().parse().unwrap());
    let txn_id: TxnId = "0190f2c4-7a61-7000-8000-000000000001".parse().unwrap();
    let participant = Participant::builder(format!("{client}-writer").parse().unwrap(), files(), api.clone())
        .pending(FileStore::new("pending"))
        .on_point(kill_hook(0, [ParticipantPoint::Flushed, ParticipantPoint::Decided, ParticipantPoint::Applied]))
        .open()
        .await
        .unwrap();
    if is_first_start() {
        let open = json!({"incarnation": "6b1c2e3f-0000-4000-8000-000000000001", "create": true});
        api.open(&client, &from_value(open).unwrap()).await.unwrap();
        api.begin(&client, txn_id, &from_value(json!({"epoch": 1, "timeoutMs": 900_000})).unwrap()).await.unwrap();
        let branch = participant.join(&client, txn_id, Epoch::new(1)).await.unwrap();
        branch.write(rows()).await.unwrap();
        branch.flush().await.unwrap();
    }
    api.commit(&client, txn_id, &from_value(json!({"epoch": 1})).unwrap(), None).await.unwrap();
    tokio::select! {
        () = wait_until_finished(&client, txn_id) => {}
        error = participant.failed() => panic!("{error}"),
    }
}

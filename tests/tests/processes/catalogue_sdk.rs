//! Tests the failure cases of a sink from tests/failure-cases.md, with the SDK, the file sink and a real coordinator.
//!
//! Most tests drive an `EngineSink` as Flink drives a sink. A barrier prepares the open transaction and returns a
//! snapshot for the checkpoint. Completing or restoring that checkpoint commits the transaction.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::{
    fs,
    sync::{Arc, Mutex},
};

use ratified::{
    Barrier, CheckpointId, EngineSink, EngineSinkBuilder, RuntimeError, Snapshot,
    engine::{Lost, LostPolicy},
    sinks::file::FileSink,
};
use ratified_crash::{
    Control,
    check::{check_exactly_once, read_files},
    job::{Api, JobSpec, OUT, Row, Workload},
};
use ratified_tests::{
    config::Config,
    poll,
    process::{Ratifyd, copy_dir},
    raw::Raw,
    session::Session,
};
use serde_json::json;
use tempfile::TempDir;

type Runtime = EngineSink<FileSink<Row>>;

/// Starts a coordinator, and returns it with a directory and a job that has not run yet.
async fn setup(config: Config) -> (Ratifyd, TempDir, JobSpec) {
    let ratifyd = Ratifyd::start(config).await;
    let dir = tempfile::tempdir().unwrap();
    let spec = JobSpec { records: 40, ..JobSpec::new("", Api::Named, ratifyd.url(), dir.path(), "pipeline") };
    (ratifyd, dir, spec)
}

fn engine(spec: &JobSpec) -> EngineSinkBuilder<FileSink<Row>> {
    let job = Workload::in_process(spec.clone());
    job.builder(job.files(OUT).unwrap()).unwrap()
}

/// Opens the sink as if the engine had restored checkpoint `restored` with these snapshots.
async fn open(spec: &JobSpec, restored: u64, snapshots: &[&Snapshot]) -> Result<Runtime, RuntimeError> {
    let snapshots = snapshots.iter().map(|snapshot| (*snapshot).clone());
    engine(spec).open(spec.name.parse().unwrap(), Some(CheckpointId::new(restored)), snapshots).await
}

async fn write(runtime: &mut Runtime, numbers: std::ops::Range<u64>) {
    for n in numbers {
        runtime.write(Row::new(n)).await.unwrap();
    }
}

async fn barrier(runtime: &mut Runtime, checkpoint: u64) -> Snapshot {
    runtime.pre_commit(Barrier::checkpoint(CheckpointId::new(checkpoint))).await.unwrap()
}

/// Prepares a transaction of four rows in checkpoint 1, closes the sink, and returns the snapshot.
async fn prepare_one_transaction(spec: &JobSpec) -> Snapshot {
    let mut runtime = open(spec, 0, &[]).await.unwrap();
    write(&mut runtime, 0..4).await;
    let snapshot = barrier(&mut runtime, 1).await;
    runtime.close().await.unwrap();
    snapshot
}

async fn unfinished_states(raw: &Raw) -> Vec<String> {
    let unfinished = raw.get("/v1/txns").await.ok(200);
    unfinished["items"].as_array().unwrap().iter().map(|txn| txn["state"].as_str().unwrap().to_owned()).collect()
}

fn error_of(opened: Result<Runtime, RuntimeError>) -> RuntimeError {
    match opened {
        Ok(_) => panic!("the sink opened without an error"),
        Err(error) => error,
    }
}

/// FLINK-8086: the same checkpoint is restored repeatedly.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeatedly_restored_checkpoint_is_committed_once() {
    let (ratifyd, _dir, spec) = setup(Config::new()).await;
    let snapshot = prepare_one_transaction(&spec).await;
    for restore in 0..5 {
        let runtime = open(&spec, 1, &[&snapshot]).await.unwrap();
        let report = runtime.report();
        assert_eq!((report.committed, report.already_committed), (1, u64::from(restore > 0)), "restore {restore}");
        drop(runtime);
    }
    check_exactly_once(&spec.out(), 4).unwrap();
    assert!(unfinished_states(&ratifyd.raw()).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_or_dropping_a_runtime_aborts_nothing_that_is_prepared() {
    let (ratifyd, _dir, spec) = setup(Config::new()).await;
    let mut runtime = open(&spec, 0, &[]).await.unwrap();
    write(&mut runtime, 0..2).await;
    let first = barrier(&mut runtime, 1).await;
    write(&mut runtime, 2..4).await;
    drop(runtime);
    let mut runtime = open(&spec, 1, &[&first]).await.unwrap();
    write(&mut runtime, 2..4).await;
    let second = barrier(&mut runtime, 2).await;
    runtime.close().await.unwrap();
    assert_eq!(unfinished_states(&ratifyd.raw()).await, ["PREPARED"]);
    open(&spec, 2, &[&second]).await.unwrap().close().await.unwrap();
    check_exactly_once(&spec.out(), 4).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn close_discards_records_after_the_last_barrier_and_reports_their_count() {
    let (ratifyd, _dir, spec) = setup(Config::new()).await;
    let mut runtime = open(&spec, 0, &[]).await.unwrap();
    write(&mut runtime, 0..3).await;
    assert!(matches!(runtime.close().await, Err(RuntimeError::Unflushed { records: 3 })));
    assert_eq!(read_files(&spec.out()), []);
    open(&spec, 0, &[]).await.unwrap().close().await.unwrap();
    assert!(unfinished_states(&ratifyd.raw()).await.is_empty());
    check_exactly_once(&spec.out(), 0).unwrap();
}

/// A savepoint alone commits nothing. The next checkpoint commits both transactions, oldest first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_checkpoint_after_a_savepoint_commits_both_in_order() {
    let (ratifyd, _dir, spec) = setup(Config::new()).await;
    let mut runtime = open(&spec, 0, &[]).await.unwrap();
    write(&mut runtime, 0..2).await;
    runtime.pre_commit(Barrier::savepoint(CheckpointId::new(1))).await.unwrap();
    write(&mut runtime, 2..4).await;
    barrier(&mut runtime, 2).await;
    assert_eq!(unfinished_states(&ratifyd.raw()).await, ["PREPARED", "PREPARED"]);
    runtime.checkpoint_completed(CheckpointId::new(2)).unwrap();
    runtime.flush_commits().await.unwrap();
    check_exactly_once(&spec.out(), 4).unwrap();
    let kept = ratifyd.raw().get("/v1/preserver/pipeline.0").await.ok(200);
    let checkpoints: Vec<_> =
        kept["outcomes"].as_array().unwrap().iter().map(|outcome| &outcome["checkpointId"]).collect();
    assert_eq!(checkpoints, [&json!(2), &json!(1)], "newest first");
    runtime.close().await.unwrap();
}

/// FLINK-31363, RisingWave PR 26498.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoint_without_records_creates_no_transaction() {
    let (ratifyd, _dir, spec) = setup(Config::new()).await;
    let mut runtime = open(&spec, 0, &[]).await.unwrap();
    for checkpoint in 1..=3 {
        let snapshot = barrier(&mut runtime, checkpoint).await;
        assert_eq!(snapshot.elements(), []);
        runtime.checkpoint_completed(CheckpointId::new(checkpoint)).unwrap();
    }
    runtime.flush_commits().await.unwrap();
    runtime.close().await.unwrap();
    assert_eq!(ratifyd.raw().get("/v1/clients").await.ok(200)["items"][0]["counts"]["COMMITTED"], 0);
    open(&spec, 3, &[]).await.unwrap().close().await.unwrap();
}

/// FLINK-24131, FLINK-7784 and similar bugs: each way to lose a checkpointed transaction must have its own error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpointed_transaction_aborted_by_an_operator_fails_the_restore() {
    let (ratifyd, _dir, spec) = setup(Config::new()).await;
    let snapshot = prepare_one_transaction(&spec).await;
    resolve_only_transaction(&ratifyd.raw(), "ABORT").await;
    let error = error_of(open(&spec, 1, &[&snapshot]).await);
    assert!(matches!(error, RuntimeError::TxnAborted { .. }), "{error}");
    assert!(error.to_string().contains("OPERATOR"), "{error}");
    let again = error_of(open(&spec, 1, &[&snapshot]).await);
    assert_eq!(again.to_string(), error.to_string(), "every attempt must fail in the same way");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpointed_transaction_with_an_expired_outcome_fails_the_restore() {
    let (ratifyd, _dir, spec) = setup(Config::evicting(0)).await;
    let snapshot = prepare_one_transaction(&spec).await;
    resolve_only_transaction(&ratifyd.raw(), "ABORT").await;
    let id = snapshot.elements()[0].txn_id();
    let path = format!("/v1/clients/pipeline.0/txns/{id}");
    let raw = ratifyd.raw();
    poll::until("the acknowledgement to be accepted", || async {
        // The sink is a participant, so the outcome cannot be evicted until it is acknowledged in the sink's name.
        let ack = format!("{path}/participants/pipeline.0/ack");
        (raw.post(&ack, json!({"outcome": "ABORTED"})).await.status == 200).then_some(())
    })
    .await;
    poll::until("the outcome to be evicted", || async { (raw.get(&path).await.status == 410).then_some(()) }).await;
    let error = error_of(open(&spec, 1, &[&snapshot]).await);
    assert!(matches!(error, RuntimeError::TxnExpired { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_transaction_is_skipped_only_by_the_matching_policy_and_is_reported() {
    let (ratifyd, _dir, spec) = setup(Config::new()).await;
    let snapshot = prepare_one_transaction(&spec).await;
    resolve_only_transaction(&ratifyd.raw(), "ABORT").await;
    let open_skipping = |lost| {
        let builder = engine(&spec).on_lost(lost, LostPolicy::Skip);
        builder.open(spec.name.parse().unwrap(), Some(CheckpointId::new(1)), [snapshot.clone()])
    };
    assert!(matches!(error_of(open_skipping(Lost::Expired).await), RuntimeError::TxnAborted { .. }));
    let runtime = open_skipping(Lost::Aborted).await.unwrap();
    let skipped: Vec<_> = runtime.report().skipped.iter().map(|(_, id, lost)| (*id, *lost)).collect();
    assert_eq!(skipped, [(snapshot.elements()[0].txn_id(), Lost::Aborted)]);
    runtime.close().await.unwrap();
}

/// A store that was restored from a backup lacks transactions that the coordinator has acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coordinator_rolled_back_to_an_older_copy_is_detected_before_data_is_lost() {
    let (mut ratifyd, dir, spec) = setup(Config::new()).await;
    open(&spec, 0, &[]).await.unwrap().close().await.unwrap();
    let backup = dir.path().join("backup");
    ratifyd.terminate().await;
    copy_dir(&ratifyd.data_dir(), &backup);
    ratifyd.start_again().await;
    ratifyd.crash().await;
    let mut spec = JobSpec { url: ratifyd.url(), ..spec };
    let snapshot = prepare_one_transaction(&spec).await;
    ratifyd.kill();
    ratifyd.restore(&backup);
    ratifyd.start_again().await;
    spec.url = ratifyd.url();
    let error = error_of(open(&spec, 1, &[&snapshot]).await);
    assert!(error.to_string().contains("an older copy was restored"), "{error}");
    // After enough restarts, the copy's load count reaches the original's. The random nonce of each start still
    // differs.
    for _ in 0..4 {
        ratifyd.crash().await;
    }
    spec.url = ratifyd.url();
    let error = error_of(open(&spec, 1, &[&snapshot]).await);
    assert!(error.to_string().contains("an older copy was restored"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_with_an_empty_store_is_an_error_for_a_job_that_has_run_before() {
    let (mut ratifyd, _dir, spec) = setup(Config::new()).await;
    let snapshot = prepare_one_transaction(&spec).await;
    ratifyd.kill();
    fs::remove_dir_all(ratifyd.data_dir()).unwrap();
    ratifyd.start_again().await;
    let spec = JobSpec { url: ratifyd.url(), ..spec };
    let builder = engine(&spec).first_start(false);
    let opened = builder.open(spec.name.parse().unwrap(), Some(CheckpointId::new(1)), [snapshot]).await;
    let error = error_of(opened);
    assert!(error.to_string().contains("it is another store"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoint_older_than_the_last_commit_is_rejected_and_the_error_names_both() {
    let (_ratifyd, _dir, spec) = setup(Config::new()).await;
    let mut runtime = open(&spec, 0, &[]).await.unwrap();
    let mut snapshots = Vec::new();
    for checkpoint in 1..=3 {
        write(&mut runtime, 2 * (checkpoint - 1)..2 * checkpoint).await;
        snapshots.push(barrier(&mut runtime, checkpoint).await);
        runtime.checkpoint_completed(CheckpointId::new(checkpoint)).unwrap();
    }
    runtime.flush_commits().await.unwrap();
    runtime.close().await.unwrap();
    let text = error_of(open(&spec, 1, &[&snapshots[0]]).await).to_string();
    assert!(text.contains("checkpoint 1") && text.contains("checkpoint 3"), "{text}");
    let builder = engine(&spec).accept_rewind(true);
    let rewound =
        builder.open(spec.name.parse().unwrap(), Some(CheckpointId::new(1)), [snapshots[0].clone()]).await.unwrap();
    rewound.close().await.unwrap();
}

/// psycopg2 #1213, FLINK: a failed write must not be followed by a successful checkpoint.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_write_fails_the_barrier_and_every_later_call() {
    let (ratifyd, dir, spec) = setup(Config::new()).await;
    // The staging directory is replaced with a file below, so that staging fails.
    fs::create_dir_all(spec.out()).unwrap();
    let mut runtime = open(&spec, 0, &[]).await.unwrap();
    write(&mut runtime, 0..2).await;
    let staged = spec.out().join(".staged");
    fs::rename(&staged, dir.path().join("gone")).unwrap();
    fs::write(&staged, "").unwrap();
    let mut errors = Vec::new();
    for checkpoint in 1..=2 {
        let failed = runtime.pre_commit(Barrier::checkpoint(CheckpointId::new(checkpoint))).await;
        errors.push(failed.unwrap_err().to_string());
    }
    errors.push(runtime.write(Row::new(2)).await.unwrap_err().to_string());
    assert!(errors.iter().all(|error| *error == errors[0]), "{errors:?}");
    drop(runtime);
    assert!(
        !unfinished_states(&ratifyd.raw()).await.contains(&"PREPARED".to_owned()),
        "a transaction was prepared after a failed write"
    );
}

/// Kafka and Flink reuse transaction names. Ratified never reuses an id, regardless of the host's clock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_ids_exceed_the_newest_id_although_the_clock_is_behind() {
    let (ratifyd, _dir, spec) = setup(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "pipeline", 1).await;
    let future = "fffffffe-ffff-7fff-bfff-ffffffffff00";
    let path = format!("/v1/clients/pipeline/txns/{future}");
    c.raw.put(&path, json!({"epoch": 1})).await.ok(201);
    c.raw.post(&format!("{path}/abort"), json!({"epoch": 1})).await.ok(200);
    Workload::in_process(spec.clone()).run_files().await.unwrap();
    check_exactly_once(&spec.out(), spec.records).unwrap();
    let committed = c.raw.get("/v1/txns?state=COMMITTED").await.ok(200);
    let ids: Vec<_> = committed["items"].as_array().unwrap().iter().map(|txn| txn["txnId"].as_str().unwrap()).collect();
    assert!(ids.len() == 4 && ids.iter().all(|id| *id > future), "{ids:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rescaling_gives_every_pending_transaction_one_owner() {
    let (ratifyd, _dir, spec) = setup(Config::new()).await;
    let mut elements = Vec::new();
    let mut checkpoint = 0;
    let mut next = 0;
    for parallelism in [4_u32, 2, 4, 1] {
        // The engine may distribute the snapshot's elements among the workers in any way.
        let mut shares = vec![Vec::new(); parallelism as usize];
        for (index, element) in elements.drain(..).enumerate() {
            shares[(index + 1) % parallelism as usize].push(element);
        }
        let mut runtimes = Vec::new();
        for (index, share) in (0..).zip(shares) {
            let spec = JobSpec { pending: spec.dir.join(format!("pending-{index}")), ..spec.clone() };
            let worker = ratified::Worker::new(index, parallelism).unwrap();
            let builder = engine(&spec).worker(worker);
            let snapshot = Snapshot::from_elements(share);
            let restored = Some(CheckpointId::new(checkpoint));
            runtimes.push(builder.open(spec.name.parse().unwrap(), restored, [snapshot]).await.unwrap());
        }
        checkpoint += 1;
        for runtime in &mut runtimes {
            write(runtime, next..next + 2).await;
            next += 2;
            elements.extend(barrier(runtime, checkpoint).await.into_elements());
        }
    }
    let snapshot = Snapshot::from_elements(elements);
    open(&spec, checkpoint, &[&snapshot]).await.unwrap().close().await.unwrap();
    assert!(unfinished_states(&ratifyd.raw()).await.is_empty());
    let mut numbers: Vec<_> = read_files(&spec.out()).iter().map(|row| row.n).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..next).collect::<Vec<_>>());
}

/// Checks the order of a transaction's steps in the sink and at the coordinator.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_is_decided_then_applied_then_acknowledged() {
    let (_ratifyd, _dir, mut spec) = setup(Config::new()).await;
    let passed = Arc::new(Mutex::new(Vec::new()));
    let log = passed.clone();
    let control = Arc::new(Control::observed(move |point| log.lock().unwrap().push(point.to_owned())));
    spec.records = spec.per_txn;
    Workload { spec, control }.run_files().await.unwrap();
    let passed = passed.lock().unwrap();
    let position =
        |point: &str| passed.iter().position(|name| name == point).unwrap_or_else(|| panic!("{point}: {passed:?}"));
    let points = [
        "begun",
        "out.Write",
        "out.SyncFile",
        "pre-committed",
        "decided",
        "out.Rename.0",
        "out.Rename.1",
        "applied",
        "acked",
    ];
    let order: Vec<_> = points.iter().map(|point| position(point)).collect();
    assert!(order.is_sorted(), "{passed:?}");
}

/// Decides the only unfinished transaction as an operator.
async fn resolve_only_transaction(raw: &Raw, outcome: &str) {
    let unfinished = raw.get("/v1/txns").await.ok(200);
    let client = unfinished["items"][0]["clientName"].as_str();
    let id = unfinished["items"][0]["txnId"].as_str();
    let path = format!("/v1/clients/{}/txns/{}/resolve", client.unwrap(), id.unwrap());
    raw.post(&path, json!({"outcome": outcome, "reason": "test"})).await.ok(202);
}

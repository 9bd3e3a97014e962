//! The write-ahead adapter: records are spooled, and applied after the decision.

use std::{fs, path::PathBuf};

use async_trait::async_trait;
use ratified::{
    Barrier, CheckpointId, CommitOrder, Committed, EngineSinkBuilder, Epoch, ErrorScope, Outcome, SinkCommitter,
    SinkError, SinkWriter, TwoPhaseSink, TxnContext, TxnId,
    direct::{Direct, DirectHandle, DirectSink, Spool},
    half::HalfMessages,
    job::StateDirectory,
    testkit::{self, HarnessError, SinkHarness},
};
use sqlite_sink::SqliteSink;

use crate::support::Database;

fn spooled<S: DirectSink<Record = i64>>(db: &Database, sink: S) -> Direct<S> {
    Direct::new(sink).write_ahead(Spool::directory(db.path("spool")))
}

fn txn(number: u64) -> TxnContext {
    TxnContext::new("app".parse().unwrap(), TxnId::last_of(number), Epoch::FIRST)
}

async fn stage<S: DirectSink>(
    sink: &Direct<S>,
    txn: &TxnContext,
    records: Vec<S::Record>,
) -> Result<DirectHandle, SinkError> {
    let mut writer = sink.writer().await?;
    let mut handle = writer.begin(txn).await?;
    writer.write(txn, &mut handle, records).await?;
    writer.pre_commit(txn, &mut handle).await.map(|()| handle)
}

async fn commit<S: DirectSink>(
    sink: &Direct<S>,
    txn: &TxnContext,
    handle: &DirectHandle,
) -> Result<Committed, SinkError> {
    sink.committer().await?.commit(txn, handle).await
}

/// The only spooled file, and its bytes.
fn spool_file(db: &Database) -> (PathBuf, Vec<u8>) {
    let files: Vec<_> = fs::read_dir(db.path("spool/app")).unwrap().map(|file| file.unwrap().path()).collect();
    assert_eq!(files.len(), 1, "{files:?}");
    (files[0].clone(), fs::read(&files[0]).unwrap())
}

#[tokio::test]
async fn of_two_processes_that_apply_at_once_one_wins() {
    // In `keys`, the loser's rows are rejected before its marker is.
    for table in ["numbers", "keys"] {
        let db = Database::new();
        let (sink, is_frozen, waker) = db.buffered(table).freezing();
        let slow = spooled(&db, sink);
        let fast = spooled(&db, db.sink(table));
        let (txn, handle) = (txn(1), stage(&slow, &txn(1), vec![1, 2]).await.unwrap());
        let overtake = async {
            is_frozen.await.unwrap();
            let committed = commit(&fast, &txn, &handle).await;
            waker.send(()).unwrap();
            committed
        };
        let (slow, fast) = tokio::join!(commit(&slow, &txn, &handle), overtake);
        assert_eq!((slow.unwrap(), fast.unwrap(), db.rows(table)), (Committed::Already, Committed::Now, vec![1, 2]));
    }
}

#[tokio::test]
async fn a_missing_or_corrupt_spool_is_lost_unless_the_marker_has_the_commit() {
    let db = Database::new();
    let sink = spooled(&db, db.sink("numbers"));
    let handle = stage(&sink, &txn(1), vec![1, 2]).await.unwrap();
    let (path, intact) = spool_file(&db);
    let flipped = (0..intact.len()).map(|at| [&intact[..at], &[intact[at] ^ 1], &intact[at + 1..]].concat());
    let truncated = (0..intact.len()).map(|length| intact[..length].to_vec());
    for damaged in flipped.chain(truncated).map(Some).chain([None]) {
        damaged.as_ref().map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
        let error = commit(&sink, &txn(1), &handle).await.unwrap_err();
        assert!(error.is_lost() && error.to_string().contains(path.to_str().unwrap()), "{damaged:?}: {error}");
    }
    assert_eq!(db.rows("numbers"), [0; 0]);

    fs::write(&path, intact).unwrap();
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Already);
    fs::write(&path, "corrupt").unwrap();
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Already);
    assert_eq!(db.rows("numbers"), [1, 2]);
}

#[tokio::test]
async fn a_row_that_is_rejected_after_the_decision_stops_the_commit_and_keeps_the_spool() {
    let db = Database::new();
    let sink = spooled(&db, db.sink("keys"));
    let handle = stage(&sink, &txn(1), vec![1, 2]).await.unwrap();
    db.execute("INSERT INTO keys VALUES (2)");
    let error = commit(&sink, &txn(1), &handle).await.unwrap_err();
    assert!(
        matches!(error, SinkError::Rejected(_)) && error.scope() == ErrorScope::Sink && !error.is_lost(),
        "{error}"
    );
    assert_eq!(db.rows("keys"), [2]);

    db.execute("DELETE FROM keys");
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(db.rows("keys"), [1, 2]);
}

#[tokio::test]
async fn a_trial_rejects_a_row_before_the_decision_and_publishes_nothing() {
    let db = Database::new();
    let sink = spooled(&db, db.sink("numbers")).trial(true);
    assert_eq!(stage(&sink, &txn(1), vec![1, -2]).await.unwrap_err().scope(), ErrorScope::Record);
    let handle = stage(&sink, &txn(2), vec![3]).await.unwrap();
    assert_eq!(db.rows("numbers"), [0; 0]);
    assert_eq!(commit(&sink, &txn(2), &handle).await.unwrap(), Committed::Now);
    assert_eq!(db.rows("numbers"), [3]);
}

#[tokio::test]
async fn a_record_that_json_would_change_is_rejected_before_the_decision() {
    let db = Database::new();
    let sink = SqliteSink::open(db.path("test.db"), "numbers", |n: &Option<f64>| vec![(*n).into()]).unwrap();
    let sink = Direct::new(sink).write_ahead(Spool::directory(db.path("spool")));
    let error = stage(&sink, &txn(1), vec![Some(1.5), Some(f64::NAN)]).await.unwrap_err();
    assert_eq!((error.scope(), error.record_index()), (ErrorScope::Record, Some(1)));
}

#[tokio::test]
async fn a_spool_is_not_applied_to_another_destination() {
    let db = Database::new();
    let other = Database::new();
    let handle = stage(&spooled(&db, db.sink("numbers")), &txn(1), vec![1]).await.unwrap();
    let error = commit(&spooled(&db, other.sink("numbers")), &txn(1), &handle).await.unwrap_err();
    assert!(error.to_string().contains("staged for another destination"), "{error}");
    assert_eq!((other.rows("numbers"), spool_file(&db).1.is_empty()), (vec![], false));
}

#[tokio::test]
async fn a_transaction_of_several_frames_is_applied_whole_or_not_at_all() {
    let db = Database::new();
    let lengths = |text: &String| vec![i64::try_from(text.len()).unwrap().into()];
    let store = Spool::store(StateDirectory::new(db.path("objects")));
    for (spool, number) in [(Spool::directory(db.path("spool")), 1), (store, 2)] {
        let sink = Direct::new(SqliteSink::open(db.path("test.db"), "numbers", lengths).unwrap()).write_ahead(spool);
        let handle = stage(&sink, &txn(number), vec!["x".repeat(2 << 20), "y".to_owned()]).await.unwrap();
        let objects = fs::read_dir(db.path("objects")).into_iter().flatten();
        if let Some(last) = objects.map(|object| object.unwrap().path()).max() {
            fs::rename(&last, db.path("aside")).unwrap();
            assert!(commit(&sink, &txn(number), &handle).await.unwrap_err().is_lost());
            fs::rename(db.path("aside"), &last).unwrap();
        }
        assert_eq!(commit(&sink, &txn(number), &handle).await.unwrap(), Committed::Now);
    }
    assert_eq!(db.rows("numbers"), [2 << 20, 1, 2 << 20, 1]);
    assert_eq!(fs::read_dir(db.path("objects")).unwrap().count(), 0);
}

#[tokio::test]
async fn pruning_bounds_the_marker_and_never_lets_a_commit_repeat() {
    let db = Database::new();
    let sink = spooled(&db, db.sink("numbers")).keep_commits(64);
    let first = stage(&sink, &txn(1), vec![1]).await.unwrap();
    let (path, bytes) = spool_file(&db);
    assert_eq!(commit(&sink, &txn(1), &first).await.unwrap(), Committed::Now);
    // As after a crash between the commit and the removal of its spool.
    fs::write(&path, &bytes).unwrap();

    let mut writer = sink.direct_writer().await.unwrap().unwrap().writer;
    let mut handles = Vec::new();
    for number in 2..=128 {
        let mut handle = writer.begin(&txn(number)).await.unwrap();
        writer.pre_commit(&txn(number), &mut handle).await.unwrap();
        writer.decide(&txn(number), &handle).await.unwrap();
        handles.push(handle);
    }
    let committer = sink.committer().await.unwrap();
    assert_eq!(committer.list_visible(&txn(1).client).await.unwrap().unwrap().len(), 64);
    assert!(db.select("SELECT length(value) FROM numbers_markers")[0] < 2000);
    committer.verify_committed(&txn(1), Some(&first)).await.unwrap();
    assert_eq!(committer.settle(&txn(65), &handles[63]).await.unwrap(), Some(Outcome::Committed));
    committer.settle(&txn(64), &handles[62]).await.unwrap_err();

    let concurrent = txn(1).with_commit_order(CommitOrder::Concurrent);
    assert!(commit(&sink, &concurrent, &first).await.unwrap_err().is_lost());
    // As after a restore of the spool's disk.
    fs::write(&path, &bytes).unwrap();
    assert!(commit(&sink, &txn(1), &first).await.unwrap_err().is_lost());
    assert_eq!(db.rows("numbers"), [1]);
}

#[tokio::test]
async fn an_engine_commits_its_snapshot_after_a_crash() {
    let db = Database::new();
    let (_coordinator, api) = db.coordinator().await;
    let builder = || EngineSinkBuilder::new(spooled(&db, db.sink("numbers")), api.clone());
    let mut sink = builder().first_start(true).open("engine".parse().unwrap(), None, []).await.unwrap();
    let first = CheckpointId::new(1);
    let second = CheckpointId::new(2);
    sink.write(1).await.unwrap();
    let snapshot = sink.pre_commit(Barrier::checkpoint(first)).await.unwrap();
    sink.write(2).await.unwrap();
    let _incomplete = sink.pre_commit(Barrier::checkpoint(second)).await.unwrap();
    drop(sink);
    assert_eq!(db.rows("numbers"), [0; 0]);
    for _ in 0..2 {
        let sink = builder().open("engine".parse().unwrap(), Some(first), [snapshot.clone()]).await.unwrap();
        sink.close().await.unwrap();
        assert_eq!(db.rows("numbers"), [1]);
    }
    assert_eq!(fs::read_dir(db.path("spool/engine.0")).unwrap().count(), 0);
}

#[tokio::test]
async fn half_messages_commit_in_any_order() {
    let db = Database::new();
    let (_coordinator, api) = db.coordinator().await;
    let builder = HalfMessages::builder("shop".parse().unwrap(), "a", spooled(&db, db.sink("numbers")), api);
    let messages = builder.open().await.unwrap();
    let mut sent = Vec::new();
    for number in 0..5 {
        sent.push(messages.send(vec![number]).await.unwrap());
    }
    sent[0].rollback().await.unwrap();
    sent[4].commit().await.unwrap();
    tokio::try_join!(sent[3].commit(), sent[2].commit(), sent[1].commit(), sent[4].commit()).unwrap();
    messages.until_idle().await.unwrap();
    assert_eq!(db.select("SELECT n FROM numbers ORDER BY n"), [1, 2, 3, 4]);
}

struct InStore;

#[async_trait]
impl SinkHarness for InStore {
    type Sink = Direct<SqliteSink<i64>>;
    type Location = Database;

    async fn fresh(&self) -> Result<Database, HarnessError> {
        Ok(Database::new())
    }

    async fn instance(&self, db: &Database) -> Result<Self::Sink, HarnessError> {
        Ok(Direct::new(db.sink("numbers")).write_ahead(Spool::store(StateDirectory::new(db.path("objects")))))
    }

    fn record(&self, number: u64) -> i64 {
        number.cast_signed()
    }

    async fn visible(&self, db: &Database) -> Result<Vec<u64>, HarnessError> {
        Ok(db.rows("numbers").into_iter().map(i64::cast_unsigned).collect())
    }
}

#[tokio::test]
async fn a_spool_in_an_object_store_passes_the_testkit() {
    testkit::run_all(&InStore).await.assert();
}

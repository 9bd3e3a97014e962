//! Lost and late requests, races, maintenance, and changes to the table between staging and commit.

use std::{
    fs,
    sync::{Arc, Mutex, mpsc},
    time::{Duration, SystemTime},
};

use ratified_lake::{
    format::{Attempt, TableFormat as _},
    hooks::Request,
};
use ratified_runtime::{
    Committed::{Already, Now},
    SinkCommitter as _, SinkError, SinkWriter as _, TwoPhaseSink as _,
};
use serde_json::json;
use tokio::{sync::Notify, task::JoinSet};

use super::{Fixture, Lake, Staged, append, assert_stops, commit, new_txn, row, stage};

/// Runs a commit whose request times out before it is sent, and returns that request.
async fn unsent_request(lake: &Lake<impl Fixture>, staged: &Staged) -> Request {
    let (sender, requests) = mpsc::channel();
    let sink = lake.sink().on_request(move |request| {
        sender.send(request).unwrap();
        Box::pin(async { Err(SinkError::indeterminate("timed out")) })
    });
    assert!(matches!(commit(&sink, staged).await, Err(SinkError::Retry { .. })));
    requests.try_recv().unwrap()
}

pub(super) async fn verify(lake: &Lake<impl Fixture>, (txn, handle): &Staged) -> Result<(), SinkError> {
    lake.sink().committer().await?.verify_committed(txn, Some(handle)).await
}

pub(crate) async fn lost_response(lake: &Lake<impl Fixture>) {
    // A proxy may even turn a success into a permanent error.
    for (id, error) in [(1, SinkError::indeterminate("lost")), (2, SinkError::unusable("bad request"))] {
        let sink = lake.sink().on_request(move |request| {
            let error = error.clone();
            Box::pin(async { request.await.and(Err(error)) })
        });
        assert_eq!(commit(&sink, &lake.stage(id).await).await.unwrap(), Already);
    }
    assert_eq!(lake.ids(), [1, 2]);
    assert!(lake.files("/staged/").await.is_empty());
}

pub(crate) async fn late_request(lake: &Lake<impl Fixture>) {
    let first = lake.stage(1).await;
    let late = unsent_request(lake, &first).await;
    assert_eq!(lake.commit(&first).await.unwrap(), Now);
    assert_eq!(late.await.unwrap(), Attempt::Conflict);

    // This one lands unobserved, and another transaction replaces it as the head.
    let second = lake.stage(2).await;
    assert_eq!(unsent_request(lake, &second).await.await.unwrap(), Attempt::Applied);
    lake.append(3).await;
    assert_eq!(lake.commit(&second).await.unwrap(), Already);
    assert_eq!(lake.ids(), [1, 2, 3]);
}

pub(crate) async fn racing_committers(lake: &Lake<impl Fixture>) {
    let mut all = Vec::new();
    for id in 0..4 {
        all.push(lake.stage(id).await);
    }
    let mut racers = JoinSet::new();
    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [0, 3, 1, 2]] {
        let committer = lake.sink().committer().await.unwrap();
        let all = all.clone();
        racers.spawn(async move {
            for (txn, handle) in order.map(|index| &all[index]) {
                while let Err(error) = committer.commit(txn, handle).await {
                    assert!(matches!(error, SinkError::Retry { .. }), "{error}");
                }
            }
        });
    }
    racers.join_all().await;
    assert_eq!(lake.ids(), [0, 1, 2, 3]);
}

pub(crate) async fn maintenance_during_an_outage(lake: &Lake<impl Fixture>) {
    let settled = lake.append(1).await;
    let unobserved = lake.stage(2).await;
    let copied = lake.stage(3).await;
    drop(unsent_request(lake, &copied).await);
    unsent_request(lake, &unobserved).await.await.unwrap();
    lake.foreign_append(4);
    lake.run("maintain");
    assert_eq!(lake.run("files"), 1);
    let committer = lake.sink().committer().await.unwrap();
    assert_eq!(committer.list_staged(&copied.0.client).await.unwrap(), [copied.0.txn_id]);
    for (staged, expected) in [(copied, Now), (unobserved, Already), (settled, Already)] {
        assert_eq!(lake.commit(&staged).await.unwrap(), expected);
        verify(lake, &staged).await.unwrap();
    }
    assert_eq!(lake.ids(), [1, 2, 3, 4]);
}

/// In Delta Lake, the sleeper successfully creates a log version that cleanup has removed and that no reader sees.
pub(crate) async fn sleeping_committer<X: Fixture>(lake: &Lake<X>) {
    let staged = lake.stage(1).await;
    let asleep = Arc::new(Notify::new());
    let wake = Arc::new(Notify::new());
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let shared = (asleep.clone(), wake.clone(), attempts.clone());
    let sink = lake.sink().on_request(move |request| {
        let (asleep, wake, attempts) = shared.clone();
        Box::pin(async move {
            if attempts.lock().unwrap().is_empty() {
                asleep.notify_one();
                wake.notified().await;
            }
            request.await.inspect(|attempt| attempts.lock().unwrap().push(*attempt))
        })
    });
    let (committed, ()) = tokio::join!(commit(&sink, &staged), async {
        asleep.notified().await;
        lake.foreign_append(2);
        lake.run("maintain");
        wake.notify_one();
    });
    assert_eq!(committed.unwrap(), Now);
    let first = if X::NAME == "delta" { Attempt::Applied } else { Attempt::Conflict };
    assert_eq!(*attempts.lock().unwrap(), [first, Attempt::Applied]);
    assert_eq!(lake.ids(), [1, 2]);
}

pub(crate) async fn pruned_receipts(lake: &Lake<impl Fixture>) {
    let oldest = lake.append(1).await;
    append(&lake.sink().keep_receipts(1, Duration::MAX), vec![row(2)]).await;
    assert_eq!(lake.files("/receipts/").await.len(), 2);
    append(&lake.sink().keep_receipts(2, Duration::ZERO), vec![row(3)]).await;
    assert_eq!(lake.files("/receipts/").await.len(), 2);
    assert_stops(lake.commit(&oldest).await, "is lost");
    assert_eq!(lake.ids(), [1, 2, 3]);
}

pub(crate) async fn missing_staged_file(lake: &Lake<impl Fixture>) {
    let staged = lake.stage(1).await;
    for name in ["note.json", "00000.staged"] {
        let file = lake.files(name).await.remove(0);
        let content = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        assert_stops(lake.commit(&staged).await, &format!("{name} is lost"));
        fs::write(&file, &content[1..]).unwrap();
        assert_stops(lake.commit(&staged).await, &format!("{name} is not the file that was staged"));
        fs::write(&file, content).unwrap();
        fs::File::open(&file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    assert!(lake.ids().is_empty());
    assert_eq!(lake.commit(&staged).await.unwrap(), Now);
    assert_eq!(lake.ids(), [1]);
    let modified = lake.files("/part-").await[0].metadata().unwrap().modified().unwrap();
    assert_ne!(modified, SystemTime::UNIX_EPOCH, "cleanup would take an old file for an orphan");
}

pub(crate) async fn rollback(lake: &Lake<impl Fixture>) {
    lake.append(1).await;
    let version = lake.run("version");
    let deleted = lake.append(2).await;
    lake.tool.call("rollback", json!([version]));
    verify(lake, &deleted).await.unwrap();
    assert_eq!(lake.commit(&deleted).await.unwrap(), Already);
    lake.append(3).await;
    assert_eq!(lake.ids(), [1, 3]);
}

pub(crate) async fn lost_history(lake: &Lake<impl Fixture>) {
    lake.append(1).await;
    lake.run("save_history");
    let lost = lake.stage(2).await;
    let pending = lake.stage(3).await;
    let running = lake.sink().committer().await.unwrap();
    assert_eq!(running.commit(&lost.0, &lost.1).await.unwrap(), Now);
    lake.run("lose_history");
    // The second time, the table has regained its version number.
    for foreign in [4, 5] {
        assert_stops(running.commit(&pending.0, &pending.1).await, "lost history");
        assert_stops(lake.commit(&pending).await, "lost history");
        assert_stops(lake.commit(&lost).await, "lost history");
        assert_stops(verify(lake, &lost).await, "lost history");
        lake.foreign_append(foreign);
    }

    let receipts = lake.files("/receipts/").await;
    receipts.iter().for_each(|receipt| fs::remove_file(receipt).unwrap());
    assert_stops(verify(lake, &lost).await, &format!("commit {} is missing", lost.0.txn_id));
    fs::write(&receipts[1], "").unwrap();
    verify(lake, &lost).await.unwrap();
    assert_eq!(lake.commit(&pending).await.unwrap(), Now);
    assert_eq!(lake.ids(), [1, 3, 4, 5]);
}

pub(crate) async fn recreated_table(lake: &Lake<impl Fixture>) {
    let id = async || lake.table().load().await.unwrap().unwrap().id();
    let committed = lake.append(1).await;
    let pending = lake.stage(2).await;
    let old_id = id().await;
    let running = lake.sink();
    let unaware = lake.sink().committer().await.unwrap();
    running.committer().await.unwrap();
    lake.run("drop");
    assert_stops(running.committer().await, "no longer exists");
    assert_stops(lake.sink().table_id(&old_id).committer().await, "no longer exists");
    lake.sink().writer().await.unwrap();
    lake.foreign_append(3);
    for named in [&old_id, &id().await] {
        assert_stops(lake.commit(&pending).await, named);
        assert_stops(unaware.commit(&pending.0, &pending.1).await, named);
        assert_stops(verify(lake, &committed).await, named);
        assert_stops(lake.sink().table_id(&old_id).committer().await, named);
    }
    assert_eq!(lake.ids(), [3]);
}

pub(crate) async fn outside_prefix(lake: &Lake<impl Fixture>) {
    let outside = tempfile::tempdir().unwrap();
    let sink = lake.sink().staging_prefix(outside.path().to_str().unwrap());
    let staged = stage(&sink, vec![row(1)]).await.unwrap();
    assert_stops(lake.commit(&staged).await, "restore its name and staging_prefix");
    assert_eq!(commit(&sink, &staged).await.unwrap(), Now);
    assert!(lake.files("/_ratified/").await.is_empty());
    assert_eq!(lake.ids(), [1]);
}

pub(crate) async fn separate_location(lake: &Lake<impl Fixture>) {
    let outside = tempfile::tempdir().unwrap();
    let sink = || lake.sink().staging_location(outside.path().to_str().unwrap());
    let first = append(&sink(), vec![row(1)]).await;
    let second = stage(&sink(), vec![row(2)]).await.unwrap();
    assert_stops(lake.commit(&second).await, "staging_location");
    lake.run("maintain");
    assert_eq!((commit(&sink(), &second).await.unwrap(), commit(&sink(), &first).await.unwrap()), (Now, Already));
    assert_eq!(lake.ids(), [1, 2]);
    assert_stops(sink().staging_prefix("/other").committer().await, "remove one");
    assert_stops(lake.sink().staging_location("gs://bucket").committer().await, "invalid staging_location");
}

pub(crate) async fn schema_changes(lake: &Lake<impl Fixture>) {
    let first = lake.stage(1).await;
    let second = lake.stage(2).await;
    let third = lake.stage(3).await;
    lake.tool.call("add_column", json!(["optional", false]));
    assert_eq!(lake.commit(&first).await.unwrap(), Now);
    assert_eq!(lake.tool.lines(), ["1,l1,None"]);

    let mut writer = lake.sink().writer().await.unwrap();
    let txn = new_txn();
    let mut handle = writer.begin(&txn).await.unwrap();
    writer.write(&txn, &mut handle, vec![row(4)]).await.unwrap();
    lake.tool.call("add_column", json!(["mandatory", true]));
    assert_stops(writer.pre_commit(&txn, &mut handle).await, "mandatory");
    assert_stops(lake.commit(&second).await, "mandatory");
    assert_eq!(lake.commit(&first).await.unwrap(), Already);
    lake.tool.call("drop_column", json!(["mandatory"]));
    assert_eq!(lake.commit(&second).await.unwrap(), Now);
    assert_eq!(lake.ids(), [1, 2]);

    lake.tool.call("retype", json!(["label"]));
    assert_stops(lake.commit(&third).await, "label");
}

pub(crate) async fn changed_partitioning<X: Fixture>(lake: &Lake<X>) {
    lake.append(1).await;
    let staged = lake.stage(2).await;
    let version = lake.run("version");
    lake.tool.call("repartition", json!(["label"]));
    if X::NAME == "delta" {
        assert_stops(lake.commit(&staged).await, "partition columns");
        lake.tool.call("rollback", json!([version]));
    }
    assert_eq!(lake.commit(&staged).await.unwrap(), Now);
    lake.append(3).await;
    assert_eq!(lake.ids(), [1, 2, 3]);
    assert_eq!(lake.tool.check_filters(2).1, [""; 0]);
}

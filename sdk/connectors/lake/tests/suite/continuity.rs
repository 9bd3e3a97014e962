//! Claim records, and tables that were restored, recreated or replaced by another one.

use ratified_lake::format::TableFormat as _;
use ratified_runtime::{SinkCommitter as _, TwoPhaseSink as _, author::Claims, spi::records_of_commit};

use super::{Fixture, Lake, append, failures::verify, new_txn, row};

/// The records as a new process sees them.
async fn open(lake: &Lake<impl Fixture>) -> Claims {
    lake.sink().committer().await.unwrap().claims(&new_txn().client).remove(0)
}

async fn keys(claims: &Claims) -> Vec<String> {
    let mut keys = claims.store().list().await.unwrap();
    keys.sort();
    keys
}

pub(crate) async fn records(lake: &Lake<impl Fixture>) {
    let committer = lake.sink().committer().await.unwrap();
    let txn = new_txn();
    let claims = open(lake).await;
    assert_eq!(committer.list_staged(&txn.client).await.unwrap(), []);
    assert_eq!(committer.list_visible(&txn.client).await.unwrap(), Some(Vec::new()));
    assert_eq!(claims.store().get("a").await.unwrap(), None);
    claims.store().delete("a").await.unwrap();
    claims.store().forget_commits().await.unwrap();
    assert!(keys(&claims).await.is_empty() && lake.table().load().await.unwrap().is_none());

    for (key, value) in [("a", &[255, 0][..]), ("b", &[]), ("c", &[1])] {
        claims.store().put(key, value).await.unwrap();
    }
    claims.store().delete("c").await.unwrap();
    lake.append(1).await;
    let last = lake.append(2).await;
    lake.run("maintain");
    let claims = open(lake).await;
    assert_eq!(keys(&claims).await, ["a", "b"]);
    assert_eq!(claims.store().get("a").await.unwrap(), Some(vec![255, 0]));
    assert_eq!(claims.store().get("b").await.unwrap(), Some(Vec::new()));

    claims.store().forget_commits().await.unwrap();
    assert_eq!(committer.list_visible(&txn.client).await.unwrap(), Some(vec![last.0.txn_id]));
    assert_eq!(lake.ids(), [1, 2]);
}

/// A cleaner removes the staging directory of an intact table.
pub(crate) async fn cleaned_directory(lake: &Lake<impl Fixture>) {
    let first = lake.append(1).await;
    std::fs::remove_dir_all(lake.directory().await.join("_ratified")).unwrap();
    let claims = open(lake).await;
    let proof = records_of_commit(first.0.txn_id);
    assert_eq!(keys(&claims).await, proof);
    verify(lake, &first).await.unwrap();
    claims.store().put("owner", &[]).await.unwrap();
    lake.append(2).await;
    assert_eq!(keys(&open(lake).await).await, [&proof[..], &["owner".to_owned()]].concat());
    for key in &proof {
        claims.store().delete(key).await.unwrap();
    }
    assert_eq!((keys(&claims).await, lake.ids()), (vec!["owner".to_owned()], vec![1, 2]));
}

/// Only the log or the catalog goes back. The staging directory keeps its newer files.
pub(crate) async fn restored_table(lake: &Lake<impl Fixture>) {
    let running = open(lake).await;
    running.store().put("first", &[1]).await.unwrap();
    let kept = lake.append(1).await;
    lake.run("save_history");
    running.store().put("second", &[2]).await.unwrap();
    running.store().delete("first").await.unwrap();
    let lost = lake.append(2).await;
    lake.run("lose_history");

    let claims = open(lake).await;
    let committer = lake.sink().committer().await.unwrap();
    assert_eq!(keys(&claims).await, ["first"]);
    assert_eq!(claims.store().get("second").await.unwrap(), None);
    assert_eq!(committer.list_visible(&kept.0.client).await.unwrap(), Some(vec![kept.0.txn_id]));
    assert!(verify(lake, &lost).await.unwrap_err().is_lost());

    claims.store().put("third", &[3]).await.unwrap();
    assert_eq!(keys(&running).await, ["first", "third"]);
    assert_eq!(running.store().get("first").await.unwrap(), Some(vec![1]));
    assert!(verify(lake, &lost).await.unwrap_err().is_lost());
    verify(lake, &kept).await.unwrap();
    lake.append(3).await;
    assert_eq!(lake.ids(), [1, 3]);
}

/// A dead-letter table takes part only in the commits that have letters.
pub(crate) async fn restored_dead_letters(lake: &Lake<impl Fixture>) {
    let kept = lake.append(1).await;
    let without_letters = new_txn().txn_id;
    lake.run("save_history");
    let lost = lake.append(2).await;
    lake.run("lose_history");

    // The job's output still has the commit whose letters are lost.
    for last in [lost.0.txn_id, new_txn().txn_id] {
        open(lake).await.store().resume_after(Some(last)).await.unwrap();
        assert!(verify(lake, &kept).await.unwrap_err().is_lost());
    }

    open(lake).await.store().resume_after(Some(without_letters)).await.unwrap();
    verify(lake, &kept).await.unwrap();
    assert!(verify(lake, &lost).await.unwrap_err().is_lost());
    lake.append(3).await;
    assert_eq!(lake.ids(), [1, 3]);
}

/// The staging directory is outside the table, so it survives.
pub(crate) async fn recreated_table(lake: &Lake<impl Fixture>) {
    let outside = tempfile::tempdir().unwrap();
    let sink = || lake.sink().staging_prefix(outside.path().to_str().unwrap());
    let open = async || sink().committer().await.unwrap().claims(&new_txn().client).remove(0);
    open().await.store().put("old", &[]).await.unwrap();
    let (txn, handle) = append(&sink(), vec![row(1)]).await;
    let is_lost =
        async || sink().committer().await.unwrap().verify_committed(&txn, Some(&handle)).await.unwrap_err().is_lost();
    lake.run("drop");
    assert!(is_lost().await && lake.table().load().await.unwrap().is_none());

    sink().writer().await.unwrap();
    assert!(is_lost().await && keys(&open().await).await.is_empty());
    open().await.store().put("new", &[]).await.unwrap();
    assert!(is_lost().await);
    assert_eq!(keys(&open().await).await, ["new"]);
    append(&sink(), vec![row(2)]).await;
    assert_eq!(lake.ids(), [2]);
}

pub(crate) async fn another_table(lake: &Lake<impl Fixture>) {
    let committed = lake.append(1).await;
    let pending = lake.stage(2).await;
    let earlier = lake.table().place();
    lake.next_table();
    // The new table is missing at first, and then has a commit.
    for id in [3, 4] {
        verify(lake, &committed).await.unwrap();
        let error = lake.commit(&pending).await.unwrap_err();
        assert!(error.is_lost() && error.to_string().contains(&earlier.to_string()), "{error}");
        lake.append(id).await;
    }
    assert_eq!(lake.ids(), [3, 4]);
}

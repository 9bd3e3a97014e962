//! The sink on a local directory, with a full disk, a second file system or too few file descriptors.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

mod support;

use std::{
    env, fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use ratified::{Committed, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, sinks::file::TargetName};

use ratified_object_store::{
    JsonLines, ObjectStoreSink, committed_objects,
    spi::ObjectHandle,
    store::{ObjectStoreExt, local::LocalFileSystem},
};
use ratified_servers::SmallDisk;
use support::descriptors::{client, dir_of_child, outcomes_with_few_files, run_around, run_with_few_files, txn};
use tempfile::TempDir;

fn sink(dir: &Path) -> ObjectStoreSink<u64> {
    let (odd, even): (TargetName, TargetName) = ("odd".parse().unwrap(), "even".parse().unwrap());
    let sink = ObjectStoreSink::local(dir, odd.clone(), JsonLines::new()).prefix("out").file_bytes(4);
    sink.route(move |number| if number % 2 == 0 { even.clone() } else { odd.clone() }).build().unwrap()
}

/// The published lines, odd numbers first.
async fn visible(dir: &Path) -> String {
    let store = LocalFileSystem::new_with_prefix(dir).unwrap();
    let mut content = Vec::new();
    for name in ["odd", "even"] {
        for object in committed_objects(&store, "out", &name.parse().unwrap()).await.unwrap() {
            content.extend(store.get(&object.location).await.unwrap().bytes().await.unwrap());
        }
    }
    String::from_utf8(content).unwrap()
}

const FULL_DIR: &str = "OBJECT_SINK_FULL_DIR";

/// Stages 8 MiB under a file size limit of 4 MiB. The kernel accepts part of a write and rejects the rest.
#[tokio::test]
#[ignore = "run as a process of its own, with a limit on its files, by the other test"]
async fn child_with_a_file_size_limit() {
    let dir = PathBuf::from(env::var_os(FULL_DIR).unwrap());
    let sink = ObjectStoreSink::local(&dir, "texts".parse().unwrap(), JsonLines::new().max_record_bytes(9 << 20));
    let sink = sink.prefix("out").build().unwrap();
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn(0)).await.unwrap();
    let _ = writer.write(&txn(0), &mut handle, vec!["x".repeat(8 << 20)]).await;
    for _ in 0..2 {
        let error = writer.pre_commit(&txn(0), &mut handle).await.unwrap_err().to_string();
        assert!(error.contains("cannot write out/_ratified/shop.sink.0/"), "{error}");
        assert!(error.contains("File too large"), "{error}");
    }
    assert_eq!(handle, ObjectHandle::default());
}

#[tokio::test]
async fn a_file_size_limit_is_reported_at_pre_commit_and_the_abort_removes_the_partial_file() {
    let dir = TempDir::new().unwrap();
    let shell = "trap '' XFSZ; ulimit -f 4096; exec \"$0\" child_with_a_file_size_limit --exact --ignored";
    let output = Command::new("bash")
        .args(["-c", shell])
        .arg(env::current_exe().unwrap())
        .env(FULL_DIR, dir.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    let committer = sink(dir.path()).committer().await.unwrap();
    assert_eq!(committer.list_staged(&client()).await.unwrap(), [txn(0).txn_id]);
    committer.abort(&txn(0), None).await.unwrap();
    assert_eq!(committer.list_staged(&client()).await.unwrap(), []);
    assert_eq!(visible(dir.path()).await, "");
}

#[tokio::test]
async fn a_full_disk_is_reported_at_pre_commit_and_takes_the_next_transaction_once_the_first_one_is_aborted() {
    let disk = SmallDisk::mount(4 << 20);
    let sink = ObjectStoreSink::local(disk.path(), "odd".parse().unwrap(), JsonLines::new().max_record_bytes(9 << 20));
    let sink = sink.prefix("out").build().unwrap();
    let committer = sink.committer().await.unwrap();
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn(0)).await.unwrap();
    let _ = writer.write(&txn(0), &mut handle, vec!["x".repeat(8 << 20)]).await;
    for _ in 0..2 {
        let error = writer.pre_commit(&txn(0), &mut handle).await.unwrap_err().to_string();
        assert!(error.contains("cannot write out/_ratified/shop.sink.0/"), "{error}");
        assert!(error.contains("No space left on device"), "{error}");
    }
    assert_eq!(committer.list_staged(&client()).await.unwrap(), [txn(0).txn_id]);
    committer.abort(&txn(0), None).await.unwrap();
    assert_eq!(committer.list_staged(&client()).await.unwrap(), []);
    let next = txn(1);
    let mut handle = writer.begin(&next).await.unwrap();
    writer.write(&next, &mut handle, vec!["y".repeat(3 << 20)]).await.unwrap();
    writer.pre_commit(&next, &mut handle).await.unwrap();
    assert_eq!(committer.commit(&next, &handle).await.unwrap(), Committed::Now);
    assert!(visible(&disk.path()).await == format!("\"{}\"\n", "y".repeat(3 << 20)));
}

#[tokio::test]
async fn a_target_on_another_file_system_is_reported_before_anything_is_staged() {
    let dir = TempDir::new().unwrap();
    let disk = SmallDisk::mount(1 << 20);
    fs::create_dir(dir.path().join("out")).unwrap();
    symlink(disk.path(), dir.path().join("out/odd")).unwrap();
    let sink = sink(dir.path());
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn(0)).await.unwrap();
    let message = match writer.write(&txn(0), &mut handle, vec![1]).await {
        Ok(()) => writer.pre_commit(&txn(0), &mut handle).await.unwrap_err().to_string(),
        Err(error) => error.to_string(),
    };
    let place = dir.path().canonicalize().unwrap().join("out/odd/_ratified-probe-shop.sink.0");
    let expected = format!(
        "cannot move files from the staging directory to {} (the staging and output directories must be on one file \
         system): Invalid cross-device link",
        place.display()
    );
    assert!(message.contains(&expected), "{message}");
    assert_eq!(fs::read_dir(disk.path()).unwrap().count(), 0);
}

/// Simulates a case-insensitive file system: both client names lead to one directory.
#[tokio::test]
async fn a_client_that_shares_a_directory_with_another_is_rejected_at_open_naming_both() {
    let dir = TempDir::new().unwrap();
    let sink = sink(dir.path());
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn(0)).await.unwrap();
    writer.write(&txn(0), &mut handle, vec![1]).await.unwrap();
    writer.pre_commit(&txn(0), &mut handle).await.unwrap();
    let staging = dir.path().canonicalize().unwrap().join("out/_ratified");
    symlink(staging.join("shop.sink.0"), staging.join("SHOP.sink.0")).unwrap();
    let committer = sink.committer().await.unwrap();
    let message = committer.list_staged(&"SHOP.sink.0".parse().unwrap()).await.unwrap_err().to_string();
    let expected = format!("{} belongs to client shop.sink.0, not SHOP.sink.0", staging.join("SHOP.sink.0").display());
    assert!(message.contains(&expected), "{message}");
    assert_eq!(committer.list_staged(&"sink.0".parse().unwrap()).await.unwrap(), []);
}

#[tokio::test]
#[ignore = "run as a process of its own, with few files, by the other test"]
async fn child_with_few_files() {
    let sink = sink(&dir_of_child());
    assert!(outcomes_with_few_files(&sink).await > 0, "none was too few");
    let dir = TempDir::new().unwrap();
    let sink = ObjectStoreSink::local(dir.path(), "t".parse().unwrap(), JsonLines::new());
    let mut writer = sink.route(|n: &u64| n.to_string().parse().unwrap()).build().unwrap().writer().await.unwrap();
    let mut handle = writer.begin(&txn(0)).await.unwrap();
    writer.write(&txn(0), &mut handle, (0..100).collect()).await.unwrap();
    writer.pre_commit(&txn(0), &mut handle).await.unwrap();
    assert_eq!(handle.keys().len(), 100, "more partitions than descriptors");
}

#[tokio::test]
async fn a_commit_or_abort_without_descriptors_is_retryable_and_not_a_failed_sync() {
    let dir = TempDir::new().unwrap();
    run_with_few_files("child_with_few_files", dir.path());
    assert_eq!(visible(dir.path()).await.lines().next(), Some("1"), "an odd one was committed");
}

#[tokio::test]
#[ignore = "run as a process of its own, under strace, by the other test"]
async fn child_that_commits_until_it_is_done() {
    let sink = sink(&dir_of_child());
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn(0)).await.unwrap();
    writer.write(&txn(0), &mut handle, vec![1]).await.unwrap();
    writer.pre_commit(&txn(0), &mut handle).await.unwrap();
    let committer = sink.committer().await.unwrap();
    let mut attempts = 1;
    while let Err(error) = committer.commit(&txn(0), &handle).await {
        assert!(matches!(error, SinkError::Retry { .. }), "{error}");
        attempts += 1;
    }
    fs::write(dir_of_child().join("attempts"), attempts.to_string()).unwrap();
}

#[tokio::test]
async fn running_out_of_descriptors_at_a_commits_sync_is_retryable_and_not_a_failed_sync() {
    // Fail the n-th time that a thread opens the directory.
    for nth in 1..4 {
        let dir = TempDir::new().unwrap();
        let synced = dir.path().join("out/odd");
        let inject = format!("inject=openat:error=EMFILE:when={nth}");
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=openat", "-e", &inject, "-P"]).arg(synced);
        run_around(strace, "child_that_commits_until_it_is_done", dir.path());
        assert_eq!(visible(dir.path()).await, "1\n");
        let attempts: u32 = fs::read_to_string(dir.path().join("attempts")).unwrap().parse().unwrap();
        assert!(nth > 1 || attempts > 1, "nothing failed");
    }
}

//! Tests of a process that has run out of file descriptors: the errors name the remedy, and no output is lost.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

mod support;

use ratified::{
    pending::FileStore,
    sinks::file::{FileSink, read_target},
    spi::PendingStore,
};
use support::descriptors::{client, dir_of_child, outcomes_with_few_files, run_with_few_files, take_all_but};
use tempfile::TempDir;

#[tokio::test]
#[ignore = "run as a process of its own, with few files, by the other test"]
async fn child_that_ends_transactions() {
    let sink = FileSink::<u64>::json_lines(dir_of_child(), "out".parse().unwrap()).build().unwrap();
    assert!(outcomes_with_few_files(&sink).await > 0, "none was too few");
}

#[tokio::test]
async fn file_sink_commit_or_abort_without_descriptors_is_retryable_and_not_a_failed_sync() {
    let dir = TempDir::new().unwrap();
    run_with_few_files("child_that_ends_transactions", dir.path());
    assert!(read_target(dir.path(), &"out".parse().unwrap()).unwrap().starts_with(b"0\n1\n"));
}

#[tokio::test]
#[ignore = "run as a process of its own, with few files, by the other test"]
async fn child_that_opens_a_pending_store() {
    let store = FileStore::new(dir_of_child());
    let mut errors = Vec::new();
    for left in 0..8 {
        let taken = take_all_but(left);
        let opened = store.open(&client()).await.map(drop);
        drop(taken);
        match opened {
            Ok(()) => break,
            Err(error) => errors.push(error.to_string()),
        }
    }
    assert!((1..8).contains(&errors.len()), "{errors:?}");
    let dir = dir_of_child().canonicalize().unwrap();
    let expected = "Too many open files (os error 24) (raise the open file limit with ulimit -n or LimitNOFILE=)";
    assert_eq!(errors[0], format!("{}: {expected}", dir.join("shop.sink.0.lock").display()));
    assert!(errors[1..].iter().all(|why| *why == format!("{}: {expected}", dir.join("shop.sink.0.pending").display())));
    assert!(store.open(&client()).await.is_ok());
}

#[tokio::test]
async fn pending_store_without_descriptors_reports_the_file_and_the_remedy() {
    run_with_few_files("child_that_opens_a_pending_store", TempDir::new().unwrap().path());
}

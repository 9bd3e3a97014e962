//! Tests of the file sink with Hive partitions, and with more files than stay open or than a handle can list.

use ratified_runtime::author::Partition;

use super::*;
use crate::spi::FileSinkTuning as _;

/// Stages three interleaved records for each of `count` targets. Each record is the name of its target. The returned
/// handle has been stored as JSON and read back.
async fn stage_many_targets(fixture: &Fixture, count: usize) -> (FileSink<&'static str>, FileHandle) {
    let names: Vec<&str> = (0..count).map(|number| &*format!("p{number}").leak()).collect();
    let sink = fixture.builder().route(|record| target(record)).buffer_bytes(500).build().unwrap();
    let handle = stage(&sink, &txn(1), &names.repeat(3)).await.unwrap();
    let stored = serde_json::to_vec(&handle).unwrap();
    assert!(stored.len() < 16 * 1024);
    (sink, serde_json::from_slice(&stored).unwrap())
}

#[tokio::test]
async fn each_target_gets_one_file_even_after_an_interrupted_commit() {
    for count in [17, 400] {
        let fixture = Fixture::new();
        let (sink, handle) = stage_many_targets(&fixture, count).await;
        let interrupted = fixture.builder_with_faults(&[("rename", 9, io::ErrorKind::Interrupted)]).build().unwrap();
        commit(&interrupted, &txn(1), &handle).await.unwrap_err();
        assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
        assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Already);
        assert_eq!((fixture.visible().len(), fixture.staged().len()), (count, 0));
        for name in fixture.visible() {
            assert_eq!(
                fs::read_to_string(fixture.root().join(&name)).unwrap(),
                name.split('-').next().unwrap().repeat(3)
            );
        }
    }
}

#[tokio::test]
async fn one_altered_or_missing_file_among_many_stops_the_commit() {
    let fixture = Fixture::new();
    let (sink, handle) = stage_many_targets(&fixture, 129).await;
    let path = fixture.staging().join(&fixture.staged()[0]);
    fs::write(&path, "p0p0pX").unwrap();
    assert!(rejection(commit(&sink, &txn(1), &handle).await).contains("the combined checksum differs"));
    fs::remove_file(path).unwrap();
    assert!(rejection(commit(&sink, &txn(1), &handle).await).contains("(128 of 129 found) is lost"));
    sink.committer().await.unwrap().abort(&txn(1), None).await.unwrap();
    assert_eq!((fixture.visible(), fixture.staged()), (vec![], vec![]));
}

/// Builds a sink that writes each record to the partition `a=1/b=<record>`, and rolls its files at 12 bytes.
fn with_hive_partitions(builder: FileSinkBuilder<&'static str>) -> FileSink<&'static str> {
    builder
        .route(|_| target("t"))
        .partition_by(|record| Partition::new("a", 1).and("b", record))
        .file_bytes(12)
        .build()
        .unwrap()
}

#[tokio::test]
async fn hive_partitions_are_rolled_and_survive_an_interrupted_commit() {
    for count in [3, 70] {
        let fixture = Fixture::new();
        let values: Vec<&str> = (0..count).map(|number| &*format!("../{number:03}").leak()).collect();
        let handle = stage(&with_hive_partitions(fixture.builder()), &txn(1), &values.repeat(3)).await.unwrap();
        assert_eq!((fixture.visible().len(), handle.summary.is_some()), (0, count == 70));
        commit(
            &with_hive_partitions(fixture.builder_with_faults(&[("rename", 3, io::ErrorKind::Interrupted)])),
            &txn(1),
            &handle,
        )
        .await
        .unwrap_err();
        let sink = with_hive_partitions(fixture.builder());
        assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
        assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Already);
        let files = parts(&fixture.root(), &target("t")).unwrap();
        assert!(files.is_sorted_by_key(|file| &file.path));
        assert_eq!((files.len(), fixture.staged().len()), (2 * count, 0));
        for (value, pair) in values.iter().zip(files.chunks(2)) {
            assert_eq!(
                pair[0].path.parent().unwrap(),
                fixture.root().join(format!("a=1/b={}", value.replace('/', "%2F")))
            );
            assert_eq!([0, 1].map(|at| fs::read_to_string(&pair[at].path).unwrap()), [2, 1].map(|n| value.repeat(n)));
        }
        let visible = sink.committer().await.unwrap().list_visible(&txn(1).client).await.unwrap();
        assert_eq!(visible, Some(vec![txn(1).txn_id]));
    }
}

#[tokio::test]
async fn staged_partitions_are_listed_and_aborted_without_a_handle() {
    let fixture = Fixture::new();
    let sink = with_hive_partitions(fixture.builder());
    stage(&sink, &txn(1), &["x", "y"]).await.unwrap();
    let committer = sink.committer().await.unwrap();
    assert_eq!(committer.list_staged(&txn(1).client).await.unwrap(), [txn(1).txn_id]);
    committer.abort(&txn(1), None).await.unwrap();
    assert_eq!((fixture.visible(), fixture.staged()), (vec![], vec![]));
    let error = stage(&sink, &txn(2), &["x".repeat(300).leak()]).await.unwrap_err();
    assert_eq!(error.scope(), ratified_runtime::ErrorScope::Record);
}

//! Transactions with many targets.

use super::*;

/// Stages three interleaved records for each partition. A record is the name of its partition.
async fn staged_partitions(fixture: &Fixture, count: usize) -> (ObjectCommitter, ObjectHandle) {
    let names: Vec<_> = (0..count).map(|number| format!("day{number}")).collect();
    let sink = fixture.builder().route(|record| target(record)).build().unwrap();
    let handle = stage(&sink, 1, &names.iter().map(String::as_str).collect::<Vec<_>>().repeat(3)).await;
    let stored = serde_json::to_vec(&handle).unwrap();
    assert!(stored.len() <= MAX_HANDLE_BYTES);
    (committer(&fixture.sink()).await, serde_json::from_slice(&stored).unwrap())
}

#[tokio::test]
async fn each_partition_is_one_file_also_after_an_interrupted_commit() {
    for (kind, count) in [(Kind::Memory, 17), (Kind::Memory, 700), (Kind::Local, 17), (Kind::Local, 250)] {
        let fixture = Fixture::new(kind);
        let (committer, handle) = staged_partitions(&fixture, count).await;
        assert_eq!(handle.manifest.is_some(), count > 17);
        assert!(fixture.keys().await.iter().all(|key| !key.contains(".bin")), "no glob matches staged data");
        fixture.fail("reveal", 9);
        committer.commit(&txn(1), &handle).await.unwrap_err();
        assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
        let keys = fixture.keys().await;
        assert_eq!(keys.len(), count);
        assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Already);
        for key in &keys {
            assert_eq!(fixture.read(key).await, key.split('/').nth(1).unwrap().repeat(3) + ".");
        }
        let first = Path::from(keys[0].as_str());
        fixture.store().put(&first, "other".into()).await.unwrap();
        assert!(rejected(&committer.commit(&txn(1), &handle).await.unwrap_err()).contains("is not the object"));
        fixture.store().delete(&first).await.unwrap();
        assert!(rejected(&committer.commit(&txn(1), &handle).await.unwrap_err()).contains("is lost"));
    }
}

#[tokio::test]
async fn an_abort_removes_the_manifest_and_its_absence_proves_no_commit() {
    let fixture = Fixture::new(Kind::Memory);
    let (committer, handle) = staged_partitions(&fixture, 250).await;
    committer.abort(&txn(1), None).await.unwrap();
    assert_eq!(fixture.keys().await, Vec::<String>::new());
    assert!(rejected(&committer.commit(&txn(1), &handle).await.unwrap_err()).contains("(0 of 250 found) is lost"));
}

#[tokio::test]
async fn the_largest_buffer_is_rolled_when_memory_is_short() {
    let sink = Fixture::new(Kind::Memory).builder().max_buffer_bytes(7).build().unwrap();
    let handle = stage(&sink, 1, &["a1", "b123", "a", "c", "b", "a"]).await;
    assert_eq!(handle.keys(), [key("a", 1, 0), key("b", 1, 1), key("c", 1, 2), key("b", 1, 3)]);
}

#[tokio::test]
async fn a_commit_is_recognised_after_a_thousand_later_ones() {
    let fixture = Fixture::new(Kind::Memory);
    let (committer, first) = staged_partitions(&fixture, 250).await;
    assert_eq!(committer.commit(&txn(1), &first).await.unwrap(), Committed::Now);
    let mut later = txn(2);
    let mut writer = fixture.sink().writer().await.unwrap();
    for number in 0..=1000 {
        later.txn_id = format!("0190f2c5-7a61-7c3e-9d0a-{number:012x}").parse().unwrap();
        let mut handle = writer.begin(&later).await.unwrap();
        writer.write(&later, &mut handle, texts(&["a"])).await.unwrap();
        writer.pre_commit(&later, &mut handle).await.unwrap();
        assert_eq!(committer.commit(&later, &handle).await.unwrap(), Committed::Now);
    }
    assert_eq!(committer.commit(&txn(1), &first).await.unwrap(), Committed::Already);
}

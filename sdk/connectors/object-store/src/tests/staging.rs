//! Staging: its steps, their order and its limits.

use std::time::Duration;

use ratified_runtime::spi::WriterRecordHooks as _;

use super::*;

async fn open_txn<R: Send + 'static>(sink: &ObjectStoreSink<R>) -> (ObjectWriter<R>, ObjectHandle) {
    let mut writer = sink.writer().await.unwrap();
    let handle = writer.begin(&txn(1)).await.unwrap();
    (writer, handle)
}

#[tokio::test]
async fn uploads_are_begun_marked_and_filled_in_this_order() {
    let fixture = Fixture::new(Kind::Memory);
    let sink = fixture.sink();
    let (mut writer, mut handle) = open_txn(&sink).await;
    writer.write(&txn(1), &mut handle, texts(&["a1", "a2"])).await.unwrap();
    assert_eq!(fixture.steps(), Vec::<String>::new(), "nothing is sent before there is a part");
    writer.pre_commit(&txn(1), &mut handle).await.unwrap();
    assert_eq!(fixture.steps(), ["create 00000.bin", "marker 00000.bin", "part 00000.bin 0"]);
    assert_eq!(handle.keys(), [key("a", 1, 0)]);
    assert_eq!(handle.bytes(), 5);
    assert_eq!(fixture.keys().await, [format!("p/_ratified/{CLIENT}/{}/00000", id(1))]);
    assert_eq!(committer(&sink).await.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(fixture.steps(), ["reveal 00000.bin 0", "settle"]);
    assert_eq!(fixture.keys().await, [key("a", 1, 0)]);
    assert_eq!(fixture.read(&key("a", 1, 0)).await, "a1a2.");
}

#[tokio::test]
async fn local_files_are_staged_sealed_and_renamed_in_this_order() {
    let fixture = Fixture::new(Kind::Local);
    let sink = fixture.sink();
    let handle = stage(&sink, 1, &["a1", "b2"]).await;
    assert_eq!(
        fixture.steps(),
        [
            "create 00000.bin",
            "part 00000.bin 0",
            "create 00001.bin",
            "part 00001.bin 0",
            "seal 00000.bin",
            "seal 00001.bin"
        ]
    );
    let staged = |file| format!("p/_ratified/{CLIENT}/{}/{file:05}", id(1));
    assert_eq!(fixture.keys().await, [staged(0), staged(1)]);
    assert_eq!(committer(&sink).await.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(fixture.steps(), ["reveal 00000.bin 0", "reveal 00001.bin 1", "settle"]);
    assert_eq!(fixture.keys().await, [key("a", 1, 0), key("b", 1, 1)]);
    let left = std::fs::read_dir(fixture.dir.path().join("p/_ratified").join(CLIENT)).unwrap().count();
    assert_eq!(left, 0, "not even an empty directory");
}

#[tokio::test]
async fn a_file_is_split_into_equal_parts_that_keep_their_content_and_order() {
    for kind in [Kind::Memory, Kind::Local] {
        let fixture = Fixture::new(kind);
        let sink = fixture.builder().part_bytes(MIN_PART_BYTES).build().unwrap();
        let long: String = "a".chars().chain("0123456".chars().cycle()).take(12 << 20).collect();
        let handle = stage(&sink, 1, &[&long, "a-end"]).await;
        let mut parts: Vec<_> = fixture.steps().into_iter().filter(|step| step.starts_with("part")).collect();
        parts.sort_unstable();
        assert_eq!(parts, ["part 00000.bin 0", "part 00000.bin 1", "part 00000.bin 2"], "{kind:?}");
        assert_eq!(committer(&sink).await.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
        assert!(fixture.read(&key("a", 1, 0)).await == format!("{long}a-end."), "{kind:?}");
    }
}

#[tokio::test]
async fn a_file_that_is_long_enough_is_ended_and_the_next_begun() {
    let fixture = Fixture::new(Kind::Memory);
    let sink = fixture.builder().file_bytes(4).build().unwrap();
    let handle = stage(&sink, 1, &["a1", "b1", "a2", "a3", "b2", "a4", "a5", "a6"]).await;
    assert_eq!(committer(&sink).await.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    let mut files = Vec::new();
    for key in handle.keys() {
        files.push((key.clone(), fixture.read(&key).await));
    }
    let named = |target, file, content: &str| (key(target, 1, file), content.to_owned());
    assert_eq!(files, [named("a", 0, "a1a2."), named("b", 1, "b1b2."), named("a", 2, "a3a4."), named("a", 3, "a5a6.")]);
    let listed = committed_objects(&fixture.store(), "p", &target("a")).await.unwrap();
    let listed: Vec<String> = listed.into_iter().map(|object| object.location.to_string()).collect();
    assert_eq!(listed, [key("a", 1, 0), key("a", 1, 2), key("a", 1, 3)]);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_old_enough_is_ended_and_the_next_begun() {
    let fixture = Fixture::new(Kind::Memory);
    let sink = fixture.builder().file_age(Duration::from_secs(60)).build().unwrap();
    let (mut writer, mut handle) = open_txn(&sink).await;
    for (wait_s, record) in [(0, "a1"), (59, "a2"), (1, "a3"), (59, "a4")] {
        tokio::time::advance(Duration::from_secs(wait_s)).await;
        writer.write(&txn(1), &mut handle, texts(&[record])).await.unwrap();
    }
    writer.pre_commit(&txn(1), &mut handle).await.unwrap();
    assert_eq!(committer(&sink).await.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(handle.keys(), [key("a", 1, 0), key("a", 1, 1)]);
    assert_eq!(fixture.read(&key("a", 1, 0)).await, "a1a2.");
    assert_eq!(fixture.read(&key("a", 1, 1)).await, "a3a4.");
}

#[tokio::test]
async fn one_target_or_one_file_more_than_the_bound_is_rejected() {
    let fixture = Fixture::new(Kind::Memory);
    let targets = fixture.builder().max_targets(2).build().unwrap();
    let files = fixture.builder().max_files(2).file_bytes(1).build().unwrap();
    let cases = [
        (targets, ["a1", "b1", "c1"], "target c exceeds the limit of 2 per transaction; raise max_targets"),
        (
            files,
            ["a1", "a2", "a3"],
            "more than 2 files in one transaction: raise file_bytes, file_age or max_files, or take \
             checkpoints more often",
        ),
    ];
    for (sink, records, expected) in cases {
        let (mut writer, mut handle) = open_txn(&sink).await;
        writer.write(&txn(1), &mut handle, texts(&records[..2])).await.unwrap();
        let error = writer.write(&txn(1), &mut handle, texts(&records[2..])).await.unwrap_err();
        assert_eq!(rejected(&error), expected);
        assert_eq!((error.scope(), error.record_index()), (ErrorScope::Capacity, Some(0)));
        // The error is sticky, so a transaction with a missing record cannot be prepared.
        assert_eq!(rejected(&writer.pre_commit(&txn(1), &mut handle).await.unwrap_err()), expected);
    }
}

#[tokio::test]
async fn a_part_that_failed_in_the_background_is_reported_by_every_pre_commit() {
    for kind in [Kind::Memory, Kind::Local] {
        for step in ["create", "part 00000.bin 0", "part 00000.bin 1"] {
            let fixture = Fixture::new(kind);
            let sink = fixture.builder().part_bytes(MIN_PART_BYTES).build().unwrap();
            let (mut writer, mut handle) = open_txn(&sink).await;
            fixture.fail(step, 0);
            let _ = writer.write(&txn(1), &mut handle, vec!["a".repeat(6 << 20)]).await;
            for _ in 0..2 {
                let error = writer.pre_commit(&txn(1), &mut handle).await.unwrap_err();
                assert_eq!(error.to_string(), SinkError::indeterminate("put in").to_string(), "{kind:?} {step}");
            }
            let committer = committer(&sink).await;
            committer.abort(&txn(1), None).await.unwrap();
            assert_eq!(committer.list_staged(&client()).await.unwrap(), []);
            assert_eq!(fixture.keys().await, Vec::<String>::new(), "{kind:?} {step}");
        }
    }
}

#[tokio::test]
async fn a_record_that_cannot_be_encoded_ends_its_transaction_only() {
    let fixture = Fixture::new(Kind::Memory);
    let (mut writer, mut handle) = open_txn(&fixture.sink()).await;
    let error = writer.write(&txn(1), &mut handle, texts(&["a1", "a bad one"])).await.unwrap_err();
    assert_eq!(rejected(&error), "a bad record");
    assert!(writer.pre_commit(&txn(1), &mut handle).await.is_err());
    let mut handle = writer.begin(&txn(2)).await.unwrap();
    writer.write(&txn(2), &mut handle, texts(&["a2"])).await.unwrap();
    writer.pre_commit(&txn(2), &mut handle).await.unwrap();
    assert_eq!(handle.keys(), [key("a", 2, 0)]);
}

#[tokio::test]
async fn a_call_that_was_cancelled_half_way_counts_as_failed() {
    let fixture = Fixture::new(Kind::Memory);
    let (mut writer, mut handle) = open_txn(&fixture.sink()).await;
    writer.write(&txn(1), &mut handle, texts(&["a1"])).await.unwrap();
    {
        let context = txn(1);
        let mut call = std::pin::pin!(writer.pre_commit(&context, &mut handle));
        assert!(futures_util::poll!(&mut call).is_pending());
    }
    let error = writer.pre_commit(&txn(1), &mut handle).await.unwrap_err().to_string();
    assert_eq!(
        error,
        SinkError::indeterminate(format!("an earlier call for {} was cancelled; abort the transaction", id(1)))
            .to_string()
    );
}

#[tokio::test]
async fn an_invalid_json_record_is_named_and_the_batch_is_kept() {
    let sink = ObjectStoreSink::multipart(InMemory::new(), target("o"), JsonLines::new()).build().unwrap();
    let (mut writer, mut handle) = open_txn(&sink).await;
    let mut records = vec![1.0, f64::INFINITY, 3.0];
    let error = writer.write_borrowed(&txn(1), &mut handle, &mut records).await.unwrap_err();
    assert_eq!((error.scope(), error.record_index()), (ErrorScope::Record, Some(1)));
    assert_eq!(
        records.iter().map(|record| writer.check_record(record).is_ok()).collect::<Vec<_>>(),
        [true, false, true]
    );
}

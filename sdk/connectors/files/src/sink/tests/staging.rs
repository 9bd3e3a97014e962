//! Tests of the file sink's writer: `begin`, `write` and `pre_commit`.

use std::sync::{
    atomic::{AtomicUsize, Ordering},
    mpsc,
};

use futures_util::FutureExt as _;
use ratified_runtime::spi::WriterRecordHooks as _;

use super::*;
use crate::spi::FileSinkTuning as _;

#[tokio::test]
async fn a_transaction_writes_syncs_and_renames_in_a_fixed_order() {
    let fixture = Fixture::new();
    let sink = fixture.builder_with_faults(&[]).build().unwrap();
    let handle = stage(&sink, &txn(1), &["o1", "r2", "o3"]).await.unwrap();
    assert_eq!(
        fixture.take_steps(),
        [
            "sync /out/.staged",
            "sync /out",
            "sync /",
            "write o",
            "write r",
            "sync o",
            "sync r",
            "sync /out/.staged/shop.sink.3",
        ]
    );
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(fixture.take_steps(), ["rename o 0", "rename r 1", "sync /out", "sync /out/.staged/shop.sink.3"]);
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Already);
    assert_eq!(fixture.take_steps(), ["sync /out", "sync /out/.staged/shop.sink.3"]);
    assert_eq!((fixture.read("o"), fixture.read("r")), ("o1o3".to_owned(), "r2".to_owned()));
}

#[tokio::test]
async fn missing_parent_directories_are_created_and_synced() {
    let fixture = Fixture::new();
    let deep = fixture.root().join("a/b");
    let synced_dirs = Arc::new(Mutex::new(Vec::new()));
    let hook_log = synced_dirs.clone();
    let sink = FileSink::<String>::raw(&deep, target("o")).on_step(move |step| {
        if let FileStep::SyncDirectory { path } = step {
            hook_log.lock().unwrap().push((*path).to_owned());
        }
        Ok(())
    });
    sink.build().unwrap().writer().await.unwrap().begin(&txn(1)).await.unwrap();
    let expected =
        [deep.join(".staged"), deep.clone(), fixture.root().join("a"), fixture.root(), fixture.dir.path().to_owned()];
    assert_eq!(*synced_dirs.lock().unwrap(), expected);
}

#[tokio::test]
async fn a_handle_lists_files_with_length_and_checksum() {
    let (fixture, _, handle) = prepared(&["o1", "r23"]).await;
    let client_checksum = crc32fast::hash(CLIENT.as_bytes());
    let file = |target: &str| format!("{target}-00003-{}-{client_checksum:08x}.bin", id(1));
    assert_eq!(handle.file_names(), [file("o"), file("r")]);
    assert_eq!(handle.bytes(), 5);
    let parts: Vec<_> = handle.parts.iter().map(|part| (part.bytes, part.crc32)).collect();
    assert_eq!(parts, [(2, crc32fast::hash(b"o1")), (3, crc32fast::hash(b"r23"))]);
    assert_eq!(
        fixture.staged(),
        ["o", "r"].map(|target| format!("_{target}-00003-{}-{client_checksum:08x}_bin.staged", id(1)))
    );
    assert_eq!(fixture.visible(), Vec::<String>::new());
}

#[tokio::test]
async fn bytes_are_written_once_the_buffer_is_full_and_not_before() {
    let fixture = Fixture::new();
    let sink = fixture.builder_with_faults(&[]).buffer_bytes(4).build().unwrap();
    let (mut writer, mut handle) = open_txn(&sink).await;
    fixture.take_steps();
    writer.write(&txn(1), &mut handle, vec!["o12"]).await.unwrap();
    assert_eq!(fixture.take_steps(), Vec::<String>::new());
    writer.write(&txn(1), &mut handle, vec!["r"]).await.unwrap();
    assert_eq!(fixture.take_steps(), ["write o", "write r"]);
    writer.write(&txn(1), &mut handle, vec!["o", "o4567", "r"]).await.unwrap();
    writer.pre_commit(&txn(1), &mut handle).await.unwrap();
    assert_eq!(fixture.take_steps()[..2], ["write o", "write r"]);
    assert_eq!(writer.hooks().staged_bytes(), 11);
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!((fixture.read("o"), fixture.read("r")), ("o12oo4567".to_owned(), "rr".to_owned()));
}

#[tokio::test]
async fn a_record_over_max_record_bytes_is_rejected() {
    let fixture = Fixture::new();
    let sink = fixture.builder().max_record_bytes(3).build().unwrap();
    stage(&sink, &txn(1), &["o23"]).await.unwrap();
    let message = rejection(stage(&sink, &txn(2), &["o234"]).await);
    assert_eq!(message, "a record of 4 bytes exceeds the limit of 3; raise the sink's max_record_bytes");
}

#[tokio::test]
async fn a_target_beyond_max_targets_is_rejected() {
    let fixture = Fixture::new();
    let sink = fixture.builder().max_targets(2).build().unwrap();
    stage(&sink, &txn(1), &["a", "b", "a"]).await.unwrap();
    let message = rejection(stage(&sink, &txn(2), &["a", "b", "c"]).await);
    assert_eq!(message, "target c exceeds the limit of 2 per transaction; raise max_targets");
}

#[tokio::test]
async fn json_lines_are_one_line_per_record() {
    #[derive(serde::Serialize)]
    struct Order {
        id: u64,
        note: &'static str,
    }
    let fixture = Fixture::new();
    let sink = FileSink::json_lines(fixture.root(), target("orders")).build().unwrap();
    let (mut writer, mut handle) = open_txn(&sink).await;
    let orders = vec![Order { id: 1, note: "two\nlines" }, Order { id: 2, note: "" }];
    writer.write(&txn(1), &mut handle, orders).await.unwrap();
    writer.pre_commit(&txn(1), &mut handle).await.unwrap();
    assert!(handle.file_names()[0].ends_with(".jsonl"));
    assert_eq!(sink.committer().await.unwrap().commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(fixture.read("orders"), "{\"id\":1,\"note\":\"two\\nlines\"}\n{\"id\":2,\"note\":\"\"}\n");
}

#[tokio::test]
async fn a_record_that_cannot_be_encoded_ends_the_transaction() {
    let fixture = Fixture::new();
    let sink = FileSink::json_lines(fixture.root(), target("o")).build().unwrap();
    let (mut writer, mut handle) = open_txn(&sink).await;
    let non_string_keys = std::collections::BTreeMap::from([(vec![1], 1)]);
    let message = rejection(writer.write(&txn(1), &mut handle, vec![non_string_keys]).await);
    assert_eq!(message, "key must be a string");
    assert_eq!(rejection(writer.pre_commit(&txn(1), &mut handle).await), message);
}

#[tokio::test]
async fn a_full_disk_at_write_fails_every_later_write_and_pre_commit() {
    let fixture = Fixture::new();
    let sink =
        fixture.builder_with_faults(&[("write", 1, io::ErrorKind::StorageFull)]).buffer_bytes(1).build().unwrap();
    let (mut writer, mut handle) = open_txn(&sink).await;
    writer.write(&txn(1), &mut handle, vec!["o1"]).await.unwrap();
    // This write fails in the background, so only the next call returns the error.
    writer.write(&txn(1), &mut handle, vec!["o2"]).await.unwrap();
    let error = writer.write(&txn(1), &mut handle, vec!["o3"]).await.unwrap_err().to_string();
    assert!(error.contains("cannot write") && error.contains("no storage space"), "{error}");
    for _ in 0..2 {
        // The hook fails only once, as if space had been freed, but the error must stay.
        assert_eq!(writer.write(&txn(1), &mut handle, vec!["o4"]).await.unwrap_err().to_string(), error);
        let result = writer.pre_commit(&txn(1), &mut handle).await;
        assert_eq!(result.as_ref().unwrap_err().to_string(), error);
        assert_eq!(certainty(result), Certainty::Indeterminate);
    }
    assert_eq!(handle.file_names(), Vec::<String>::new());
}

#[tokio::test]
async fn write_waits_for_the_disk_only_when_it_creates_a_file() {
    let fixture = Fixture::new();
    let (release, gate) = mpsc::channel::<()>();
    let gate = Mutex::new(gate);
    let writes = AtomicUsize::new(0);
    // The second write to disk blocks until the test releases it.
    let sink = fixture.builder().buffer_bytes(1).on_step(move |step| match step {
        FileStep::Write { .. } if writes.fetch_add(1, Ordering::SeqCst) == 1 => {
            gate.lock().unwrap().recv().map_err(io::Error::other)
        }
        _ => Ok(()),
    });
    let sink = sink.build().unwrap();
    let (mut writer, mut handle) = open_txn(&sink).await;
    writer.write(&txn(1), &mut handle, vec!["o1"]).await.unwrap();
    assert_eq!(fixture.staged().len(), 1);
    writer.write(&txn(1), &mut handle, vec!["o2"]).await.unwrap();
    release.send(()).unwrap();
    writer.write(&txn(1), &mut handle, vec!["r1"]).await.unwrap();
    assert_eq!(fixture.staged().len(), 2);
    writer.pre_commit(&txn(1), &mut handle).await.unwrap();
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!((fixture.read("o"), fixture.read("r")), ("o1o2".to_owned(), "r1".to_owned()));
}

#[tokio::test]
async fn pre_commit_keeps_failing_after_a_failed_sync() {
    for step in ["sync o", "sync r", "sync /out/.staged/shop"] {
        let fixture = Fixture::new();
        let sink = fixture.builder_with_faults(&[(step, 0, io::ErrorKind::Other)]).build().unwrap();
        let (mut writer, mut handle) = open_txn(&sink).await;
        writer.write(&txn(1), &mut handle, vec!["o", "r"]).await.unwrap();
        for _ in 0..2 {
            assert_eq!(certainty(writer.pre_commit(&txn(1), &mut handle).await), Certainty::Indeterminate, "{step}");
        }
        // The files of the failed transaction can still be listed and removed.
        assert_eq!(staged_ids(&sink, CLIENT).await, [id(1)]);
        sink.committer().await.unwrap().abort(&txn(1), Some(&handle)).await.unwrap();
        assert_eq!(fixture.staged(), Vec::<String>::new());
    }
}

#[tokio::test]
async fn a_directory_that_cannot_be_created_is_a_permanent_error() {
    let (fixture, sink) = default_sink();
    fs::write(fixture.root(), "in the way").unwrap();
    let mut writer = sink.writer().await.unwrap();
    assert!(rejection(writer.begin(&txn(1)).await).contains("Not a directory"));
    fs::remove_file(fixture.root()).unwrap();
    writer.begin(&txn(1)).await.unwrap();
}

#[tokio::test]
async fn a_cancelled_write_fails_the_transaction() {
    let fixture = Fixture::new();
    let (release, gate) = mpsc::channel::<()>();
    let gate = Mutex::new(gate);
    let sink = fixture.builder().buffer_bytes(1).on_step(move |step| match step {
        // Blocks until the test has dropped the future of `write`.
        FileStep::Write { .. } => gate.lock().unwrap().recv().map_err(io::Error::other),
        _ => Ok(()),
    });
    let sink = sink.build().unwrap();
    let (mut writer, mut handle) = open_txn(&sink).await;
    assert!(writer.write(&txn(1), &mut handle, vec!["o1"]).now_or_never().is_none());
    release.send(()).unwrap();
    let result = writer.pre_commit(&txn(1), &mut handle).await;
    assert_eq!(certainty(result.clone()), Certainty::Indeterminate);
    let message = result.unwrap_err().to_string();
    assert!(
        message.ends_with(&format!("an earlier call for {} was cancelled; abort the transaction", id(1))),
        "{message}"
    );
}

#[tokio::test]
async fn a_prepared_transaction_rejects_further_records_and_stays_prepared() {
    let (fixture, sink) = default_sink();
    let (mut writer, mut handle) = open_txn(&sink).await;
    writer.write(&txn(1), &mut handle, vec!["o1"]).await.unwrap();
    writer.pre_commit(&txn(1), &mut handle).await.unwrap();
    assert_eq!(
        rejection(writer.write(&txn(1), &mut handle, vec!["o2"]).await),
        format!("{} is already prepared; begin a new transaction to write more records", txn(1).txn_id)
    );
    let before = handle.clone();
    writer.pre_commit(&txn(1), &mut handle).await.unwrap();
    assert_eq!(handle, before);
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(fixture.read("o"), "o1");
}

#[tokio::test]
async fn a_transaction_that_this_writer_did_not_begin_is_rejected() {
    let (_fixture, sink) = default_sink();
    let (mut writer, mut handle) = open_txn(&sink).await;
    let message = rejection(writer.write(&txn(2), &mut handle, vec!["o"]).await);
    assert_eq!(message, format!("{} was not begun by this writer", id(2)));
}

#[tokio::test]
async fn staging_an_id_again_does_not_overwrite_its_files() {
    let (fixture, sink, handle) = prepared(&["o1"]).await;
    assert!(rejection(stage(&sink, &txn(1), &["o2"]).await).contains("File exists"));
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(fixture.read("o"), "o1");
}

#[tokio::test]
async fn unusual_and_long_client_names_commit_without_collisions() {
    let fixture = Fixture::new();
    let sink = FileSink::<String>::raw(fixture.root(), target(&format!("t.-_:@~{}", "t".repeat(121)))).build().unwrap();
    let clients = ["a".to_owned(), "a.1".into(), "a.10".into(), "A._:@~-z".into(), "c".repeat(200)];
    for (client, number) in clients.iter().zip(1..) {
        let txn = TxnContext::new(client.parse().unwrap(), id(1), Epoch::FIRST);
        let mut writer = sink.writer().await.unwrap();
        let mut handle = writer.begin(&txn).await.unwrap();
        writer.write(&txn, &mut handle, vec![number.to_string()]).await.unwrap();
        writer.pre_commit(&txn, &mut handle).await.unwrap();
        assert_eq!(sink.committer().await.unwrap().commit(&txn, &handle).await.unwrap(), Committed::Now);
    }
    assert_eq!(fixture.visible().len(), clients.len());
}

#[tokio::test]
async fn errors_state_their_scope_and_leave_the_batch_intact() {
    let fixture = Fixture::new();
    let denied = fixture.builder_with_faults(&[("write", 0, io::ErrorKind::PermissionDenied)]).buffer_bytes(1);
    for (builder, scope, index) in [
        (fixture.builder().max_record_bytes(2), ErrorScope::Record, Some(1)),
        (fixture.builder().max_targets(2), ErrorScope::Capacity, Some(2)),
        (denied, ErrorScope::Sink, None),
    ] {
        let mut writer = builder.build().unwrap().writer().await.unwrap();
        let mut handle = writer.begin(&txn(1)).await.unwrap();
        let mut records = vec!["a", "bcd", "e"];
        let error = writer.write_borrowed(&txn(1), &mut handle, &mut records).await.unwrap_err();
        assert!(matches!(error, SinkError::Rejected(_)), "{error}");
        assert_eq!((error.scope(), error.record_index(), records.len()), (scope, index, 3));
        assert_eq!(writer.check_record(&"bcd").is_err(), scope == ErrorScope::Record);
    }
}

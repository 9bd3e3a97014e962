//! Tests of the file sink's committer: commit, abort, their retries after a crash, and reading the committed output.

use super::*;
use crate::spi::FileSinkTuning as _;

/// Returns the path of the handle's file number `index` in `dir`, which is the staging or the output directory.
fn path_of(dir: &Path, handle: &FileHandle, index: usize) -> PathBuf {
    let name = handle.file_names().remove(index);
    dir.join(if dir.ends_with(CLIENT) { staged_name(&name) } else { name })
}

#[tokio::test]
async fn a_retried_commit_finishes_after_a_crash_between_two_renames() {
    let fixture = Fixture::new();
    let crashing = fixture.builder_with_faults(&[("rename r", 0, io::ErrorKind::Interrupted)]).build().unwrap();
    let handle = stage(&crashing, &txn(1), &["o1", "r2"]).await.unwrap();
    assert_eq!(certainty(commit(&crashing, &txn(1), &handle).await), Certainty::Indeterminate);
    assert_eq!((fixture.read("o"), fixture.read("r")), ("o1".to_owned(), String::new()));
    let restarted = fixture.builder().build().unwrap();
    assert_eq!(staged_ids(&restarted, CLIENT).await, [id(1)]);
    assert_eq!(commit(&restarted, &txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(commit(&restarted, &txn(1), &handle).await.unwrap(), Committed::Already);
    assert_eq!((fixture.read("o"), fixture.read("r")), ("o1".to_owned(), "r2".to_owned()));
    assert_eq!(staged_ids(&restarted, CLIENT).await, []);
}

#[tokio::test]
async fn a_lost_file_is_reported_and_no_file_of_its_transaction_is_published() {
    let (fixture, sink, handle) = prepared(&["o1", "r2"]).await;
    fs::remove_file(path_of(&fixture.staging(), &handle, 1)).unwrap();
    let message = rejection(commit(&sink, &txn(1), &handle).await);
    assert!(message.starts_with(&format!("{} is lost", handle.file_names()[1])), "{message}");
    assert_eq!(fixture.visible(), Vec::<String>::new());
}

#[tokio::test]
async fn a_repeated_commit_reports_a_removed_published_file_as_lost() {
    let (fixture, sink, handle) = prepared(&["o1", "r2"]).await;
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
    fs::remove_file(path_of(&fixture.root(), &handle, 0)).unwrap();
    let message = rejection(commit(&sink, &txn(1), &handle).await);
    assert!(message.starts_with(&format!("{} is lost", handle.file_names()[0])), "{message}");
}

#[tokio::test]
async fn a_damaged_published_file_is_rejected_with_the_difference() {
    type Damage = fn(&Path);
    let damages: [(&str, Damage); 3] = [
        ("it has 1 bytes, not 2", |path| fs::write(path, "o").unwrap()),
        ("its checksum is ", |path| fs::write(path, "oX").unwrap()),
        ("it is not a regular file", |path| {
            fs::remove_file(path).unwrap();
            fs::create_dir(path).unwrap();
        }),
    ];
    for (why, damage) in damages {
        let (fixture, sink, handle) = prepared(&["o1"]).await;
        assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
        let path = path_of(&fixture.root(), &handle, 0);
        damage(&path);
        let message = rejection(commit(&sink, &txn(1), &handle).await);
        let expected = format!("{} is not the file that was staged: {why}", path.display());
        assert!(message.starts_with(&expected), "{message}");
    }
}

#[tokio::test]
async fn damaged_staged_data_is_not_published() {
    let (fixture, sink, handle) = prepared(&["o1", "r2"]).await;
    fs::write(path_of(&fixture.staging(), &handle, 1), "rX").unwrap();
    assert!(rejection(commit(&sink, &txn(1), &handle).await).contains("its checksum is"));
    assert_eq!(fixture.visible(), Vec::<String>::new());
}

#[tokio::test]
async fn a_foreign_file_at_the_published_path_is_not_replaced() {
    let (fixture, sink, handle) = prepared(&["o1"]).await;
    fs::write(path_of(&fixture.root(), &handle, 0), "a stranger's").unwrap();
    assert!(rejection(commit(&sink, &txn(1), &handle).await).contains("is not the file that was staged"));
    assert_eq!(fixture.read("o"), "a stranger's");
    assert_eq!(staged_ids(&sink, CLIENT).await, [id(1)]);
}

#[tokio::test]
async fn a_foreign_file_created_between_verification_and_rename_is_not_replaced() {
    let fixture = Fixture::new();
    let handle = stage(&fixture.builder().build().unwrap(), &txn(1), &["o1"]).await.unwrap();
    let path = path_of(&fixture.root(), &handle, 0);
    let foreign_path = path.clone();
    let sink = fixture.builder().on_step(move |step| match step {
        FileStep::Rename { .. } => fs::write(&foreign_path, "a stranger's"),
        _ => Ok(()),
    });
    let message = rejection(commit(&sink.build().unwrap(), &txn(1), &handle).await);
    assert!(message.contains("is not the file that was staged"), "{message}");
    assert_eq!(fs::read_to_string(path).unwrap(), "a stranger's");
}

#[tokio::test]
async fn a_file_that_another_committer_renames_after_verification_counts_as_already_committed() {
    let fixture = Fixture::new();
    let handle = stage(&fixture.builder().build().unwrap(), &txn(1), &["o1"]).await.unwrap();
    let from = path_of(&fixture.staging(), &handle, 0);
    let to = path_of(&fixture.root(), &handle, 0);
    let sink = fixture.builder().on_step(move |step| match step {
        FileStep::Rename { .. } => fs::rename(&from, &to),
        _ => Ok(()),
    });
    assert_eq!(commit(&sink.build().unwrap(), &txn(1), &handle).await.unwrap(), Committed::Already);
    assert_eq!(fixture.read("o"), "o1");
}

#[tokio::test]
async fn an_unreadable_root_makes_a_commit_indeterminate_rather_than_lost() {
    let (fixture, sink, handle) = prepared(&["o1"]).await;
    let aside = fixture.dir.path().join("aside");
    fs::rename(fixture.root(), &aside).unwrap();
    fs::write(fixture.root(), "not a directory").unwrap();
    assert_eq!(certainty(commit(&sink, &txn(1), &handle).await), Certainty::Indeterminate);
    assert_eq!(certainty(sink.committer().await.unwrap().abort(&txn(1), None).await), Certainty::Indeterminate);
    let client = CLIENT.parse().unwrap();
    assert!(rejection(sink.committer().await.unwrap().list_staged(&client).await).contains("Not a directory"));
    fs::remove_file(fixture.root()).unwrap();
    fs::rename(aside, fixture.root()).unwrap();
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
}

#[tokio::test]
async fn after_a_failed_sync_of_a_commit_the_sink_rejects_calls_until_it_is_reopened() {
    for step in ["sync /out", "sync /out/.staged/shop"] {
        let fixture = Fixture::new();
        let handle = stage(&fixture.builder().build().unwrap(), &txn(1), &["o1"]).await.unwrap();
        let sink = fixture.builder_with_faults(&[(step, 0, io::ErrorKind::Other)]).build().unwrap();
        let committer = sink.committer().await.unwrap();
        // The hook fails only once, as `fsync` does, so a retried sync would wrongly succeed.
        for _ in 0..2 {
            let message = rejection(committer.commit(&txn(1), &handle).await);
            assert!(message.starts_with("check the storage, then open the sink again: cannot sync "), "{message}");
        }
        rejection(committer.abort(&txn(2), None).await);
        rejection(sink.writer().await.unwrap().begin(&txn(3)).await);
        let reopened = fixture.builder().build().unwrap();
        assert_eq!(commit(&reopened, &txn(1), &handle).await.unwrap(), Committed::Already);
    }
}

#[tokio::test]
async fn a_denied_first_rename_is_a_determinate_error() {
    let fixture = Fixture::new();
    let sink = fixture.builder_with_faults(&[("rename", 0, io::ErrorKind::PermissionDenied)]).build().unwrap();
    let handle = stage(&sink, &txn(1), &["o1"]).await.unwrap();
    assert_eq!(certainty(commit(&sink, &txn(1), &handle).await), Certainty::Determinate);
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
}

#[tokio::test]
async fn a_denied_second_rename_is_an_indeterminate_error() {
    let fixture = Fixture::new();
    let sink = fixture.builder_with_faults(&[("rename r", 0, io::ErrorKind::PermissionDenied)]).build().unwrap();
    let handle = stage(&sink, &txn(1), &["o1", "r1"]).await.unwrap();
    assert_eq!(certainty(commit(&sink, &txn(1), &handle).await), Certainty::Indeterminate);
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
}

#[tokio::test]
async fn a_handle_of_another_transaction_or_client_is_rejected() {
    let (_fixture, sink, handle) = prepared(&["o1"]).await;
    let mut other = txn(1);
    other.client = "shop.sink.4".parse().unwrap();
    for txn in [txn(2), other] {
        let message = rejection(commit(&sink, &txn, &handle).await);
        assert_eq!(message, format!("{} is not a file of {}", handle.file_names()[0], txn.txn_id));
    }
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
}

#[tokio::test]
async fn a_staged_copy_of_a_published_file_is_removed_by_the_next_commit() {
    let (fixture, sink, handle) = prepared(&["o1"]).await;
    fs::copy(path_of(&fixture.staging(), &handle, 0), path_of(&fixture.root(), &handle, 0)).unwrap();
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Already);
    assert_eq!(staged_ids(&sink, CLIENT).await, []);
    assert_eq!(fixture.read("o"), "o1");
}

#[tokio::test]
async fn files_left_by_a_crash_are_listed_and_an_abort_removes_only_its_own() {
    let fixture = Fixture::new();
    let crashing = fixture.builder().buffer_bytes(1).build().unwrap();
    stage(&crashing, &txn(2), &["o2"]).await.unwrap();
    let (mut writer, mut handle) = open_txn(&crashing).await;
    writer.write(&txn(1), &mut handle, vec!["o1", "r1"]).await.unwrap();
    drop(writer);
    fs::write(fixture.staging().join("README"), "a stranger's").unwrap();
    let restarted = fixture.builder().build().unwrap();
    assert_eq!(staged_ids(&restarted, CLIENT).await, [id(1), id(2)]);
    restarted.committer().await.unwrap().abort(&txn(1), None).await.unwrap();
    assert_eq!(staged_ids(&restarted, CLIENT).await, [id(2)]);
    assert_eq!(fixture.staged(), ["README".to_owned(), staged_name_of_txn(2)]);
}

fn staged_name_of_txn(number: u8) -> String {
    format!("_o-00003-{}-{:08x}_bin.staged", id(number), crc32fast::hash(CLIENT.as_bytes()))
}

#[tokio::test]
async fn a_retried_abort_finishes_one_that_failed_midway() {
    let fixture = Fixture::new();
    let sink = fixture.builder_with_faults(&[("remove r", 0, io::ErrorKind::Other)]).build().unwrap();
    let handle = stage(&sink, &txn(1), &["o1", "r2"]).await.unwrap();
    fixture.take_steps();
    let committer = sink.committer().await.unwrap();
    assert_eq!(certainty(committer.abort(&txn(1), Some(&handle)).await), Certainty::Indeterminate);
    committer.abort(&txn(1), Some(&handle)).await.unwrap();
    committer.abort(&txn(1), Some(&handle)).await.unwrap();
    let sync = "sync /out/.staged/shop.sink.3";
    assert_eq!(fixture.take_steps(), ["remove o", "remove r", "remove r", sync, sync]);
    assert_eq!(fixture.staged(), Vec::<String>::new());
}

#[tokio::test]
async fn abort_and_listing_need_no_directory() {
    let (fixture, sink) = default_sink();
    assert_eq!(staged_ids(&sink, CLIENT).await, []);
    sink.committer().await.unwrap().abort(&txn(1), None).await.unwrap();
    assert!(!fixture.root().exists());
    assert_eq!(fixture.read("o"), "");
}

#[tokio::test]
async fn parts_are_read_by_slot_then_transaction_and_other_files_are_not() {
    let (fixture, sink) = default_sink();
    for (slot, number, record) in [(10, 1, "o4"), (2, 3, "o3"), (2, 2, "o2"), (0, 9, "o1")] {
        let txn = txn(number).with_slot(Slot::new(slot));
        let handle = stage(&sink, &txn, &[record]).await.unwrap();
        assert_eq!(commit(&sink, &txn, &handle).await.unwrap(), Committed::Now);
    }
    let staged = stage(&sink, &txn(8), &["o5"]).await.unwrap();
    fs::write(fixture.root().join("o-notes.txt"), "a stranger's").unwrap();
    assert_eq!(fixture.read("o"), "o1o2o3o4");
    let found = parts(&fixture.root(), &target("o")).unwrap();
    let order: Vec<_> = found.iter().map(|part| (part.slot.as_u32(), part.txn_id)).collect();
    assert_eq!(order, [(0, id(9)), (2, id(2)), (2, id(3)), (10, id(1))]);
    assert!(found.iter().all(|part| part.path.is_file()));
    assert_eq!(staged.file_names().len(), 1);
}

#[tokio::test]
async fn files_staged_by_earlier_releases_commit_and_abort() {
    let (fixture, sink) = default_sink();
    let name = |number| format!("o-00003-{}-4c47fa26.bin", id(number));
    fs::create_dir_all(fixture.staging()).unwrap();
    for number in [1, 2] {
        fs::write(fixture.staging().join(name(number)), "o1").unwrap();
    }
    let part = serde_json::json!({"file": name(1), "bytes": 2, "crc32": crc32fast::hash(b"o1")});
    let handle = serde_json::from_value(serde_json::json!({"version": 1, "parts": [part]})).unwrap();
    assert_eq!(staged_ids(&sink, CLIENT).await, [id(1), id(2)]);
    assert_eq!(commit(&sink, &txn(1), &handle).await.unwrap(), Committed::Now);
    sink.committer().await.unwrap().abort(&txn(2), None).await.unwrap();
    assert_eq!((fixture.visible(), fixture.staged()), (vec![name(1)], vec![]));
}

#[tokio::test]
async fn a_commit_is_recognised_after_a_thousand_later_ones() {
    let (fixture, sink) = default_sink();
    let first = stage(&sink, &txn(1), &["o"]).await.unwrap();
    assert_eq!(commit(&sink, &txn(1), &first).await.unwrap(), Committed::Now);
    let mut later = txn(2);
    let mut writer = sink.writer().await.unwrap();
    for number in 0..=1000 {
        later.txn_id = format!("0190f2c5-7a61-7c3e-9d0a-{number:012x}").parse().unwrap();
        let mut handle = writer.begin(&later).await.unwrap();
        writer.write(&later, &mut handle, vec!["o"]).await.unwrap();
        writer.pre_commit(&later, &mut handle).await.unwrap();
        assert_eq!(commit(&sink, &later, &handle).await.unwrap(), Committed::Now);
    }
    assert_eq!(commit(&fixture.builder().build().unwrap(), &txn(1), &first).await.unwrap(), Committed::Already);
}

//! Tests the local log on a real disk. Each `LocalLog` has its own file handles and cached state, so several instances
//! on one directory behave like separate processes.
//!
//! A *frame* is one appended batch (here just text), and a *lane* is the frames of one client. The log stores each
//! frame as a record in a segment file, and the frame's *position* is the byte offset of that record's end.
//!
//! An append is conditional: it names the position of its lane's last frame, and conflicts if the lane has grown since.

use std::{fs, os::unix::fs::FileExt as _};

use tempfile::TempDir;

use super::{end_file::LogOffsets, segment::segment_path, *};

const SMALL_SEGMENT_BYTES: u64 = 200;

fn lane(name: &str) -> LaneName {
    LaneName::Client(name.parse().unwrap())
}

async fn open(dir: &TempDir) -> LocalLog {
    LocalLog::with_segments(dir.path().join("log"), SMALL_SEGMENT_BYTES).await.unwrap()
}

/// Appends after the lane's current last frame, so that the append's condition holds.
async fn append(log: &LocalLog, lane: &LaneName, text: &str) -> Position {
    let after = log.last(lane).await.unwrap().map(|(at, _)| at);
    log.append(lane, after, Bytes::copy_from_slice(text.as_bytes())).await.unwrap()
}

/// Reads one lane or all lanes to the end, one frame at a time.
async fn read_texts(log: &LocalLog, mut from: Position, lane: Option<&LaneName>) -> Vec<String> {
    let mut texts = Vec::new();
    loop {
        let frames = log.read(from, lane, 1, Duration::ZERO).await.unwrap();
        let Some((last, ..)) = frames.last() else { return texts };
        from = last.next();
        texts.extend(frames.into_iter().map(|(_, _, frame)| String::from_utf8(frame.to_vec()).unwrap()));
    }
}

const START: Position = Position::new(1);

#[tokio::test]
async fn instances_see_each_others_appends_and_stale_appends_conflict() {
    let dir = TempDir::new().unwrap();
    let one = open(&dir).await;
    let two = open(&dir).await;
    assert_eq!(one.id(), two.id());
    let first = append(&one, &lane("a"), "a1").await;
    append(&two, &lane("b"), "b1").await;
    // Once `two` has extended lane a, an append after `first` is stale.
    let second = two.append(&lane("a"), Some(first), Bytes::from_static(b"a2")).await.unwrap();
    let late = one.append(&lane("a"), Some(first), Bytes::from_static(b"late")).await;
    assert!(matches!(late, Err(AppendError::Conflict)), "{late:?}");
    // `None` expects an empty lane, but `two` has appended to lane b.
    let late = one.append(&lane("b"), None, Bytes::from_static(b"late")).await;
    assert!(matches!(late, Err(AppendError::Conflict)), "{late:?}");
    // Both instances see all successful appends, and neither of the late ones.
    assert_eq!(one.last(&lane("a")).await.unwrap(), Some((second, Bytes::from_static(b"a2"))));
    assert_eq!(read_texts(&one, START, None).await, ["a1", "b1", "a2"]);
    assert_eq!(read_texts(&two, START, Some(&lane("a"))).await, ["a1", "a2"]);
    // A read from the position of "a2" starts with that frame.
    assert_eq!(read_texts(&two, second, None).await, ["a2"]);
    assert_eq!(one.lanes().await.unwrap(), [lane("a"), lane("b")]);
    assert_eq!(one.bounds().await.unwrap(), Bounds { first: START, next: second.next() });
}

#[tokio::test]
async fn reads_span_segments_and_a_trim_deletes_whole_segments() {
    let dir = TempDir::new().unwrap();
    let log = open(&dir).await;
    let other = open(&dir).await;
    let mut positions = Vec::new();
    // Append the frames "00" to "39", alternating between two lanes. They fill several segments.
    for number in 0..40 {
        positions.push(append(&log, &lane(if number % 2 == 0 { "a" } else { "b" }), &format!("{number:02}")).await);
    }
    let all: Vec<_> = (0..40).map(|number| format!("{number:02}")).collect();
    // A new instance reads all frames across the segments, and also those of one lane.
    assert_eq!(read_texts(&open(&dir).await, START, None).await, all);
    let in_lane_b: Vec<_> = all.iter().skip(1).step_by(2).cloned().collect();
    assert_eq!(read_texts(&open(&dir).await, START, Some(&lane("b"))).await, in_lane_b);
    // Each frame can be fetched by its position, and a read can start there.
    for (at, text) in positions.iter().zip(&all) {
        assert_eq!(other.get(*at).await.unwrap().unwrap(), text.as_bytes());
        assert_eq!(read_texts(&other, *at, None).await[0], *text);
    }

    // A trim deletes the frames before a position, here the first half. It deletes only whole segments, so a few frames
    // before frame 20 may remain. The other instance must see the new start, and only the newest frames.
    let below = positions[20];
    log.trim(below).await.unwrap();
    let first = other.bounds().await.unwrap().first;
    assert!(first > START && first <= below, "{first}");
    let remaining = read_texts(&other, START, None).await;
    assert_eq!(remaining, all[40 - remaining.len()..]);
    assert!(remaining.len() >= 20 && remaining.len() < 30, "{}", remaining.len());
    assert_eq!(other.get(positions[0]).await.unwrap(), None);
    // The log starts directly after the last trimmed frame, so a reader that has read that frame sees no gap.
    let trimmed = positions[40 - remaining.len() - 1];
    assert_eq!(first, trimmed.next());
    // The log still accepts appends, and still knows lane b's last frame. Even a trim up to the log's end keeps the
    // newest segment, so "more" stays readable.
    append(&other, &lane("a"), "more").await;
    assert_eq!(log.last(&lane("b")).await.unwrap().unwrap().0, positions[39]);
    log.trim(log.bounds().await.unwrap().next).await.unwrap();
    assert_eq!(read_texts(&open(&dir).await, START, None).await.last().unwrap(), "more");
}

#[tokio::test]
async fn invalid_heads_files_are_rebuilt_by_scanning_the_log() {
    let dir = TempDir::new().unwrap();
    let log = open(&dir).await;
    // Each new segment gets a `.heads` file with the position of every lane's last frame, so that opening the log need
    // not scan the older segments. The lane `once` has its only frame in the first segment, and lane a then fills more
    // segments. A new instance therefore learns of `once` from the newest `.heads` file.
    let only = append(&log, &lane("once"), "x").await;
    for number in 0..20 {
        append(&log, &lane("a"), &number.to_string()).await;
    }
    let heads = fs::read_dir(dir.path().join("log")).unwrap().map(|entry| entry.unwrap().path());
    let heads: Vec<_> = heads.filter(|path| path.extension().is_some_and(|e| e == "heads")).collect();
    assert!(heads.len() >= 2, "{heads:?}");
    assert_eq!(open(&dir).await.last(&lane("once")).await.unwrap().unwrap().0, only);
    // Overwrite each file with a wrong checksum (the first line), and the wrong position 1 for the lane `l.once`, which
    // is the stored name of `once`.
    for path in &heads {
        fs::write(path, "00000000\n1 l.once\n").unwrap();
    }
    // A new instance must ignore the damaged file, and find the true position.
    assert_eq!(open(&dir).await.last(&lane("once")).await.unwrap().unwrap().0, only);
}

/// An append writes its record, and then publishes the log's new end in the file `END`. This simulates a process that
/// is killed between the two.
#[tokio::test]
async fn recovery_keeps_a_complete_unpublished_record_and_truncates_a_torn_one() {
    let dir = TempDir::new().unwrap();
    let log = open(&dir).await;
    let first = append(&log, &lane("a"), "a1").await;
    let file = fs::OpenOptions::new().write(true).open(segment_path(&dir.path().join("log"), 0)).unwrap();
    // Write a whole record, and the first 10 bytes of another, directly after the published end.
    let complete = record::encode(&lane("a"), b"a2", Some(first));
    file.write_all_at(&complete, first.as_u64()).unwrap();
    file.write_all_at(&complete[..10], first.as_u64() + complete.len() as u64).unwrap();
    assert_eq!(read_texts(&log, START, None).await, ["a1"], "an unpublished record must not be readable");
    // The next append first recovers "a2", so an append that expects "a1" to be last must conflict.
    let late = log.append(&lane("a"), Some(first), Bytes::from_static(b"late")).await;
    assert!(matches!(late, Err(AppendError::Conflict)), "{late:?}");
    append(&log, &lane("a"), "a3").await;
    assert_eq!(read_texts(&open(&dir).await, START, None).await, ["a1", "a2", "a3"]);
}

#[tokio::test]
async fn damage_is_reported_with_its_file_and_offset() {
    let dir = TempDir::new().unwrap();
    let log = open(&dir).await;
    let first = append(&log, &lane("a"), "a1").await;
    append(&log, &lane("a"), "a2").await;
    let log_dir = dir.path().join("log");
    let file = fs::OpenOptions::new().write(true).open(segment_path(&log_dir, 0)).unwrap();
    // Returns the error's text without the directory and the remedy.
    let error_text = |result: Result<LocalLog, SinkError>| match result {
        Err(SinkError::Rejected(cause)) => cause
            .to_string()
            .replace(&log_dir.display().to_string(), "")
            .replace("; restore the topic from a backup", ""),
        other => panic!("{other:?}"),
    };

    // A frame's position is the offset of its record's end, so this damages the second record.
    file.write_all_at(b"x", first.as_u64() + 10).unwrap();
    let opened = LocalLog::open(&log_dir).await;
    assert_eq!(error_text(opened), format!("/00000000000000000000.log is damaged: no record begins at {first}"));
    // Truncate the segment, which must fail the next append. It had 54 bytes: two records, each with 22 bytes of
    // overhead, 3 for the stored lane name `l.a`, and 2 for the text.
    file.set_len(5).unwrap();
    let late = log.append(&lane("b"), None, Bytes::from_static(b"b")).await;
    let Err(AppendError::Failed(error)) = late else { panic!("{late:?}") };
    assert!(error.to_string().contains("it has 5 bytes, not 54"), "{error}");
    // Damage `END`, and then remove the file with the log's id.
    fs::write(log_dir.join("END"), "x").unwrap();
    assert_eq!(error_text(LocalLog::open(&log_dir).await), "/END is damaged: its checksum is wrong");
    fs::remove_file(log_dir.join("ID")).unwrap();
    assert_eq!(error_text(LocalLog::open(&log_dir).await), "/ID is damaged: it is missing, and the topic is not empty");

    // A directory with unrelated files is not turned into a log.
    let foreign = dir.path().join("strange");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("letter.txt"), "x").unwrap();
    let error = LocalLog::open(&foreign).await.unwrap_err().to_string();
    assert!(error.ends_with("strange is not a topic; use an empty directory"), "{error}");
    assert_eq!(fs::read_dir(&foreign).unwrap().count(), 1, "the failed open must create no file");
}

#[tokio::test]
async fn an_open_log_fails_if_its_end_moves_back() {
    let dir = TempDir::new().unwrap();
    let log = open(&dir).await;
    append(&log, &lane("a"), "a1").await;
    let end = fs::OpenOptions::new().write(true).open(dir.path().join("log/END")).unwrap();
    // `END` says where the log ends: at 27, the size of the one record. Reset it to 0. To the open instance, this looks
    // like a restore from an older backup.
    LogOffsets::default().write(&end).unwrap();
    let error = log.last(&lane("a")).await.unwrap_err();
    assert!(error.to_string().contains("its end moved back from 27 to 0"), "{error}");
    // The record is still in its segment, so a new instance finds it after the published end, and recovers it.
    assert_eq!(read_texts(&open(&dir).await, START, None).await, ["a1"], "opening recovers synced records");
}

#[tokio::test]
async fn unknown_files_are_tolerated_and_a_newer_format_is_rejected() {
    let dir = TempDir::new().unwrap();
    let log_dir = dir.path().join("log");
    // A log can be created next to `lost+found`, as on a new file system.
    fs::create_dir_all(log_dir.join("lost+found")).unwrap();
    append(&open(&dir).await, &lane("a"), "a1").await;
    // The first line of `FORMAT` is the version. An unknown second line and a stray file must be ignored.
    fs::write(log_dir.join("FORMAT"), "1\nindexed\n").unwrap();
    fs::write(log_dir.join("stray.log"), "x").unwrap();
    assert_eq!(read_texts(&open(&dir).await, START, None).await, ["a1"]);
    // Version 2 is newer than this release supports.
    fs::write(log_dir.join("FORMAT"), "2\n").unwrap();
    let error = LocalLog::open(&log_dir).await.unwrap_err().to_string();
    assert!(error.contains("has format version \"2\""), "{error}");
}

#[tokio::test]
async fn a_deleted_segment_is_a_permanent_error() {
    // Each of the three frames fills a segment. Delete the first, the middle or the last segment.
    for deleted in 0..3 {
        let dir = TempDir::new().unwrap();
        let log = open(&dir).await;
        let log_dir = dir.path().join("log");
        for _ in 0..3 {
            append(&log, &lane("a"), &"x".repeat(200)).await;
        }
        let base = segment::list_base_offsets(&log_dir).unwrap()[deleted];
        fs::remove_file(segment_path(&log_dir, base)).unwrap();
        // Reading the missing segment must give `Rejected`, a permanent error, and not look like a trim or an empty
        // log.
        let read = log.read(Position::new(base + 1), None, 1, Duration::ZERO).await;
        assert!(matches!(read, Err(SinkError::Rejected(_))), "{read:?}");
    }
}

#[tokio::test]
async fn a_trim_frees_a_full_disk() {
    // A disk of 1.5 MiB, with segments of 1 MiB.
    let disk = ratified_servers::SmallDisk::mount(3 << 19);
    let topic = crate::Topic::new(LocalLog::with_segments(disk.path(), 1 << 20).await.unwrap()).unwrap();
    // The helper fills the disk, and asserts that a consumer can still record its progress and a trim then frees space.
    crate::tests::recovery::fill_consume_and_trim(&topic).await;
}

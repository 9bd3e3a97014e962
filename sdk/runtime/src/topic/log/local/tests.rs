//! A log on a real disk, opened by several as by several processes: each instance has files and a memory of its own.

use std::{fs, os::unix::fs::FileExt as _};

use tempfile::TempDir;

use super::{end_file::LogOffsets, segment::segment_path, *};

const SMALL: u64 = 200;

fn lane(name: &str) -> LaneName {
    LaneName::Client(name.parse().unwrap())
}

async fn open(dir: &TempDir) -> LocalLog {
    LocalLog::with_segments(dir.path().join("log"), SMALL).await.unwrap()
}

async fn append(log: &LocalLog, lane: &LaneName, text: &str) -> Position {
    let after = log.last(lane).await.unwrap().map(|(at, _)| at);
    log.append(lane, after, Bytes::copy_from_slice(text.as_bytes())).await.unwrap()
}

async fn texts(log: &LocalLog, from: Position, lane: Option<&LaneName>) -> Vec<String> {
    let (mut from, mut texts) = (from, Vec::new());
    loop {
        let frames = log.read(from, lane, 1, Duration::ZERO).await.unwrap();
        let Some((last, ..)) = frames.last() else { return texts };
        from = last.next();
        texts.extend(frames.into_iter().map(|(_, _, frame)| String::from_utf8(frame.to_vec()).unwrap()));
    }
}

const START: Position = Position::new(1);

#[tokio::test]
async fn what_one_appends_the_others_read_and_follow() {
    let dir = TempDir::new().unwrap();
    let (one, two) = (open(&dir).await, open(&dir).await);
    assert_eq!(one.id(), two.id());
    let first = append(&one, &lane("a"), "a1").await;
    append(&two, &lane("b"), "b1").await;
    // Behind what it knew is no longer behind what is there.
    let second = two.append(&lane("a"), Some(first), Bytes::from_static(b"a2")).await.unwrap();
    let late = one.append(&lane("a"), Some(first), Bytes::from_static(b"late")).await;
    assert!(matches!(late, Err(AppendError::Conflict)), "{late:?}");
    let late = one.append(&lane("b"), None, Bytes::from_static(b"late")).await;
    assert!(matches!(late, Err(AppendError::Conflict)), "{late:?}");
    assert_eq!(one.last(&lane("a")).await.unwrap(), Some((second, Bytes::from_static(b"a2"))));
    assert_eq!(texts(&one, START, None).await, ["a1", "b1", "a2"]);
    assert_eq!(texts(&two, START, Some(&lane("a"))).await, ["a1", "a2"]);
    assert_eq!(texts(&two, second, None).await, ["a2"]);
    assert_eq!(one.lanes().await.unwrap(), [lane("a"), lane("b")]);
    assert_eq!(one.bounds().await.unwrap(), Bounds { first: START, next: second.next() });
}

#[tokio::test]
async fn a_log_in_many_files_is_read_whole_and_trimmed_file_by_file() {
    let dir = TempDir::new().unwrap();
    let (log, other) = (open(&dir).await, open(&dir).await);
    let mut positions = Vec::new();
    for number in 0..40 {
        positions.push(append(&log, &lane(if number % 2 == 0 { "a" } else { "b" }), &format!("{number:02}")).await);
    }
    let all: Vec<_> = (0..40).map(|number| format!("{number:02}")).collect();
    assert_eq!(texts(&open(&dir).await, START, None).await, all);
    let of_b: Vec<_> = all.iter().skip(1).step_by(2).cloned().collect();
    assert_eq!(texts(&open(&dir).await, START, Some(&lane("b"))).await, of_b);
    for (at, text) in positions.iter().zip(&all) {
        assert_eq!(other.get(*at).await.unwrap().unwrap(), text.as_bytes());
        assert_eq!(texts(&other, *at, None).await[0], *text);
    }

    let below = positions[20];
    log.trim(below).await.unwrap();
    let first = other.bounds().await.unwrap().first;
    assert!(first > START && first <= below, "{first}");
    let left = texts(&other, START, None).await;
    assert_eq!(left, all[40 - left.len()..]);
    assert!(left.len() >= 20 && left.len() < 30, "{}", left.len());
    assert_eq!(other.get(positions[0]).await.unwrap(), None);
    // Nothing is missing for one who has read all that was trimmed.
    let trimmed = positions[40 - left.len() - 1];
    assert_eq!(first, trimmed.next());
    append(&other, &lane("a"), "more").await;
    assert_eq!(log.last(&lane("b")).await.unwrap().unwrap().0, positions[39]);
    log.trim(log.bounds().await.unwrap().next).await.unwrap();
    assert_eq!(texts(&open(&dir).await, START, None).await.last().unwrap(), "more");
}

#[tokio::test]
async fn heads_that_are_gone_are_found_out_again() {
    let dir = TempDir::new().unwrap();
    let log = open(&dir).await;
    let only = append(&log, &lane("once"), "x").await;
    for number in 0..20 {
        append(&log, &lane("a"), &number.to_string()).await;
    }
    let heads = fs::read_dir(dir.path().join("log")).unwrap().map(|entry| entry.unwrap().path());
    let heads: Vec<_> = heads.filter(|path| path.extension().is_some_and(|e| e == "heads")).collect();
    assert!(heads.len() >= 2, "{heads:?}");
    assert_eq!(open(&dir).await.last(&lane("once")).await.unwrap().unwrap().0, only);
    heads.iter().for_each(|path| fs::write(path, "00000000\n1 l.once\n").unwrap());
    assert_eq!(open(&dir).await.last(&lane("once")).await.unwrap().unwrap().0, only);
}

/// What a process leaves that is killed while it appends.
#[tokio::test]
async fn a_whole_record_behind_the_end_counts_and_a_torn_one_is_cut() {
    let dir = TempDir::new().unwrap();
    let log = open(&dir).await;
    let first = append(&log, &lane("a"), "a1").await;
    let file = fs::OpenOptions::new().write(true).open(segment_path(&dir.path().join("log"), 0)).unwrap();
    let whole = record::encode(&lane("a"), b"a2", Some(first));
    file.write_all_at(&whole, first.as_u64()).unwrap();
    file.write_all_at(&whole[..10], first.as_u64() + whole.len() as u64).unwrap();
    assert_eq!(texts(&log, START, None).await, ["a1"], "nobody reads it before it is synced");
    let late = log.append(&lane("a"), Some(first), Bytes::from_static(b"late")).await;
    assert!(matches!(late, Err(AppendError::Conflict)), "{late:?}");
    append(&log, &lane("a"), "a3").await;
    assert_eq!(texts(&open(&dir).await, START, None).await, ["a1", "a2", "a3"]);
}

#[tokio::test]
async fn damage_is_refused_with_its_place() {
    let dir = TempDir::new().unwrap();
    let log = open(&dir).await;
    let first = append(&log, &lane("a"), "a1").await;
    append(&log, &lane("a"), "a2").await;
    let place = dir.path().join("log");
    let file = fs::OpenOptions::new().write(true).open(segment_path(&place, 0)).unwrap();
    let told = |result: Result<LocalLog, SinkError>| match result {
        Err(SinkError::Rejected(cause)) => {
            cause.to_string().replace(&place.display().to_string(), "").replace("; restore the topic from a backup", "")
        }
        other => panic!("{other:?}"),
    };

    file.write_all_at(b"x", first.as_u64() + 10).unwrap();
    let opened = LocalLog::open(&place).await;
    assert_eq!(told(opened), format!("/00000000000000000000.log is damaged: no record begins at {first}"));
    file.set_len(5).unwrap();
    let late = log.append(&lane("b"), None, Bytes::from_static(b"b")).await;
    let Err(AppendError::Failed(error)) = late else { panic!("{late:?}") };
    assert!(error.to_string().contains("it has 5 bytes, not 54"), "{error}");
    fs::write(place.join("END"), "x").unwrap();
    assert_eq!(told(LocalLog::open(&place).await), "/END is damaged: its checksum is wrong");
    fs::remove_file(place.join("ID")).unwrap();
    assert_eq!(told(LocalLog::open(&place).await), "/ID is damaged: it is missing, and the topic is not empty");

    let strange = dir.path().join("strange");
    fs::create_dir(&strange).unwrap();
    fs::write(strange.join("letter.txt"), "x").unwrap();
    let refused = LocalLog::open(&strange).await.unwrap_err().to_string();
    assert!(refused.ends_with("strange is not a topic; use an empty directory"), "{refused}");
    assert_eq!(fs::read_dir(&strange).unwrap().count(), 1, "nothing was made there");
}

#[tokio::test]
async fn a_log_that_was_put_back_is_refused_by_whoever_knew_more() {
    let dir = TempDir::new().unwrap();
    let log = open(&dir).await;
    append(&log, &lane("a"), "a1").await;
    let end = fs::OpenOptions::new().write(true).open(dir.path().join("log/END")).unwrap();
    LogOffsets::default().write(&end).unwrap();
    let refused = log.last(&lane("a")).await.unwrap_err();
    assert!(refused.to_string().contains("its end moved back from 27 to 0"), "{refused}");
    assert_eq!(texts(&open(&dir).await, START, None).await, ["a1"], "opening recovers synced records");
}

#[tokio::test]
async fn additions_are_tolerated_and_a_newer_format_is_rejected() {
    let dir = TempDir::new().unwrap();
    let place = dir.path().join("log");
    fs::create_dir_all(place.join("lost+found")).unwrap();
    append(&open(&dir).await, &lane("a"), "a1").await;
    fs::write(place.join("FORMAT"), "1\nindexed\n").unwrap();
    fs::write(place.join("stray.log"), "x").unwrap();
    assert_eq!(texts(&open(&dir).await, START, None).await, ["a1"]);
    fs::write(place.join("FORMAT"), "2\n").unwrap();
    let error = LocalLog::open(&place).await.unwrap_err().to_string();
    assert!(error.contains("has format version \"2\""), "{error}");
}

#[tokio::test]
async fn a_deleted_segment_is_a_permanent_error() {
    for deleted in 0..3 {
        let dir = TempDir::new().unwrap();
        let (log, place) = (open(&dir).await, dir.path().join("log"));
        for _ in 0..3 {
            append(&log, &lane("a"), &"x".repeat(200)).await;
        }
        let base = segment::list_base_offsets(&place).unwrap()[deleted];
        fs::remove_file(segment_path(&place, base)).unwrap();
        let read = log.read(Position::new(base + 1), None, 1, Duration::ZERO).await;
        assert!(matches!(read, Err(SinkError::Rejected(_))), "{read:?}");
    }
}

#[tokio::test]
async fn a_trim_frees_a_full_disk() {
    let disk = ratified_servers::SmallDisk::mount(3 << 19);
    let topic = crate::topic::Topic::new(LocalLog::with_segments(disk.path(), 1 << 20).await.unwrap()).unwrap();
    crate::topic::tests::recovery::fill_consume_and_trim(&topic).await;
}

//! Directories and globs.

use std::{path::Path, time::Duration};

use ratified_runtime::job::{decode_position, encode_position};

use super::*;

pub(super) fn source(path: &Path) -> DirectorySource<String> {
    DirectorySource::new(LineSource::new(path)).settle_time(Duration::ZERO)
}

pub(super) fn put(dir: &TempDir, name: &str, content: &str) {
    let path = dir.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// Reads to the end from a stored position, updates it, and returns the concatenated lines.
pub(super) async fn run(mut source: DirectorySource<String>, stored: &mut Option<Vec<u8>>) -> Result<String, String> {
    let from = stored.as_deref().map(|bytes| decode_position(bytes).unwrap());
    let mut text = String::new();
    source.seek(from.as_ref()).await.map_err(|error| error.to_string())?;
    loop {
        match source.read(9).await.map_err(|error| error.to_string())? {
            Read::Records(lines) => text.extend(lines.into_iter().map(|line| line.into_value().unwrap())),
            Read::Idle => {}
            Read::End => break,
        }
    }
    *stored = Some(encode_position(&source.position()).unwrap());
    Ok(text)
}

pub(super) async fn following(path: &Path) -> DirectorySource<String> {
    let source = DirectorySource::new(LineSource::new(path).follow(true));
    let mut source = source.poll_interval(Duration::ZERO).settle_time(Duration::from_secs(3600));
    source.seek(None).await.unwrap();
    source
}

/// A slow read may be idle before it has found everything, so this reads several times.
pub(super) async fn steps(source: &mut DirectorySource<String>) -> Vec<(String, DirectoryPosition)> {
    let mut steps = Vec::new();
    for _ in 0..20 {
        if let Read::Records(mut lines) = source.read(1).await.unwrap() {
            steps.push((lines.remove(0).into_value().unwrap(), source.position()));
        }
    }
    steps
}

pub(super) async fn available(source: &mut DirectorySource<String>) -> String {
    steps(source).await.into_iter().map(|(line, _)| line).collect()
}

#[tokio::test]
async fn late_and_grown_files_are_found_among_many_and_finished_ones_may_be_removed() {
    let dir = TempDir::new().unwrap();
    let mut stored = None;
    (1000..2024).for_each(|number| put(&dir, &number.to_string(), &format!("{number}\n")));
    assert_eq!(run(source(dir.path()), &mut stored).await, Ok((1000..2024).map(|n| n.to_string()).collect()));
    assert!(stored.as_ref().unwrap().len() < 8 * 1024, "{}", stored.unwrap().len());
    put(&dir, "0/late", "late\n");
    backdate(&dir.path().join("0/late"));
    fs::remove_file(dir.path().join("1001")).unwrap();
    append(&dir.path().join("1002"), "+grown\n");
    put(&dir, "1003", "1003\n");
    assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "late+grown");
    put(&dir, "1001", "1001\n");
    assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "1001");
    put(&dir, "1004", "other content\n");
    assert!(run(source(dir.path()), &mut stored).await.unwrap_err().contains("1004: the file changed"));
    fs::remove_dir_all(dir.path().join(".ratified")).unwrap();
    assert!(run(source(dir.path()), &mut stored).await.unwrap_err().contains("index of finished files"));
}

#[tokio::test]
async fn a_seek_repeats_the_same_records_whatever_has_arrived_since() {
    let dir = TempDir::new().unwrap();
    put(&dir, "b", "1\n2\n");
    put(&dir, "c", "");
    put(&dir, "d", "3\n");
    let mut source = following(dir.path()).await;
    assert_eq!(available(&mut source).await, "123");
    put(&dir, "a", "4\n");
    append(&dir.path().join("b"), "5\n");
    source.seek(None).await.unwrap();
    let all = steps(&mut source).await;
    assert_eq!(all.iter().map(|(line, _)| &**line).collect::<String>(), "12345");
    for (index, (_, position)) in all.iter().enumerate() {
        source.acknowledge(position).await.unwrap();
        source.seek(Some(position)).await.unwrap();
        assert_eq!(steps(&mut source).await, all[index + 1..]);
        let restarted = run(self::source(dir.path()), &mut encode_position(position).ok()).await.unwrap();
        let mut rest = restarted.into_bytes();
        rest.sort_unstable();
        assert_eq!(rest, b"12345"[index + 1..]);
    }
}

#[tokio::test]
async fn half_a_line_waits_until_it_is_complete_or_the_file_has_settled() {
    let (dir, path) = file("a\nb");
    put(&dir, "later", "x\n");
    let mut source = following(dir.path()).await;
    assert_eq!(available(&mut source).await, "ax");
    append(&path, "c\nd");
    assert_eq!(available(&mut source).await, "bc");
    assert_eq!(run(self::source(dir.path()), &mut encode_position(&source.position()).ok()).await.unwrap(), "d");
}

#[tokio::test]
async fn a_partly_read_file_that_is_removed_is_reported() {
    let (dir, path) = file("a\nb\n");
    put(&dir, "later", "x\n");
    let all = steps(&mut following(dir.path()).await).await;
    fs::remove_file(path).unwrap();
    let after = |index: usize| encode_position(&all[index].1).ok();
    let error = run(source(dir.path()), &mut after(0)).await.unwrap_err();
    assert!(error.contains("removed or renamed before it was read to its end"), "{error}");
    let accepted = source(dir.path())
        .relocate(&ratified_runtime::job::Relocate::PastLoss, Some(&all[0].1))
        .await
        .unwrap()
        .unwrap();
    let mut position = encode_position(&accepted.position.unwrap()).ok();
    assert_eq!(run(source(dir.path()), &mut position).await.unwrap(), "x");
    assert_eq!(run(source(dir.path()), &mut after(1)).await.unwrap(), "x");
}

#[tokio::test]
async fn a_renamed_file_is_not_read_again_but_another_with_the_same_content_is() {
    let (dir, path) = file("a\nb\n");
    let mut live = following(dir.path()).await;
    let all = steps(&mut live).await;
    let mut finished = encode_position(&live.position()).ok();
    put(&dir, "done/other", "a\nb\n");
    fs::rename(&path, dir.path().join("done/moved")).unwrap();
    assert_eq!(available(&mut live).await, "ab");
    assert_eq!(run(source(dir.path()), &mut finished).await.unwrap(), "ab");
    let after = |index: usize| encode_position(&all[index].1).ok();
    assert_eq!(run(source(dir.path()), &mut after(1)).await.unwrap(), "ab");
    assert_eq!(run(source(dir.path()), &mut after(0)).await.unwrap(), "bab");
    append(&dir.path().join("done/moved"), "c\n");
    assert_eq!(run(source(dir.path()), &mut finished).await.unwrap(), "c");
    fs::rename(dir.path().join("done/moved"), path).unwrap();
    assert_eq!(run(source(dir.path()), &mut finished).await.unwrap(), "");
}

#[tokio::test]
async fn globs_select_files_and_temporary_names_are_ignored() {
    let dir = TempDir::new().unwrap();
    let names =
        ["_a.csv", "b.txt", "d[1]/c.csv", "d[1]/e/f.csv", ".g.csv", "_SUCCESS", "h.csv.tmp", "_temporary/i.csv"];
    names.iter().enumerate().for_each(|(number, name)| put(&dir, name, &format!("{number}\n")));
    std::os::unix::fs::symlink("b.txt", dir.path().join("latest")).unwrap();
    std::os::unix::fs::symlink(".", dir.path().join("loop")).unwrap();
    for (glob, expected) in [
        ("", "0123"),
        ("*.csv", "0"),
        ("**/*.csv", "023"),
        ("d*/*.csv", "2"),
        ("d[1]/**", "23"),
        ("*.tmp", "6"),
        ("b.txt", "1"),
        ("l*", "1"),
    ] {
        assert_eq!(run(source(&dir.path().join(glob)), &mut None).await.unwrap(), expected, "{glob}");
    }
    for (glob, cause) in [("missing/*.csv", "No such file"), ("a**", "correct the glob")] {
        let error = run(source(&dir.path().join(glob)), &mut None).await.unwrap_err();
        assert_eq!(error.matches(cause).count(), 1, "{error}");
    }
}

#[tokio::test]
async fn version_1_resumes_and_a_newer_version_is_rejected() {
    const PAGE: &str =
        r#"{"version":1,"previous":null,"files":[[127343387764488123791650712457196598855,0,2,1,1733426259]]}"#;
    const POSITION: &str = concat!(
        r#"{"version":1,"visits":1,"finished":{"version":1,"previous":25621868449554201610640944399349470737,"#,
        r#""files":[]},"current":{"name":"b","at":{"offset":2,"lines":1,"crc32":1733426259},"length":4}}"#
    );
    let dir = TempDir::new().unwrap();
    put(&dir, ".ratified/.134697a56ac75683e3cd531e05e85611", PAGE);
    put(&dir, "a", "1\n2\n");
    put(&dir, "b", "1\n3\n");
    let position: DirectoryPosition = serde_json::from_str(POSITION).unwrap();
    assert_eq!(run(source(dir.path()), &mut encode_position(&position).ok()).await.unwrap(), "32");
    let newer = serde_json::from_str::<DirectoryPosition>(&POSITION.replacen(":1,", ":3,", 1));
    assert!(newer.unwrap_err().to_string().starts_with("version 3 is not supported"));
}

#[tokio::test]
async fn version_2_resumes() {
    const POSITION: &str = concat!(
        r#"{"version":2,"visits":2,"finished":{"version":2,"previous":null,"files":"#,
        r#"[[127343387764488123791650712457196598855,0,2,1,1733426259,7,8,9,2]]},"current":{"name":"b","#,
        r#""at":{"offset":2,"lines":1,"crc32":1733426259},"length":4,"traits":{"inode":1,"modified":2,"first":3}}}"#
    );
    let dir = TempDir::new().unwrap();
    put(&dir, "a", "1\n2\n");
    put(&dir, "b", "1\n3\n");
    let position: DirectoryPosition = serde_json::from_str(POSITION).unwrap();
    assert_eq!(serde_json::to_string(&position).unwrap(), POSITION);
    // The earlier file named `a` is gone.
    assert_eq!(run(source(dir.path()), &mut encode_position(&position).ok()).await.unwrap(), "312");
}

#[tokio::test]
async fn a_finished_file_that_reappears_with_its_time_and_bytes_is_not_read_again() {
    let dir = TempDir::new().unwrap();
    let mut stored = None;
    let deliver = |content, seconds| {
        put(&dir, "a", content);
        let file = fs::File::options().append(true).open(dir.path().join("a")).unwrap();
        file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
    };
    for (content, seconds, expected) in
        [("1\n", 1000, "1"), ("1\n", 1000, ""), ("2\n", 1000, "2"), ("2\n", 2000, "2"), ("1\n", 1000, "")]
    {
        deliver(content, seconds);
        assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), expected, "{content:?} of {seconds}");
        fs::remove_file(dir.path().join("a")).unwrap();
        assert_eq!(run(source(dir.path()), &mut stored).await.unwrap(), "");
    }
}

#[tokio::test]
async fn a_start_needs_only_the_merged_page_of_the_index() {
    let dir = TempDir::new().unwrap();
    let index = TempDir::new().unwrap();
    let mut stored = None;
    (0..800).for_each(|number| put(&dir, &number.to_string(), &format!("{number}\n")));
    let source = || source(dir.path()).index_dir(index.path());
    run(source(), &mut stored).await.unwrap();
    let mut pages: Vec<_> = fs::read_dir(index.path()).unwrap().map(|page| page.unwrap().path()).collect();
    pages.sort_by_key(|page| fs::metadata(page).unwrap().len());
    assert_eq!(pages.len(), 8);
    pages[..7].iter().for_each(|page| fs::remove_file(page).unwrap());
    put(&dir, "new", "new\n");
    assert_eq!(run(source(), &mut stored).await.unwrap(), "new");
}

#[tokio::test]
async fn a_json_array_resumes_after_every_element() {
    let (_dir, path) = file("[\n  {\"a\": 1},\n  {\"a\":\n 2}, {\"a\": 3}\n]");
    let source = || FileSource::from(JsonLinesSource::<serde_json::Value>::new(&path));
    let (records, positions) = read_all(&mut source(), None, 1).await.unwrap();
    assert_eq!(records.len(), 3);
    for (done, position) in (1..).zip(&positions) {
        let (rest, _) = read_all(&mut source(), Some(position), 9).await.unwrap();
        let values = rest.into_iter().map(|record| record.into_value().unwrap()["a"].as_u64().unwrap());
        assert!(values.eq(done + 1..=3), "after {done}");
    }
}

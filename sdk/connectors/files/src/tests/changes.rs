//! Files that change while they are read.

use std::path::Path;

use super::*;

/// A source that has read the first line.
async fn started(path: &Path, follow: bool) -> LineSource {
    let mut source = LineSource::new(path).follow(follow);
    source.seek(None).await.unwrap();
    assert!(matches!(source.read(1).await.unwrap(), Read::Records(_)));
    source
}

/// The number of lines left.
async fn finish(source: &mut LineSource) -> Result<usize, String> {
    let mut count = 0;
    while let Read::Records(lines) = source.read(500).await.map_err(|error| error.to_string())? {
        count += lines.len();
    }
    Ok(count)
}

fn replace(path: &Path, content: &str) {
    fs::write(path.with_extension("new"), content).unwrap();
    fs::rename(path.with_extension("new"), path).unwrap();
}

#[tokio::test]
async fn any_change_but_an_append_stops_the_run() {
    for (lines, follow) in [(3, false), (3, true), (1500, false), (1500, true)] {
        let old = format!("{}\n", "a".repeat(999)).repeat(lines);
        let edited = old.replacen('a', "b", 1);
        for new in [&edited, &old[..2000], "", &old.replace('a', "bb")] {
            for write in [replace, |path: &Path, content: &str| fs::write(path, content).unwrap()] {
                let (_dir, path) = file(&old);
                let mut source = started(&path, follow).await;
                write(&path, new);
                let error = finish(&mut source).await.unwrap_err();
                assert!(error.contains("the file changed"), "{error}");
            }
        }
    }
}

#[tokio::test]
async fn an_edit_hidden_by_an_append_is_found_before_the_end() {
    let old = format!("{}\n", "a".repeat(999)).repeat(1500);
    let (_dir, path) = file(&old);
    let mut source = started(&path, false).await;
    source.read(1400).await.unwrap();
    fs::write(&path, old.replacen('a', "b", 1) + "more\n").unwrap();
    assert!(finish(&mut source).await.unwrap_err().contains("the file changed"));
}

#[tokio::test]
async fn a_longer_copy_may_replace_the_file() {
    let (_dir, path) = file("a\nb\n");
    let mut source = started(&path, false).await;
    replace(&path, "a\nb\nc\n");
    assert_eq!(finish(&mut source).await, Ok(2));
}

#[tokio::test]
async fn half_a_line_from_an_active_writer_is_never_a_record() {
    let (_dir, path) = file("99\n");
    let mut once = started(&path, false).await;
    let mut following = started(&path, true).await;
    append(&path, "12");
    assert!(finish(&mut once).await.unwrap_err().contains("still being written"));
    assert_eq!((following.read(9).await.unwrap(), following.position().offset), (Read::Idle, 3));
    append(&path, "50\n");
    assert_eq!(following.read(9).await.unwrap(), Read::Records(vec![line(2, "1250")]));
}

#[tokio::test]
async fn a_record_keeps_its_position_when_its_line_end_arrives_later() {
    for (start, rest) in [("a\nb\r", "\nc\n"), ("a\nb", "\r\nc\n")] {
        let (_dir, path) = file(start);
        let mut source = started(&path, false).await;
        let first = source.position();
        source.read(1).await.unwrap();
        let second = source.position();
        append(&path, rest);
        let (lines, positions) = read_all(&mut source, Some(&first), 1).await.unwrap();
        assert_eq!((lines, positions[0]), (vec![line(2, "b"), line(3, "c")], second));
    }
}

#[tokio::test]
async fn seeking_back_rejects_a_position_of_another_file() {
    let (_dir, path) = file("a\nb\n");
    let mut source = started(&path, false).await;
    let foreign = FilePosition { crc32: 7, ..source.position() };
    finish(&mut source).await.unwrap();
    assert!(source.seek(Some(&foreign)).await.unwrap_err().to_string().contains("the file changed"));
}

#[test]
fn a_position_tolerates_new_fields_and_rejects_a_new_version() {
    let decode = |key: &str| {
        let stored = serde_json::json!({"offset": 4, "lines": 1, "crc32": 9, key: 2});
        ratified_runtime::job::decode_position::<FilePosition>(
            &ratified_runtime::job::encode_position(&stored).unwrap(),
        )
    };
    assert_eq!(decode("added"), Ok(FilePosition { offset: 4, lines: 1, crc32: 9 }));
    assert_eq!(decode("added").unwrap(), serde_json::from_str("[4,1,9]").unwrap());
    assert!(decode("version").unwrap_err().to_string().contains("version 2"));
}

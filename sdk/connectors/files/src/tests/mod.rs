use std::{fs, path::PathBuf};

use ratified_runtime::job::{Read, Source};
use tempfile::TempDir;

use super::*;

mod changes;
#[cfg(all(feature = "gzip", feature = "zstd"))]
mod compression;
#[cfg(feature = "csv")]
mod deliveries;
#[cfg(feature = "csv")]
mod dialects;
mod directories;
#[cfg(feature = "gzip")]
mod moves;
mod objects;
#[cfg(feature = "csv")]
mod paths;
mod records;
#[cfg(feature = "csv")]
mod restarts;
#[cfg(feature = "gzip")]
mod rotation;
#[cfg(feature = "csv")]
mod row_types;
#[cfg(feature = "csv")]
mod rows;

fn file(content: impl AsRef<[u8]>) -> (TempDir, PathBuf) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("input");
    fs::write(&path, content).unwrap();
    (dir, path)
}

/// Reads everything from a position on, `batch` records at a time. Returns the records and the position after each
/// batch.
async fn read_all<S: Source>(
    source: &mut S,
    from: Option<&S::Position>,
    batch: usize,
) -> Result<(Vec<S::Record>, Vec<S::Position>), String> {
    source.seek(from).await.map_err(|e| e.to_string())?;
    let mut records = Vec::new();
    let mut positions = Vec::new();
    loop {
        match source.read(batch).await.map_err(|e| e.to_string())? {
            Read::Records(read) => {
                assert!((1..=batch).contains(&read.len()));
                records.extend(read);
                positions.push(source.position());
            }
            Read::Idle => panic!("a file is never idle"),
            Read::End => return Ok((records, positions)),
        }
    }
}

/// Asserts that a restart at any position returns the remaining records and the same positions. Returns the number of
/// records.
async fn resumes_everywhere<S: Source>(new: impl Fn() -> S) -> usize
where
    S::Record: PartialEq + std::fmt::Debug,
    S::Position: PartialEq + std::fmt::Debug,
{
    let (all, positions) = read_all(&mut new(), None, 1).await.unwrap();
    for (index, position) in positions.iter().enumerate() {
        let (rest, later) = read_all(&mut new(), Some(position), 1).await.unwrap();
        assert_eq!(rest, all[index + 1..], "{index}");
        assert_eq!(later, positions[index + 1..], "{index}");
    }
    all.len()
}

fn line(number: u64, text: &str) -> Result<Line, BadLine> {
    Ok(Line { number, text: text.to_owned() })
}

#[tokio::test]
async fn lines_come_in_order_and_bad_ones_with_their_numbers() {
    let (_dir, path) = file(b"one\r\n\nthr\xffee\nfour and more\n12345\r\nlast");
    let source = || LineSource::new(&path).max_line_bytes(5);
    let (lines, _) = read_all(&mut source(), None, 2).await.unwrap();
    let not_utf8 = LineFault::NotUtf8 { valid_up_to: 3 };
    let not_utf8 = BadLine { number: 3, fault: not_utf8, bytes: b"thr\xffee".to_vec(), length: 6 };
    let too_long = |number, start: &[u8], length| {
        Err(BadLine { number, fault: LineFault::TooLong { limit: 5 }, bytes: start.to_vec(), length })
    };
    let expected = [
        line(1, "one"),
        line(2, ""),
        too_long(3, b"thr\xffee", 6),
        too_long(4, b"four and more", 13),
        line(5, "12345"),
        line(6, "last"),
    ];
    assert_eq!(lines, expected);
    let (lines, _) = read_all(&mut LineSource::new(&path), None, 100).await.unwrap();
    assert_eq!(lines[2], Err(not_utf8));
    assert_eq!(resumes_everywhere(source).await, 6);
}

#[tokio::test]
async fn a_line_is_accepted_up_to_its_size_limit_with_any_line_ending() {
    for (content, is_whole) in [
        ("12345", true),
        ("12345\n", true),
        ("12345\r\n", true),
        ("12345\r", true),
        ("123456", false),
        ("123456\n", false),
        ("123456\r", false),
    ] {
        let (_dir, path) = file(content);
        let mut reader = LineReader::open(&path, &FilePosition::default(), 5).unwrap();
        let line = reader.next_line().unwrap().unwrap();
        assert_eq!((line.bytes.as_slice(), line.is_whole), (&b"12345"[..], is_whole), "{content:?}");
        assert_eq!(reader.next_line().unwrap(), None);
        assert_eq!(reader.position().offset, content.len() as u64);
    }
}

#[tokio::test]
async fn a_file_that_changed_before_the_position_is_rejected() {
    let (_dir, path) = file("one\ntwo\nthree\n");
    let (_, positions) = read_all(&mut LineSource::new(&path), None, 1).await.unwrap();
    assert_eq!(positions[1], FilePosition { offset: 8, lines: 2, crc32: crc32fast::hash(b"one\ntwo\n") });
    for other in ["one\ntow\nthree\n", "one\nt", ""] {
        fs::write(&path, other).unwrap();
        let error = read_all(&mut LineSource::new(&path), Some(&positions[1]), 1).await.unwrap_err();
        assert!(error.contains("changed after its first 8 bytes (2 lines)"), "{error}");
    }
    fs::remove_file(&path).unwrap();
    let error = read_all(&mut LineSource::new(&path), None, 1).await.unwrap_err();
    assert!(error.starts_with(&path.display().to_string()), "{error}");
}

#[tokio::test]
async fn a_file_may_grow_by_whole_lines_only() {
    let (_dir, path) = file("one\ntwo\n");
    let (_, positions) = read_all(&mut LineSource::new(&path), None, 10).await.unwrap();
    fs::write(&path, "one\ntwo\nthr").unwrap();
    let (lines, positions) = read_all(&mut LineSource::new(&path), positions.last(), 10).await.unwrap();
    assert_eq!(lines, [line(3, "thr")]);
    let (lines, _) = read_all(&mut LineSource::new(&path), positions.last(), 10).await.unwrap();
    assert_eq!(lines, []);
    fs::write(&path, "one\ntwo\nthree\n").unwrap();
    let error = read_all(&mut LineSource::new(&path), positions.last(), 10).await.unwrap_err();
    assert!(error.contains("now continues at byte 11"), "{error}");
}

#[tokio::test]
async fn a_line_may_end_in_three_ways_and_each_counts_as_one() {
    let expected = [line(1, "a"), line(2, ""), line(3, "b"), line(4, "c"), line(5, ""), line(6, "d")];
    for content in ["a\n\nb\nc\n\nd", "a\r\n\r\nb\r\nc\r\n\r\nd\r\n", "a\r\rb\rc\r\rd\r", "a\n\rb\r\nc\r\r\nd"] {
        let (_dir, path) = file(content);
        let (lines, _) = read_all(&mut LineSource::new(&path), None, 100).await.unwrap();
        assert_eq!(lines, expected, "{content:?}");
        assert_eq!(resumes_everywhere(|| LineSource::new(&path)).await, 6, "{content:?}");
    }
}

#[tokio::test]
async fn a_byte_order_mark_counts_only_at_the_start_of_the_file() {
    let (_dir, path) = file("\u{feff}a\n\u{feff}b\n");
    let (lines, _) = read_all(&mut LineSource::new(&path), None, 1).await.unwrap();
    assert_eq!(lines, [line(1, "a"), line(2, "\u{feff}b")]);
    assert_eq!(resumes_everywhere(|| LineSource::new(&path)).await, 2);
    // The position of a job that has read nothing yet may be before or after the mark.
    let after_mark = LineReader::open(&path, &FilePosition::default(), 10).unwrap().position();
    assert_eq!((after_mark.offset, after_mark.lines), (3, 0));
    for position in [FilePosition::default(), after_mark] {
        let (lines, _) = read_all(&mut LineSource::new(&path), Some(&position), 1).await.unwrap();
        assert_eq!(lines[0], line(1, "a"));
    }
}

#[tokio::test]
async fn a_line_end_that_is_completed_later_is_still_one() {
    let (_dir, path) = file("a\r");
    let (_, positions) = read_all(&mut LineSource::new(&path), None, 1).await.unwrap();
    fs::write(&path, "a\r\nb\r\n").unwrap();
    let (lines, _) = read_all(&mut LineSource::new(&path), positions.last(), 1).await.unwrap();
    assert_eq!(lines, [line(2, "b")]);
}

#[tokio::test]
async fn a_file_that_is_not_utf8_text_is_rejected_with_the_name_of_its_format() {
    let utf16 = |text: &str, to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>();
    let export = "id,name\r\n1,anna\r\n";
    for (content, found) in [
        (utf16(export, u16::to_le_bytes), "this is UTF-16 (little-endian), not UTF-8 text; convert it to UTF-8 first"),
        (utf16(export, u16::to_be_bytes), "this is UTF-16 (big-endian), not UTF-8 text"),
        (b"\xff\xfe\0\0i\0\0\0".to_vec(), "this is UTF-32 (little-endian), not UTF-8 text"),
        #[cfg(not(feature = "gzip"))]
        (b"\x1f\x8b\x08\0\0\0\0\0".to_vec(), "this is gzip, not UTF-8 text; unpack it first"),
        #[cfg(not(feature = "zstd"))]
        (b"\x28\xb5\x2f\xfdx".to_vec(), "this is zstd"),
        (b"BZh91AY&SYx".to_vec(), "this is bzip2"),
        (b"PK\x03\x04x".to_vec(), "this is a zip archive or an .xlsx spreadsheet"),
        (b"PAR1\x15\x04".to_vec(), "this is Parquet"),
    ] {
        let (_dir, path) = file(&content);
        let error = read_all(&mut LineSource::new(&path), None, 1).await.unwrap_err();
        assert!(error.starts_with(&path.display().to_string()) && error.contains(found), "{error}");
        #[cfg(feature = "csv")]
        {
            let csv = read_all(&mut super::csv::CsvSource::<Vec<String>>::new(&path), None, 1).await;
            assert_eq!(csv.unwrap_err(), error);
        }
    }
    for text in ["BZh9 is a name\n", "PAR1,PAR2\n", "a\0b\0\n"] {
        let (_dir, path) = file(text);
        assert!(read_all(&mut LineSource::new(&path), None, 1).await.is_ok(), "{text}");
    }
}

#[tokio::test]
async fn input_that_cannot_be_replayed_is_rejected_without_blocking() {
    let dir = TempDir::new().unwrap();
    let pipe = dir.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    for path in [pipe, dir.path().to_owned(), "/dev/zero".into()] {
        let error = read_all(&mut LineSource::new(&path), None, 1).await.unwrap_err();
        let why = "not a regular file, so it cannot be replayed after a restart; save the input to a file first";
        assert!(error.starts_with(&format!("{}: {why}", path.display())), "{error}");
        #[cfg(feature = "csv")]
        {
            let csv = read_all(&mut super::csv::CsvSource::<Vec<String>>::new(&path), None, 1).await;
            assert_eq!(csv.unwrap_err(), error);
        }
    }
}

#[tokio::test]
async fn a_bad_line_is_truncated_and_its_full_length_is_reported() {
    let long = "\u{1}".repeat(3 << 20);
    let not_utf8 = [&[b'x'; 100_000][..], b"\xff\n"].concat();
    let (_dir, path) = file([long.as_bytes(), b"\n", &not_utf8].concat());
    let (lines, _) = read_all(&mut LineSource::new(&path), None, 10).await.unwrap();
    let [Err(long), Err(not_utf8)] = &lines[..] else { panic!("both are bad") };
    assert_eq!((long.bytes.len(), long.length), (MAX_BAD_BYTES, 3 << 20));
    assert_eq!(long.to_string(), "line 1 (3145728 bytes): the line exceeds 1048576 bytes; raise max_line_bytes");
    assert_eq!((not_utf8.bytes.len(), not_utf8.length), (MAX_BAD_BYTES, 100_001));
    assert_eq!(not_utf8.fault, LineFault::NotUtf8 { valid_up_to: 100_000 });
}

#[tokio::test]
async fn blank_lines_can_be_skipped() {
    let (_dir, path) = file("a\n \t\nb\n\n");
    let (lines, _) = read_all(&mut LineSource::new(&path).skip_blank_lines(true), None, 1).await.unwrap();
    assert_eq!(lines, [line(1, "a"), line(3, "b")]);
}

fn backdate(path: &std::path::Path) {
    fs::File::options().append(true).open(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
}

fn append(path: &std::path::Path, bytes: impl AsRef<[u8]>) {
    std::io::Write::write_all(&mut fs::File::options().append(true).open(path).unwrap(), bytes.as_ref()).unwrap();
}

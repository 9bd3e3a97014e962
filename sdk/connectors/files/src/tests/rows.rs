//! CSV records, their positions and their limits.

use serde::Deserialize;

use super::{super::csv::*, *};

#[derive(Debug, Clone, PartialEq, Deserialize)]
struct Item {
    id: u64,
    name: String,
}

fn item(line: u64, id: u64, name: &str) -> Result<Row<Item>, BadRow> {
    Ok(Row { line, value: Item { id, name: name.to_owned() }, end: FilePosition::default() })
}

fn bad(line: u64, fault: RowFault, fields: &[&str]) -> Result<Row<Item>, BadRow> {
    let fields: Vec<_> = fields.iter().map(|&field| field.to_owned()).collect();
    // Each replacement character stands for one byte of the input.
    let length = fields.join(",").chars().count() as u64;
    Err(BadRow { line, fault, fields, length, end: FilePosition::default() })
}

/// Splits rows into their content and their end positions. The content has a default position, for comparisons.
fn parted(rows: &[Result<Row<Item>, BadRow>]) -> (Vec<Result<Row<Item>, BadRow>>, Vec<FilePosition>) {
    let part = |row: &Result<Row<Item>, BadRow>| match row.clone() {
        Ok(Row { end, line, value }) => (Ok(Row { line, value, end: FilePosition::default() }), end),
        Err(bad) => (Err(BadRow { end: FilePosition::default(), ..bad.clone() }), bad.end),
    };
    rows.iter().map(part).unzip()
}

const CONTENT: &[u8] = b"name,id\nanna,1\n\"b\nb\",2\nsolo\nc,3,x\nd,four\ne\xff,5\n\nf,6";

fn expected() -> Vec<Result<Row<Item>, BadRow>> {
    let invalid = RowFault::Invalid {
        why: "column \"id\", value \"four\": expected an integer (invalid digit found in string)".to_owned(),
    };
    vec![
        item(2, 1, "anna"),
        item(3, 2, "b\nb"),
        bad(5, RowFault::Fields { expected: 2, found: 1 }, &["solo"]),
        bad(6, RowFault::Fields { expected: 2, found: 3 }, &["c", "3", "x"]),
        bad(7, invalid, &["d", "four"]),
        bad(8, RowFault::NotUtf8 { field: 0 }, &["e\u{fffd}", "5"]),
        item(10, 6, "f"),
    ]
}

#[tokio::test]
async fn rows_come_in_order_and_bad_ones_with_their_lines() {
    let (_dir, path) = file(CONTENT);
    let mut one_by_one = Vec::new();
    for batch in [1, 3, 100] {
        let (rows, positions) = read_all(&mut CsvSource::<Item>::new(&path), None, batch).await.unwrap();
        let (rows, ends) = parted(&rows);
        assert_eq!(rows, expected());
        assert_eq!(
            ends.iter().skip(batch - 1).step_by(batch).collect::<Vec<_>>(),
            positions.iter().take(7 / batch).collect::<Vec<_>>()
        );
        assert_eq!(ends.last(), positions.last());
        one_by_one.push(ends);
    }
    assert!(one_by_one.windows(2).all(|two| two[0] == two[1]), "where a row ends does not depend on who asks");
    assert_eq!(resumes_everywhere(|| CsvSource::<Item>::new(&path)).await, 7);
}

#[tokio::test]
async fn line_ends_of_two_bytes_change_nothing() {
    let content =
        String::from_utf8_lossy(CONTENT).replace('\n', "\r\n").replace("b\r\nb", "b\nb").replace('\u{fffd}', "");
    let (_dir, path) = file(content);
    let (rows, _) = read_all(&mut CsvSource::<Item>::new(&path), None, 1).await.unwrap();
    let mut expected = expected();
    expected[5] = item(8, 5, "e");
    assert_eq!(parted(&rows).0, expected);
    assert_eq!(resumes_everywhere(|| CsvSource::<Item>::new(&path)).await, 7);
}

#[tokio::test]
async fn a_position_holds_over_many_read_buffers() {
    let rows: String = (0..5000).map(|id| format!("{id};\"name of {id}, quoted\"\n")).collect();
    let (_dir, path) = file(format!("id;name\n{rows}"));
    let source = || CsvSource::<Item>::new(&path).delimiter(b';');
    let (all, positions) = read_all(&mut source(), None, 700).await.unwrap();
    assert_eq!(all.len(), 5000);
    assert_eq!(parted(&all).0[4999], item(5001, 4999, "name of 4999, quoted"));
    for position in &positions {
        let (rest, _) = read_all(&mut source(), Some(position), 1000).await.unwrap();
        assert_eq!(rest.len() as u64, 5001 - position.lines);
        assert_eq!(rest, all[all.len() - rest.len()..]);
    }
}

#[tokio::test]
async fn rows_have_the_numbers_of_their_lines_whatever_ends_a_line() {
    for content in
        ["id,name\r1,anna\r2\r\r3,\"e\rve\"\r4,f\r", "\u{feff}id,name\r\n1,anna\n2\r\n\r\n3,\"e\rve\"\r\n4,f"]
    {
        let (_dir, path) = file(content);
        let source = || CsvSource::<Item>::new(&path).require_columns(&["id", "name"]);
        let (rows, _) = read_all(&mut source(), None, 1).await.unwrap();
        let short = bad(3, RowFault::Fields { expected: 2, found: 1 }, &["2"]);
        assert_eq!(parted(&rows).0, [item(2, 1, "anna"), short, item(5, 3, "e\rve"), item(7, 4, "f")]);
        assert_eq!(resumes_everywhere(source).await, 4);
    }
}

#[tokio::test]
async fn a_byte_order_mark_of_a_later_line_is_text_also_after_a_restart_there() {
    let (_dir, path) = file("\u{feff}name,id\n\u{feff}a,1\n\u{feff}\"b\",2\n");
    let source = || CsvSource::<Item>::new(&path).require_columns(&["name"]);
    let (rows, _) = read_all(&mut source(), None, 1).await.unwrap();
    assert_eq!(parted(&rows).0, [item(2, 1, "\u{feff}a"), item(3, 2, "\u{feff}\"b\"")]);
    assert_eq!(resumes_everywhere(source).await, 2);
}

#[tokio::test]
async fn a_position_before_the_first_row_is_the_beginning() {
    let (_dir, path) = file("name,id\na,1\n");
    let behind_header = {
        let mut source = CsvSource::<Item>::new(&path);
        source.seek(None).await.unwrap();
        source.position()
    };
    for position in [FilePosition::default(), behind_header] {
        let (rows, _) = read_all(&mut CsvSource::<Item>::new(&path), Some(&position), 1).await.unwrap();
        assert_eq!(parted(&rows).0, [item(2, 1, "a")]);
    }
}

#[tokio::test]
async fn quotes_are_parsed_as_other_readers_parse_them() {
    let (_dir, path) = file("name,id\n\"a\"\"b\",1\n5\" pipe,2\n\"c d\" ,3\n\"\",4\n\"e,\",5\n");
    let (rows, _) = read_all(&mut CsvSource::<Item>::new(&path), None, 9).await.unwrap();
    let names = [item(2, 1, "a\"b"), item(3, 2, "5\" pipe"), item(4, 3, "c d"), item(5, 4, ""), item(6, 5, "e,")];
    assert_eq!(parted(&rows).0, names);
}

#[tokio::test]
async fn a_quoted_field_of_many_lines_is_one_value_or_stops_the_source() {
    let note: String = (100..250).map(|n| format!("pasted,{n}\n")).collect();
    let (_dir, path) = file(format!("name,id\n\"{note}\",1\nb,2\n"));
    let source = || CsvSource::<Item>::new(&path);
    let bytes = note.len() + 4;
    for mut source in [source(), source().max_record_bytes(bytes).max_record_lines(151)] {
        let (rows, _) = read_all(&mut source, None, 1).await.unwrap();
        assert_eq!(parted(&rows).0, [item(2, 1, &note), item(153, 2, "b")]);
    }
    for (mut source, option) in [
        (source().max_record_bytes(bytes - 1), "max_record_bytes"),
        (source().max_record_lines(150), "max_record_lines"),
    ] {
        let error = read_all(&mut source, None, 1).await.unwrap_err();
        assert!(error.contains("starts in line 2 exceeds") && error.ends_with(option), "{error}");
        assert_eq!(source.position().lines, 1);
    }
}

#[tokio::test]
async fn a_stray_quote_never_merges_rows() {
    for rows in ["\"a,1\nb,2\n\"c\",3\nd,4\n", "\"a,1\nb,2\n", "\"a,1\nb,2\"\nc,3\n", "\"a,1"] {
        let (_dir, path) = file(format!("name,id\n{rows}"));
        let error = read_all(&mut CsvSource::<Item>::new(&path), None, 1).await.unwrap_err();
        assert!(error.contains("starts in line 2 has an unmatched quote"), "{rows:?}: {error}");
    }
}

#[tokio::test]
async fn a_followed_file_gives_the_same_rows_when_written_byte_by_byte() {
    let content = "\u{feff}Report\r\nname,id\r\n\"a\r\n\"\"ä\",1250\r\n\r\nb,2\r\n".as_bytes();
    let (_dir, path) = file("");
    let mut source = CsvSource::<Item>::new(&path).follow(true);
    let mut rows = Vec::new();
    source.seek(None).await.unwrap();
    for byte in content {
        append(&path, [*byte]);
        match source.read(9).await.unwrap() {
            Read::Records(read) => rows.extend(read),
            other => assert_eq!(other, Read::Idle),
        }
    }
    assert_eq!(parted(&rows).0, [item(3, 1250, "a\r\n\"ä"), item(6, 2, "b")]);
}

#[tokio::test]
async fn a_half_written_row_can_be_left_for_the_next_run() {
    let (_dir, path) = file("name,id\na,99\nb,12");
    let source = || CsvSource::<Item>::new(&path).require_line_end(true);
    let (first, positions) = read_all(&mut source(), None, 9).await.unwrap();
    append(&path, "50\nc,7\n");
    let (second, _) = read_all(&mut source(), positions.last(), 9).await.unwrap();
    assert_eq!(parted(&[first, second].concat()).0, [item(2, 99, "a"), item(3, 1250, "b"), item(4, 7, "c")]);
}

#[tokio::test]
async fn a_late_line_end_and_removed_blank_lines_are_harmless() {
    for before in ["name,id\na,1", "name,id\na,1\n\n\n"] {
        let (_dir, path) = file(before);
        let (_, positions) = read_all(&mut CsvSource::<Item>::new(&path), None, 9).await.unwrap();
        fs::write(&path, "name,id\na,1\nb,2\n").unwrap();
        let (rows, _) = read_all(&mut CsvSource::<Item>::new(&path), positions.last(), 9).await.unwrap();
        assert_eq!(parted(&rows).0, [item(3, 2, "b")]);
    }
}

#[tokio::test]
async fn a_json_position_inside_a_line_end_resumes_with_the_right_line_numbers() {
    let (_dir, path) = file("name,id\r\na,1\r\nb,2\r\n");
    let stored = format!("\u{1}{{\"offset\":13,\"lines\":1,\"crc32\":{}}}", crc32fast::hash(b"name,id\r\na,1\r"));
    let position = ratified_runtime::job::decode_position(stored.as_bytes()).unwrap();
    let mut source = CsvSource::<Item>::new(&path);
    for _ in 0..2 {
        let (rows, _) = read_all(&mut source, Some(&position), 9).await.unwrap();
        assert_eq!(parted(&rows).0, [item(3, 2, "b")]);
    }
}

#[tokio::test]
async fn with_single_line_records_a_stray_quote_is_one_bad_row() {
    let rest: String = (4..5000).map(|n| format!("c,{n}\n")).collect();
    let (_dir, path) = file(format!("name,id\na,1\n\"b,2\n{rest}\"at the end,7\n"));
    let source = || CsvSource::<Item>::new(&path).max_record_lines(1);
    let (rows, positions) = read_all(&mut source(), None, 1).await.unwrap();
    let (rows, _) = parted(&rows);
    let open = || RowFault::OpenQuote { bytes: 1 << 20, lines: 1 };
    assert_eq!(rows.len(), 4999);
    assert_eq!(rows[1], bad(3, open(), &["\"b,2"]));
    assert_eq!(rows[2], item(4, 4, "c"));
    assert_eq!(rows[4997], item(4999, 4999, "c"));
    assert_eq!(rows[4998], bad(5000, open(), &["\"at the end,7"]));
    let (after, _) = read_all(&mut source(), Some(&positions[1]), 1000).await.unwrap();
    assert_eq!(parted(&after).0, rows[2..]);
}

#[tokio::test]
async fn a_bad_row_is_truncated_and_its_full_length_is_reported() {
    let many = vec!["x"; 60_000].join(",");
    let (_dir, path) = file(format!("name,id\n{}\n{many}\nz\n", "y".repeat(2_000_000)));
    let (rows, _) = read_all(&mut CsvSource::<Item>::new(&path), None, 1).await.unwrap();
    let [Err(long), Err(wide), _] = &rows[..] else { panic!("both are bad") };
    assert_eq!((long.length, long.fields[0].len()), (2_000_000, MAX_BAD_BYTES));
    assert_eq!((wide.length, wide.fields.len()), (119_999, 13_108));
}

#[tokio::test]
async fn a_changed_file_is_rejected() {
    let (_dir, path) = file("name,id\na,1\nb,2\n");
    let (_, positions) = read_all(&mut CsvSource::<Item>::new(&path), None, 1).await.unwrap();
    fs::write(&path, "name,id\na,7\nb,2\n").unwrap();
    let error = read_all(&mut CsvSource::<Item>::new(&path), positions.first(), 1).await.unwrap_err();
    assert!(error.contains("its first 12 bytes (2 lines) were read"), "{error}");
}

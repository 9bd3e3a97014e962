//! Sources whose records keep their original content.

use ratified_runtime::job::DeadLetter;

use super::*;

fn outcomes<T>(records: Vec<FileRecord<T>>) -> Vec<Result<T, DeadLetter>> {
    records.into_iter().map(FileRecord::into_value).collect()
}

#[derive(Debug, PartialEq, serde::Deserialize)]
struct Order {
    id: u8,
}

fn orders(path: &std::path::Path) -> FileSource<Order> {
    JsonLinesSource::new(path).into()
}

#[tokio::test]
async fn a_bad_json_line_has_its_content_position_and_field() {
    let (_dir, path) = file("{\"id\": 1}\r\n\n \n{\"id\":300}\n{\"id\":2},{\"id\":3}\n");
    let (records, _) = read_all(&mut orders(&path), None, 9).await.unwrap();
    assert_eq!(records[0].content(), br#"{"id": 1}"#);
    let [Ok(Order { id: 1 }), Err(range), Err(two)] = &outcomes(records)[..] else { panic!("two are bad") };
    assert_eq!((&range.position, &*range.content), (&format!("{} line 4", path.display()), r#"{"id":300}"#));
    assert!(range.reason.starts_with("id: invalid value: integer `300`"), "{range:?}");
    assert_eq!(two.reason, "invalid JSON: trailing characters at column 9");
}

#[tokio::test]
async fn half_a_line_is_read_again_only_if_it_was_unreadable() {
    let (_dir, path) = file("{\"id\":1}\n{\"id\":2");
    backdate(&path);
    let (records, positions) = read_all(&mut orders(&path), None, 9).await.unwrap();
    assert!(records[1].value().is_none());
    append(&path, "5}\n{\"id\":3}\n");
    let (rest, _) = read_all(&mut orders(&path), positions.last(), 9).await.unwrap();
    assert_eq!(outcomes(rest), [25, 3].map(|id| Ok(Order { id })));
    let error = read_all(&mut FileSource::from(LineSource::new(&path)), positions.last(), 9).await.unwrap_err();
    assert!(error.contains("now continues at byte 16"), "{error}");
}

#[tokio::test]
async fn a_read_is_bounded_in_bytes() {
    let (_dir, path) = file(format!("{}\n", "x".repeat(99_999)).repeat(40));
    let (_, positions) = read_all(&mut FileSource::from(LineSource::new(&path)), None, 1000).await.unwrap();
    assert!(positions[0].offset < 1_500_000, "{positions:?}");
}

#[cfg(feature = "csv")]
#[tokio::test]
async fn csv_rows_keep_their_original_text() {
    let rows = ["007,\"a,b\"", " 2 ,\"c\r\n\"\"d\"\"\"", "0x10,e", "4", "5,"];
    let (_dir, path) = file(format!("id,note\r\n{}\r\n", rows.join("\r\n")));
    let (records, _) = read_all(&mut FileSource::from(csv::CsvSource::<Order>::new(&path)), None, 9).await.unwrap();
    assert_eq!(records.iter().map(FileRecord::content).collect::<Vec<_>>(), rows.map(str::as_bytes));
    let ids: Vec<_> = records.iter().map(|row| (row.line(), row.value().map(|order| order.id))).collect();
    assert_eq!(ids, [(2, Some(7)), (3, Some(2)), (5, None), (6, None), (7, Some(5))]);
}

#[tokio::test]
async fn json_floats_keep_their_last_digit() {
    let (_dir, path) = file("0.21291890726713458\n");
    let mut source = FileSource::from(JsonLinesSource::<f64>::new(path));
    source.seek(None).await.unwrap();
    let Read::Records(records) = source.read(1).await.unwrap() else { panic!("no record") };
    assert_eq!(records[0].value().unwrap().to_string(), "0.21291890726713458");
}

#[tokio::test]
async fn a_letter_maker_gives_the_letters_of_the_records() {
    let lines = (0..40_000).map(|id| format!("{{\"id\":{}}}\n", id % 260));
    let (_dir, path) = file(String::from_iter(lines));
    let (records, _) = read_all(&mut orders(&path), None, 999).await.unwrap();
    let maker = FileRecord::letter_maker(&records);
    for (index, record) in records.iter().enumerate() {
        assert_eq!(maker(index), Some(record.dead_letter(String::new())));
    }
    assert_eq!(maker(records.len()), None);
}

//! Batches and rows give the same values and dead letters, from every position.

use std::{fmt::Write as _, fs, path::Path, sync::Arc};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use ratified::{
    job::{FilePosition, FileSource, Read, Source, TextEncoding},
    object_store::arrow::{
        array::RecordBatch,
        schema::{DataType, SchemaRef, TimeUnit},
        schema_with, to_record_batch,
    },
    prelude::*,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Deserialize, Serialize)]
struct Sale {
    id: i64,
    name: SharedText,
    note: Option<String>,
    weight: Option<f64>,
    is_paid: bool,
    amount: String,
    at: Option<String>,
    absent: Option<i32>,
}

fn schema() -> SchemaRef {
    let at = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    schema_with::<Sale>(&[("amount", DataType::Decimal128(6, 2)), ("at", at)]).unwrap()
}

/// The header, the valid cells and the invalid cells of each column.
const COLUMNS: [(&str, &[&str], &[&str]); 8] = [
    ("ID", &["7", "-9223372036854775808", " 12 ", "5.0", "+3"], &["", "1.5", "9223372036854775808", "\"1,000\""]),
    (
        "name",
        &["ada", "", "\"a,b\"", "\"say \"\"hi\"\"\"", "né", "5\" disk", "\"two\nlines\"", "\"a\r\n1,b,,,,true,1,\nc\""],
        &["\"a\"b", "a,b"],
    ),
    ("extra", &["x", ""], &["x,y"]),
    ("note", &["", "\"\"", "n"], &["\u{1}"]),
    ("weight", &["", "0.1", "1e3", "-0.0"], &["heavy", "1e999"]),
    ("Is Paid", &["true", "false", "YES", "0"], &["", "maybe"]),
    ("amount", &["1.50", "-9999.99", "3", "1.5e1", "0.100"], &["0.001", "10000", "", "cheap"]),
    (
        "at",
        &["", "2024-02-29T23:59:59Z", "1969-12-31 10:00:00.1234567+02:00", "2024-01-01 10:00 UTC"],
        &["2023-02-29T00:00:00Z", "2024-01-01T00:00:00"],
    ),
];

/// Rows with at most one flaw each. `variety` is the share of cells that are not the column's first.
fn csv(random: &mut StdRng, rows: usize, variety: f64) -> Vec<u8> {
    let mut text = COLUMNS.map(|(name, ..)| name).join(",") + "\n";
    for _ in 0..rows {
        let flawed = random.random_bool(variety / 2.0).then(|| random.random_range(0..COLUMNS.len()));
        let mut cells = Vec::new();
        for (index, (_, valid, invalid)) in COLUMNS.iter().enumerate() {
            // A misplaced quote in a record of several lines stops both sources.
            let choices = if flawed == Some(index) {
                invalid
            } else if flawed.is_none() && random.random_bool(variety) {
                valid
            } else {
                &valid[..1]
            };
            cells.push(choices[random.random_range(0..choices.len())]);
        }
        let end = if random.random_bool(variety) {
            ["\r\n", "\n\n", "\r", "\n,,,,,,,\n"][random.random_range(0..4)]
        } else {
            "\n"
        };
        write!(text, "{}{end}", cells.join(",")).unwrap();
    }
    text.bytes().map(|byte| if byte == 1 { 0xff } else { byte }).collect()
}

/// The declared encoding makes a row with a malformed byte a dead letter.
fn csv_source<T>(path: &Path) -> CsvSource<T> {
    CsvSource::new(path).encoding(TextEncoding::UTF_8)
}

/// A batch of one row, or the line, content and reason of a dead letter.
type Outcome = Result<RecordBatch, (u64, String, String)>;

fn letter(letter: DeadLetter) -> Outcome {
    Err((letter.line.unwrap(), letter.content, letter.reason))
}

/// Reads one row at a time, and converts it as the Parquet sink does.
async fn by_rows<T: Serialize + Send + 'static>(mut source: FileSource<T>) -> Vec<(Outcome, FilePosition)> {
    let mut found = Vec::new();
    let schema = schema();
    source.seek(None).await.unwrap();
    while let Read::Records(mut records) = source.read(1).await.unwrap() {
        let record = records.pop().unwrap();
        let line = record.line();
        let content = String::from_utf8_lossy(record.content()).into_owned();
        let convert = |row| to_record_batch(&schema, &[row]).map_err(|cause| (line, content, cause.to_string()));
        found.push((record.into_value().map_or_else(letter, convert), source.position()));
    }
    found
}

/// Checks up to `reads` reads from the position before row `first`. Returns the rows of the largest batch.
async fn check_from(
    source: &mut FileSource<RecordBatch>,
    expected: &[(Outcome, FilePosition)],
    first: usize,
    reads: &[usize],
) -> usize {
    source.seek(first.checked_sub(1).map(|last| &expected[last].1)).await.unwrap();
    let mut next = first;
    let mut largest = 0;
    for max_records in reads {
        let Read::Records(records) = source.read(*max_records).await.unwrap() else {
            assert_eq!(next, expected.len());
            break;
        };
        assert!(records.len() <= *max_records);
        for record in records {
            let rows = record.value().map_or(1, RecordBatch::num_rows);
            assert_eq!(source.record_size(&record).map_or(1, |size| size.rows), rows as u64);
            let outcome = record.into_value().map_or_else(letter, Ok);
            for row in 0..rows {
                assert_eq!(
                    outcome.clone().map(|batch| batch.slice(row, 1)),
                    expected[next + row].0,
                    "row {}",
                    next + row
                );
            }
            next += rows;
            largest = largest.max(rows);
        }
        assert_eq!(source.position(), expected[next - 1].1);
    }
    largest
}

async fn check_everywhere(expected: &[(Outcome, FilePosition)], open: impl Fn() -> FileSource<RecordBatch>) {
    let letters = expected.iter().filter(|(outcome, _)| outcome.is_err()).count();
    assert!((2..expected.len()).contains(&letters), "{letters} of {}", expected.len());
    for first in 0..=expected.len() {
        let mut source = open();
        let is_split = first % 4 == 3;
        source.split_records(is_split);
        let largest = check_from(&mut source, expected, first, &[1, 3, 1000, 1000]).await;
        assert!(!is_split || largest <= 1);
    }
}

#[tokio::test]
async fn csv_batches_equal_rows_from_every_position() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for seed in 0..12 {
        fs::write(&file, csv(&mut StdRng::seed_from_u64(seed), 60, [0.25, 0.7][seed as usize % 2])).unwrap();
        let expected = by_rows::<Sale>(csv_source(file.path()).into()).await;
        check_everywhere(&expected, || csv_source(file.path()).batches(schema())).await;
    }
}

#[tokio::test]
async fn blocks_that_are_converted_in_parallel_keep_their_order() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, csv(&mut StdRng::seed_from_u64(1), 12_000, 0.0002)).unwrap();
    let expected = by_rows::<Sale>(csv_source(file.path()).into()).await;
    let largest = check_from(&mut csv_source(file.path()).batches(schema()), &expected, 0, &[100; 100]).await;
    assert!(largest > 1000, "{largest}");
    let mut rows = FileSource::from(csv_source::<Sale>(file.path()));
    let mut lines = Vec::new();
    rows.seek(None).await.unwrap();
    while let Read::Records(records) = rows.read(5000).await.unwrap() {
        lines.extend(records.iter().map(|record| record.line()));
        assert_eq!(rows.position(), expected[lines.len() - 1].1);
    }
    assert!(lines.len() == expected.len() && lines.is_sorted_by(|one, next| one < next));
}

#[tokio::test]
async fn json_batches_equal_rows_from_every_position() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut random = StdRng::seed_from_u64(7);
    let changes = [
        ("id", json!(1.5)),
        ("id", json!("7")),
        ("name", Value::Null),
        ("amount", json!(0.001)),
        ("amount", json!("2")),
        ("at", json!("x")),
    ];
    let line = |id| {
        let mut row = json!({"id": id, "name": "a\"b", "is_paid": true, "amount": 12.5, "at": "2024-01-01T00:00:00Z"});
        let choice = random.random_range(0..30);
        changes.get(choice).into_iter().for_each(|(name, value)| row[*name] = value.clone());
        choice.checked_sub(27).map_or(row.to_string(), |odd| ["{\"id\":", " ", "{\"id\": 1e999}"][odd].to_owned())
            + "\n"
    };
    fs::write(&file, (0..100).map(line).collect::<String>()).unwrap();
    let expected = by_rows::<Value>(JsonLinesSource::new(file.path()).into()).await;
    check_everywhere(&expected, || JsonLinesSource::new(file.path()).batches(schema())).await;
}

#[tokio::test]
async fn a_missing_column_or_a_type_that_text_cannot_fill_stops_the_source() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = async |path: &Path, schema: SchemaRef| {
        let mut source = CsvSource::new(path).batches(schema);
        source.seek(None).await.unwrap();
        source.read(10).await.unwrap_err().to_string()
    };
    fs::write(&file, "id,name,amount\n1,a,2\n").unwrap();
    assert!(error(file.path(), schema()).await.contains("is_paid"));
    let list =
        ratified::object_store::arrow::schema::Field::new("name", DataType::new_list(DataType::Int32, true), true);
    assert!(
        error(file.path(), Arc::new(ratified::object_store::arrow::schema::Schema::new(vec![list])))
            .await
            .contains("List")
    );
}

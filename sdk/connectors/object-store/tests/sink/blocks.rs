//! A job that encodes records as it reads them writes the same rows and dead letters as one that does not.
#![cfg(feature = "parquet")]

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use proptest::{
    prelude::Rng as _,
    test_runner::{RngAlgorithm, TestRng},
};
use ratified::{
    job::{DirectorySource, FileSource, JobSource},
    prelude::*,
};
use ratified_object_store::{
    ObjectStoreSink, Parquet,
    arrow::{
        array::{
            cast::AsArray,
            types::{Decimal128Type, Int64Type},
        },
        parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder,
        schema::DataType,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const LINES: i64 = 9000;

#[derive(Clone, Deserialize, Serialize)]
struct Sale {
    id: i64,
    note: String,
    amount: String,
}

/// The id, the note and the cents of a row.
type Row = (i64, String, i128);

#[derive(Debug, Default, PartialEq)]
struct Output {
    rows: Vec<Row>,
    /// The position, content and reason of each dead letter.
    letters: Vec<[String; 3]>,
    counts: [u64; 3],
}

/// Drops some inputs, repeats some, and rejects some.
fn transform(sale: Sale) -> Result<Vec<Sale>, BoxError> {
    match sale.note.as_str() {
        "refused" => Err(Cause::invalid_record("refused").into()),
        _ => Ok(vec![sale.clone(); sale.id as usize % 3]),
    }
}

/// Writes a file in which one line in `gap` is odd. Returns the rows that it must give, and its number of dead letters.
fn write_input(path: &Path, seed: u8, gap: u32) -> (Vec<Row>, usize) {
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
    let is_csv = path.extension().unwrap() == "csv";
    let mut text = if is_csv { "id,note,amount\n" } else { "" }.to_owned();
    let mut rows = Vec::new();
    let mut letters = 0;
    for id in 0..LINES {
        let kind = random.next_u32().is_multiple_of(gap).then(|| random.next_u32() % 5);
        let note = match kind {
            Some(0) => "refused".to_owned(),
            Some(1) => "two\nlines".to_owned(),
            _ => format!("sale {id:0>60}"),
        };
        let amount = if kind == Some(2) { "1.234".to_owned() } else { format!("{id}.50") };
        let written_id = if kind == Some(3) { json!("none") } else { json!(id) };
        text += &match is_csv {
            true => format!("{written_id},\"{note}\",{amount}"),
            false => json!({"id": written_id, "note": note, "amount": amount}).to_string(),
        };
        text += if kind == Some(4) { "\r\n\n" } else { "\n" };
        match kind {
            Some(0 | 3) => letters += 1,
            Some(2) => letters += usize::from(id % 3 > 0),
            _ => rows.extend(vec![(id, note, i128::from(id) * 100 + 50); id as usize % 3]),
        }
    }
    fs::write(path, text).unwrap();
    (rows, letters)
}

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|own| own == extension));
    paths.sort();
    paths
}

/// Also returns the number of inputs that were transformed on the threads that parse.
async fn run(source: impl JobSource<Value = Sale>, is_pure: bool) -> (Output, usize) {
    let dir = tempfile::tempdir().unwrap();
    let inline = Arc::new(AtomicUsize::new(0));
    let counter = inline.clone();
    let pipeline = Job::named("sales").source(source).try_flat_map(move |sale| {
        let is_parser = thread::current().name().is_some_and(|name| name == "ratified-file" || name.contains("cpu"));
        counter.fetch_add(is_parser.into(), Relaxed);
        transform(sale)
    });
    let format = Parquet::from_type_with(&[("amount", DataType::Decimal128(12, 2))]).unwrap();
    let job = if is_pure { pipeline.pure() } else { pipeline }
        .sink(ObjectStoreSink::local(dir.path(), "out".parse().unwrap(), format))
        .dead_letters(FileSink::json(dir.path().join("rejects")))
        .dead_letter_budget(ratified::job::DeadLetterBudget::unlimited())
        .checkpoint_records(1500)
        .state_dir(dir.path().join("state"));
    let summary = job.stop_on_signals(false).run().await.unwrap();
    let mut output =
        Output { counts: [summary.records_in, summary.records_out, summary.dead_letters], ..Output::default() };
    for path in files(&dir.path().join("out"), "parquet") {
        for batch in ParquetRecordBatchReaderBuilder::try_new(File::open(path).unwrap()).unwrap().build().unwrap() {
            let batch = batch.unwrap();
            let ids = batch.column(0).as_primitive::<Int64Type>();
            let notes = arrow_cast::cast(batch.column(1), &DataType::Utf8).unwrap();
            let cents = batch.column(2).as_primitive::<Decimal128Type>();
            let row = |at| (ids.value(at), notes.as_string::<i32>().value(at).to_owned(), cents.value(at));
            output.rows.extend((0..batch.num_rows()).map(row));
        }
    }
    for path in files(&dir.path().join("rejects"), "jsonl") {
        for line in fs::read_to_string(path).unwrap().lines() {
            let letter: Value = serde_json::from_str(line).unwrap();
            // The end of a reason names its commit.
            let part = |name| letter[name].as_str().unwrap().split(" | letter: ").next().unwrap().to_owned();
            output.letters.push(["position", "content", "reason"].map(part));
        }
    }
    (output, inline.load(Relaxed))
}

async fn run_on(path: &Path, is_directory: bool, is_pure: bool) -> (Output, usize) {
    let file: FileSource<Sale> = if path.extension().unwrap() == "csv" {
        CsvSource::new(path).into()
    } else {
        JsonLinesSource::new(path).into()
    };
    match is_directory {
        true => run(DirectorySource::new(file).settle_time(Duration::ZERO), is_pure).await,
        false => run(file, is_pure).await,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encoded_blocks_give_the_rows_and_dead_letters_of_the_plain_path() {
    let cases = [
        ("in.csv", false, u32::MAX),
        ("in.csv", true, 700),
        ("in.csv", false, 60),
        ("in.jsonl", false, 1500),
        ("in.jsonl", true, 300),
    ];
    for (seed, (name, is_directory, gap)) in (1..).zip(cases) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        let (rows, letters) = write_input(&path, seed, gap);
        let (plain, plain_inline) = run_on(&path, is_directory, false).await;
        let (encoded, inline) = run_on(&path, is_directory, true).await;
        assert!(encoded.rows == rows && plain.rows == rows, "seed {seed}: the rows differ");
        assert_eq!(encoded.counts, [LINES as u64, rows.len() as u64, letters as u64], "seed {seed}");
        assert_eq!(encoded.letters.len(), letters, "seed {seed}");
        assert_eq!((encoded.letters, encoded.counts), (plain.letters, plain.counts), "seed {seed}");
        assert_eq!(plain_inline, 0, "a transform that is not declared pure keeps its thread and its order");
        assert!(inline > if letters == 0 { 1500 } else { 0 }, "seed {seed}: {inline} inputs were encoded as read");
    }
}

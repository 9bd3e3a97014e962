//! The records never depend on where reading began. The tests read awkward files in one pass and from every position.

use std::sync::LazyLock;

use proptest::{prelude::*, sample::select, test_runner::RngSeed};
use tokio::runtime::Runtime;

use super::{super::csv::CsvSource, *};

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| tokio::runtime::Builder::new_current_thread().build().unwrap());

const PIECES: [&[u8]; 18] = [
    b"\xef\xbb\xbf",
    b"\n",
    b"\r\n",
    b"\r",
    b"\n",
    b",",
    b",",
    b"\"",
    b"\"\"",
    b"\"",
    b"a",
    b"bc",
    b"1",
    b" ",
    b"\0",
    b"\xff",
    b"\xc3",
    "\u{e4}".as_bytes(),
];

fn nasty() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(select(&PIECES[..]), 0..60).prop_map(|pieces| pieces.concat())
}

/// A delimiter and a file from the `csv` crate's writer. Some fields span thousands of lines and several read buffers.
fn valid_file() -> impl Strategy<Value = (u8, Vec<u8>)> {
    use ::csv::{QuoteStyle, Terminator, WriterBuilder};

    let field = prop_oneof![
        150 => "[a1ä ,;\t\"\r\n\u{feff}]{0,6}",
        1 => (9000..12_000_usize).prop_map(|n| "1,\"a\r\n".repeat(n)),
    ];
    let rows = prop::collection::vec(prop::collection::vec(field, 4), 0..8);
    let ends = select(vec![Terminator::CRLF, Terminator::Any(b'\n'), Terminator::Any(b'\r')]);
    let quoting = select(vec![QuoteStyle::Necessary, QuoteStyle::Always]);
    let parts = (rows, 1..=4_usize, select(&b",;\t"[..]), ends, quoting, any::<[bool; 2]>());
    parts.prop_map(|(rows, width, delimiter, end, quoting, [has_mark, has_last_end])| {
        let start = Vec::from(if has_mark { "\u{feff}" } else { "" });
        let mut writer =
            WriterBuilder::new().delimiter(delimiter).terminator(end).quote_style(quoting).from_writer(start);
        writer.write_record(&["a", "b", "c", "d"][..width]).unwrap();
        rows.iter().for_each(|row| writer.write_record(&row[..width]).unwrap());
        let mut content = writer.into_inner().unwrap();
        while !has_last_end && content.pop_if(|byte| b"\r\n".contains(byte)).is_some() {}
        (delimiter, content)
    })
}

/// Reads everything, and restarts with a new source after every `step` records.
async fn restarted<S: Source>(new: &impl Fn() -> S, step: usize) -> Result<Vec<S::Record>, String> {
    let mut records = Vec::new();
    let mut at = None;
    loop {
        let mut source = new();
        source.seek(at.as_ref()).await.map_err(|error| error.to_string())?;
        match source.read(step).await.map_err(|error| error.to_string())? {
            Read::Records(read) => records.extend(read),
            Read::Idle => panic!("a file is never idle"),
            Read::End => return Ok(records),
        }
        at = Some(source.position());
    }
}

fn check<S: Source>(content: &[u8], new: impl Fn() -> S) -> Result<Option<Vec<S::Record>>, TestCaseError>
where
    S::Record: PartialEq + std::fmt::Debug,
{
    let at_once = RUNTIME.block_on(read_all(&mut new(), None, 1000)).map(|(records, _)| records);
    for step in 1..=3 {
        let parts = RUNTIME.block_on(restarted(&new, step));
        prop_assert_eq!(&at_once, &parts, "every {} records of {:?}", step, content.escape_ascii().to_string());
    }
    Ok(at_once.ok())
}

/// Splits a text into lines byte by byte, as a reference for the source.
fn lines_by_definition(content: &[u8]) -> Vec<Vec<u8>> {
    let text = content.strip_prefix(b"\xef\xbb\xbf").unwrap_or(content);
    let mut lines = Vec::new();
    let mut line = Vec::new();
    let mut bytes = text.iter().copied().peekable();
    let mut is_open = false;
    while let Some(byte) = bytes.next() {
        is_open = true;
        match byte {
            b'\r' => drop(bytes.next_if_eq(&b'\n')),
            b'\n' => {}
            other => {
                line.push(other);
                continue;
            }
        }
        lines.push(std::mem::take(&mut line));
        is_open = false;
    }
    lines.extend(is_open.then_some(line));
    lines
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(128) })]

    #[test]
    fn valid_files_agree_with_the_csv_crate_from_every_position((delimiter, content) in valid_file()) {
        let (_dir, path) = file(&content);
        let mut reference = ::csv::ReaderBuilder::new().delimiter(delimiter).from_reader(&content[..]);
        let expected: Vec<Vec<String>> = reference.deserialize().map(Result::unwrap).collect();
        let new = || CsvSource::<Vec<String>>::new(&path).delimiter(delimiter);
        let mut open = new();
        let (rows, positions) = RUNTIME.block_on(read_all(&mut open, None, 1)).unwrap();
        prop_assert_eq!(rows.iter().map(|row| row.clone().unwrap().value).collect::<Vec<_>>(), expected);
        for (index, position) in positions.iter().enumerate() {
            for source in [&mut open, &mut new()] {
                let (rest, _) = RUNTIME.block_on(read_all(source, Some(position), 3)).unwrap();
                prop_assert_eq!(&rest[..], &rows[index + 1..]);
                prop_assert_eq!(Some(&source.position()), positions.last());
            }
        }
    }

    #[test]
    fn lines_never_depend_on_where_reading_began(content in nasty(), limit in 1_usize..12) {
        let (_dir, path) = file(&content);
        for limit in [limit, 1000] {
            let read = check(&content, || LineSource::new(&path).max_line_bytes(limit))?;
            let Some(read) = read else { continue };
            let expected = lines_by_definition(&content);
            prop_assert_eq!(read.len(), expected.len());
            for (index, (line, whole)) in read.iter().zip(&expected).enumerate() {
                let (number, bytes, length) = match line {
                    Ok(line) => (line.number, line.text.as_bytes(), line.text.len()),
                    Err(bad) => (bad.number, &bad.bytes[..], usize::try_from(bad.length).unwrap()),
                };
                prop_assert_eq!((number, length), (index as u64 + 1, whole.len()));
                prop_assert_eq!(bytes, &whole[..]);
            }
        }
    }

    #[test]
    fn rows_never_depend_on_where_reading_began(content in nasty(), bytes in 1_usize..30, lines in 1_u64..4) {
        let (_dir, path) = file([b"k,v\n", &content[..]].concat());
        for (bytes, lines) in [(bytes, lines), (1000, 100)] {
            let new = || CsvSource::<Vec<String>>::new(&path).max_record_bytes(bytes.max(3)).max_record_lines(lines);
            let rows = check(&content, || Ended(new()))?.unwrap_or_default();
            // No row is lost: each one begins on a later line than the previous one.
            let numbers: Vec<u64> = rows.iter().map(|(line, _)| *line).collect();
            prop_assert!(numbers.is_sorted_by(|one, next| one < next), "{:?}", numbers);
        }
        let (_dir, path) = file(&content);
        check(&content, || Ended(CsvSource::<Vec<String>>::new(&path)))?;
    }
}

/// A CSV source that returns each row as its line number and its `Debug` text.
struct Ended(CsvSource<Vec<String>>);

#[async_trait::async_trait]
impl Source for Ended {
    type Record = (u64, String);
    type Position = FilePosition;

    async fn seek(&mut self, position: Option<&FilePosition>) -> Result<(), ratified_runtime::Cause> {
        self.0.seek(position).await
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Self::Record>, ratified_runtime::Cause> {
        let describe = |row: Result<crate::csv::row::Row<Vec<String>>, crate::csv::row::BadRow>| match row {
            Ok(row) => (row.line, format!("{row:?}")),
            Err(bad) => (bad.line, format!("{bad:?}")),
        };
        Ok(match self.0.read(max_records).await? {
            Read::Records(rows) => Read::Records(rows.into_iter().map(describe).collect()),
            Read::Idle => Read::Idle,
            Read::End => Read::End,
        })
    }

    fn position(&self) -> FilePosition {
        self.0.position()
    }
}

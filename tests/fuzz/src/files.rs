//! Fuzzes the readers of a job's input files: lines and CSV.
//!
//! A restarted job resumes a file from a saved position. It must then read the same records as a reader that started
//! at the beginning.

use std::{cell::RefCell, fs, path::Path};

use ratified_files::{BadRow, CsvSource, FilePosition, LineReader, Row};
use ratified_runtime::job::{Read, Source};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

/// The resources that all inputs on a thread reuse.
struct Scratch {
    dir: TempDir,
    runtime: Runtime,
}

thread_local! {
    static SCRATCH: RefCell<Scratch> = RefCell::new(Scratch {
        dir: tempfile::tempdir().expect("a directory"),
        runtime: Builder::new_current_thread().build().expect("a runtime"),
    });
}

type RowResult = Result<Row<Vec<String>>, BadRow>;

/// Reads a file from its start and from a saved position. The input is one byte of options and then the file.
///
/// Bits 0 to 2 select the record at which to resume. Bit 3 selects a small record size limit, taken from bits 4 to 7.
pub fn files(data: &[u8]) {
    let Some((&options, content)) = data.split_first() else { return };
    SCRATCH.with_borrow(|Scratch { dir, runtime }| {
        let path = dir.path().join("input");
        fs::write(&path, content).expect("the file is written");
        let resume_at = usize::from(options & 7);
        let max_bytes = if options & 8 == 0 { 1000 } else { 4 + usize::from(options >> 4) };
        check_lines(&path, resume_at, max_bytes);
        runtime.block_on(check_csv_rows(&path, resume_at, max_bytes));
    });
}

fn check_lines(path: &Path, resume_at: usize, max_bytes: usize) {
    let Ok(mut reader) = LineReader::open(path, &FilePosition::default(), max_bytes) else { return };
    let mut lines = Vec::new();
    // The position before each line, and then the end.
    let mut positions = vec![reader.position()];
    while let Some(line) = reader.next_line().expect("a file that opens is readable") {
        assert_eq!(line.number, lines.len() as u64 + 1);
        assert!(line.bytes.len() <= max_bytes && line.is_whole == (line.length <= max_bytes as u64));
        lines.push(line);
        positions.push(reader.position());
    }
    let resume_at = resume_at.min(lines.len());
    let mut resumed = LineReader::open(path, &positions[resume_at], max_bytes).expect("the file opens again");
    for line in &lines[resume_at..] {
        assert_eq!(resumed.next_line().expect("the file is readable again").as_ref(), Some(line));
    }
    assert_eq!(resumed.next_line().expect("the file is readable again"), None);
    assert_eq!(Some(&resumed.position()), positions.last());
}

async fn check_csv_rows(path: &Path, resume_after: usize, max_bytes: usize) {
    // The same bits also vary how many lines a quoted field may span.
    let max_lines = 1 + resume_after as u64 % 3;
    let new_source = || CsvSource::<Vec<String>>::new(path).max_record_bytes(max_bytes).max_record_lines(max_lines);
    let Some(rows) = read_rows(new_source(), None).await else { return };
    let end_of = |row: &RowResult| row.as_ref().map_or_else(|bad| bad.end, |row| row.end);
    let Some(last_read) = rows.get(resume_after.min(rows.len().saturating_sub(1))) else { return };
    let remaining = read_rows(new_source(), Some(&end_of(last_read))).await.expect("the file is readable again");
    assert_eq!(remaining, rows[(resume_after + 1).min(rows.len())..]);
    assert!(rows.iter().map(|row| end_of(row).offset).is_sorted_by(|earlier, later| earlier < later));
}

/// Reads from a position until the end of the file, or until a record stops the source. `None` if the seek fails.
async fn read_rows(mut source: CsvSource<Vec<String>>, from: Option<&FilePosition>) -> Option<Vec<RowResult>> {
    source.seek(from).await.ok()?;
    let mut all_rows = Vec::new();
    loop {
        match source.read(1).await {
            Ok(Read::Records(rows)) => all_rows.extend(rows),
            Ok(_) => break,
            Err(error) => {
                assert!(error.to_string().contains("the record that starts in line"), "{error}");
                break;
            }
        }
    }
    Some(all_rows)
}

/// Returns files with common quirks: quoted newlines, byte order marks, CR line ends, stray quotes and UTF-16.
pub fn file_seeds() -> Vec<Vec<u8>> {
    [
        &b"\x01id,name\n1,anna\n2,\"b,\n\"\"b\"\"\"\n\n3,eve\n"[..],
        b"\x02\xef\xbb\xbfid,name\r\n1,anna\r\n\xef\xbb\xbf2,\"b\rob\"\r\n3",
        b"\x03id\r1\r\r\"2\r\n\"\r3\r",
        b"\x1aa,b\n\"stray,1\nc,\"2\nd\xff,3\ne,\0\n",
        b"\x00\xff\xfei\0d\0",
    ]
    .map(<[u8]>::to_vec)
    .to_vec()
}

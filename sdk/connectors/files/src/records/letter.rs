//! Reads a dead letter's content as a record of the file that it came from. CSV needs the header of that time. If the
//! letter does not store it, the file's present header is used, provided that a `Proof` shows it to be the same.

use std::{
    io::{self, Write as _},
    path::PathBuf,
    sync::Arc,
};

use ratified_runtime::{
    Cause,
    author::traced_blocking,
    job::DeadLetter,
    spi::{DeadLetterExt as _, LineSample},
};
use tempfile::NamedTempFile;

use super::{
    decode::{Decoder, Format, reread},
    record::FileRecord,
};
use crate::{
    MAX_BAD_BYTES,
    bytes::{encoding::TextEncoding, input::Input, letter_context::StoredHeader, read_options::ReadOptions},
    error::{FileSourceError, Result, failed},
    position::FilePosition,
};

const SCAN_RECORDS: usize = 4096;
const OTHER_COLUMNS: &str = "the columns may have changed, and this letter does not say which it had; add that header \
    as the first line of its content";

/// The file that a letter names. It is opened only if the format needs a header, and the letter does not have it.
pub(crate) struct LetterFile {
    pub(crate) path: PathBuf,
    pub(crate) encoding: Option<TextEncoding>,
    pub(crate) proof: Proof,
}

/// Shows that the file's present header is the one that the letter's record had.
pub(crate) enum Proof {
    /// For one file: the stored sample knows whether the job has ever read another header under this name.
    Sample(LineSample),
    /// For a directory: this line of the file must still hold the record.
    Line(u64),
}

pub(crate) async fn parse<T: Send + 'static>(
    format: Format<T>,
    origin: LetterFile,
    letter: &DeadLetter,
) -> Result<FileRecord<T>, Cause> {
    let content = letter.bytes()?;
    if content.len() == MAX_BAD_BYTES {
        return Err(Cause::invalid_record("its content was cut short; paste the whole record from the input"));
    }
    let header = letter.format().map(serde_json::from_value).transpose();
    let header =
        header.map_err(|_| Cause::invalid_record("the format in its reason is invalid; restore that field"))?;
    let path = letter.position.rsplit_once(" line ").map_or(origin.path.clone(), |(path, _)| path.into());
    let format: Format<T> = Arc::new(move |mut input| {
        input.set_letter_path(&path);
        format(input)
    });
    let decode = move || decode(&format, &origin, header, &content);
    let decoded = tokio::task::spawn_blocking(traced_blocking(decode)).await.map_err(Cause::new)?;
    let records = decoded.map_err(Cause::invalid_record)?;
    if records.len() > 1 {
        let why = "its content has more than one record; keep one, and load the others from a new file";
        return Err(Cause::invalid_record(why));
    }
    records.into_iter().next().ok_or_else(|| Cause::invalid_record("its content has no record"))
}

/// Writes the content to a temporary file, because a decoder reads only files. Blocks.
fn decode<T: Send + 'static>(
    format: &Format<T>,
    LetterFile { path: origin, encoding, proof }: &LetterFile,
    header: Option<StoredHeader>,
    content: &[u8],
) -> Result<Vec<FileRecord<T>>> {
    let unwritable = |error| io::Error::other(format!("{error}; set TMPDIR to a writable directory"));
    let mut file = NamedTempFile::new().map_err(unwritable).map_err(failed(&std::env::temp_dir()))?;
    let options = ReadOptions::default();
    let open_origin = || format(Input::open(origin, ReadOptions { encoding: *encoding, ..options })?);
    let mut empty = Input::open(file.path(), options)?;
    let mut decoder = match &header {
        Some(StoredHeader::Whole(header)) => {
            empty.set_header(header.clone());
            format(empty)?
        }
        _ => match format(empty) {
            Ok(decoder) if !decoder.has_header() => decoder,
            _ => open_origin()?,
        },
    };
    let has_other_header = matches!(header, Some(StoredHeader::Checksum { .. }))
        && decoder.input().facts().header.as_ref().map(|found| found.stored()) != header;
    if decoder.lacks_header() || has_other_header {
        let why = "it is missing, or not the one that the record had; restore the file".to_owned();
        return Err(FileSourceError::Header { path: origin.to_owned(), line: 1, why });
    }
    // No proof is needed if the format has no header, or if the letter has stored the header or its checksum.
    let unproven_checksum = decoder.input().facts().header_checksum().filter(|_| header.is_none());
    let is_proven = match (unproven_checksum, proof) {
        (None, _) => true,
        (Some(checksum), Proof::Sample(sample)) => sample.is_only_header(checksum),
        (Some(_), Proof::Line(line)) => holds_record(open_origin()?, *line, content)?,
    };
    if !is_proven {
        // The content must then start with its own header.
        file.write_all(&[content, b"\n"].concat()).map_err(failed(file.path()))?;
        let with_header = Input::open(file.path(), options).and_then(&**format);
        let records = with_header.and_then(|mut decoder| first_two_records(&mut decoder, FilePosition::default()));
        let error = || FileSourceError::Header { path: origin.clone(), line: 1, why: OTHER_COLUMNS.to_owned() };
        return records.ok().filter(|records| !records.is_empty()).ok_or_else(error);
    }
    // The decoder keeps its header, and expects records after the header's end. Blank lines take its place.
    let blank = vec![b'\n'; decoder.input().position().offset as usize + 1];
    file.write_all(&[&blank, content, b"\n"].concat()).map_err(failed(file.path()))?;
    let start = FilePosition { offset: blank.len() as u64, lines: blank.len() as u64, crc32: crc32fast::hash(&blank) };
    let header = decoder.input().facts().header.clone();
    let json_limit = decoder.input().options.json_limit;
    // `passed_line` makes JSON that is still broken an unreadable record, like any other content.
    let passed_line = json_limit.map(|_| start.lines + 1);
    *decoder.input() = Input::open(file.path(), ReadOptions { json_limit, passed_line, ..options })?;
    if let Some(header) = header {
        decoder.input().set_header(Arc::unwrap_or_clone(header));
    }
    decoder.input().seek(&start)?;
    first_two_records(&mut decoder, start)
}

/// Whether this line has an unreadable record, or the letter's with at most one corrected field.
fn holds_record<T: Send + 'static>(mut decoder: Decoder<T>, line: u64, content: &[u8]) -> Result<bool> {
    let delimiter = decoder.input().facts().header.as_ref().map_or(b',', |header| header.delimiter);
    let mut at = decoder.input().position();
    while at.lines < line {
        let (records, end) = reread(&mut *decoder, at, SCAN_RECORDS)?;
        if let Some(record) = records.iter().find(|record| record.line() == line) {
            let [old, new] =
                [record.content(), content].map(|text| Vec::from_iter(text.split(move |byte| *byte == delimiter)));
            let changed = old.iter().zip(&new).filter(|(old, new)| old != new).count();
            return Ok(record.value().is_none() || (old.len() == new.len() && changed <= 1));
        } else if records.is_empty() {
            break;
        }
        at = end;
    }
    Ok(false)
}

/// A second record shows that a letter has several.
fn first_two_records<T: Send + 'static>(decoder: &mut Decoder<T>, start: FilePosition) -> Result<Vec<FileRecord<T>>> {
    let (mut records, _) = reread(&mut **decoder, start, 1)?;
    records.extend(reread(&mut **decoder, start, 1)?.0);
    Ok(records)
}

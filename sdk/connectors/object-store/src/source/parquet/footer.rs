//! Identifies a Parquet file. Its first row tells a rewrite from a new delivery. Everything here blocks.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    panic::{AssertUnwindSafe, catch_unwind},
};

use parquet::{
    arrow::{ProjectionMask, arrow_reader::ParquetRecordBatchReaderBuilder},
    file::metadata::ParquetMetaDataReader,
};
use ratified_files::spi::{RowLayout, RowSummary};

use super::limits::{self, DEFAULT_MAX_PAGE_BYTES};
use crate::{arrow::row::json_rows, shown::excerpt};

const MAGIC: &[u8; 4] = b"PAR1";
const MAX_FOOTER_BYTES: u32 = 256 << 20;
/// The first row is compared by this many columns.
const COMPARED_COLUMNS: usize = 16;
/// A first row is still recognized with this many columns inserted among those.
const ADDED_COLUMNS: usize = 4;

pub(super) static LAYOUT: RowLayout = RowLayout { summarize, first_row };

/// Runs a decoder, which may panic on a damaged file.
pub(super) fn decode<T, E: ToString>(work: impl FnOnce() -> Result<T, E>) -> io::Result<T> {
    let result = catch_unwind(AssertUnwindSafe(work)).map_err(|_| damaged("its decoder panicked"))?;
    result.map_err(|error| damaged(&error.to_string()))
}

pub(super) fn damaged(why: &str) -> io::Error {
    io::Error::other(format!("cannot read this Parquet file: {}; restore the file", excerpt(why)))
}

/// The file's metadata, which has the size and the bounds of every column chunk. `None` if it has no such end.
pub(super) fn footer(mut file: &File) -> io::Result<Option<Vec<u8>>> {
    let mut tail = [0; 8];
    let Ok(end) = file.seek(SeekFrom::End(-8)) else { return Ok(None) };
    file.read_exact(&mut tail)?;
    let [a, b, c, d, magic @ ..] = tail;
    let length = u32::from_le_bytes([a, b, c, d]);
    if magic != *MAGIC || u64::from(length) > end {
        return Ok(None);
    }
    if length > MAX_FOOTER_BYTES {
        return Err(io::Error::other(format!(
            "its footer has {length} bytes, and the limit is {MAX_FOOTER_BYTES}; write it with fewer row groups or \
             columns"
        )));
    }
    file.seek(SeekFrom::Start(end - u64::from(length)))?;
    let mut footer = vec![0; length as usize];
    file.read_exact(&mut footer)?;
    Ok(Some(footer))
}

fn summarize(mut file: &File, may_be_incomplete: bool) -> io::Result<Option<RowSummary>> {
    let Some(footer) = footer(file)? else {
        let mut start = Vec::new();
        file.rewind()?;
        file.take(MAGIC.len() as u64).read_to_end(&mut start)?;
        let why = "it is not a complete Parquet file; wait until it is written, or leave it out with a glob";
        return if may_be_incomplete && MAGIC.starts_with(&start) { Ok(None) } else { Err(io::Error::other(why)) };
    };
    let metadata = decode(|| ParquetMetaDataReader::decode_metadata(&footer))?;
    let total = metadata.file_metadata().num_rows();
    let sum = |sum: u64, rows: i64| sum.checked_add(rows.try_into().ok()?);
    match metadata.row_groups().iter().map(|group| group.num_rows()).try_fold(0, sum) {
        Some(rows) if u64::try_from(total) == Ok(rows) => {
            Ok(Some(RowSummary { rows, checksum: crc32fast::hash(&footer) }))
        }
        _ => Err(damaged(&format!("its footer counts {total} rows, but its row groups have another number"))),
    }
}

fn first_row(file: &File) -> Option<Vec<u32>> {
    let copy = file.try_clone().ok()?;
    let builder = decode(|| ParquetRecordBatchReaderBuilder::try_new(copy)).ok()?;
    limits::check(file, builder.metadata(), DEFAULT_MAX_PAGE_BYTES).ok()?; // Rejects a file too large to decode.
    let mut reader = decode(|| {
        let roots = 0..builder.schema().fields().len().min(COMPARED_COLUMNS + ADDED_COLUMNS);
        let columns = ProjectionMask::roots(builder.parquet_schema(), roots);
        builder.with_projection(columns).with_batch_size(1).build()
    })
    .ok()?;
    let row = decode(|| reader.next().transpose()).ok()??;
    let member = |index| {
        let object = json_rows(&row.project(&[index]).ok()?);
        Some(object.strip_prefix('{')?.strip_suffix('}')?.to_owned())
    };
    let members: Vec<_> = (0..row.num_columns()).map(member).collect::<Option<_>>()?;
    Some(checksums(&members))
}

/// The first checksum identifies this row. The others omit adjacent or trailing columns, so that one matches the first
/// checksum of an earlier version of the file that lacked those columns.
fn checksums(members: &[String]) -> Vec<u32> {
    let mut checksums = Vec::new();
    let gaps = (1..=ADDED_COLUMNS).flat_map(|length| (0..members.len()).map(move |start| start..start + length));
    for gap in std::iter::once(0..0).chain(gaps) {
        let kept = members.iter().enumerate().filter(|(index, _)| !gap.contains(index)).take(COMPARED_COLUMNS);
        let mut hasher = crc32fast::Hasher::new();
        let mut prefixes = Vec::new();
        for (_, member) in kept {
            hasher.update(if prefixes.is_empty() { b"{" } else { b"," });
            hasher.update(member.as_bytes());
            let mut closed = hasher.clone();
            closed.update(b"}");
            prefixes.push(closed.finalize());
        }
        checksums.extend(prefixes.into_iter().rev());
    }
    checksums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_with_added_columns_has_the_checksum_of_the_row_without_them() {
        let of = |names: &str| checksums(&Vec::from_iter(names.chars().map(|name| format!("\"{name}\":1"))));
        assert_eq!(of("ab")[0], crc32fast::hash(br#"{"a":1,"b":1}"#));
        let widens = |wider| of(wider).contains(&of("abc")[0]);
        assert_eq!(["abcxyzuvw", "xabc", "axybcz", "abd", "xyz"].map(widens), [true, true, true, false, false]);
    }
}

//! Rejects a file that is too large to decode, before any page is read. Blocks.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parquet::{
    column::page::PageReader as _,
    errors::Result,
    file::{
        metadata::{ColumnChunkMetaData, ParquetMetaData},
        reader::{ChunkReader, Length},
        serialized_reader::SerializedPageReader,
    },
};

use super::footer::decode;
use crate::shown::quoted;

/// Writers aim at 1 MiB, and DuckDB at up to 100 MB.
pub(super) const DEFAULT_MAX_PAGE_BYTES: u64 = 256 << 20;
/// Each column has its own decoder and decompressor.
const MAX_COLUMNS: usize = 100_000;

pub(super) fn check(file: &File, metadata: &ParquetMetaData, max_page_bytes: u64) -> io::Result<()> {
    let columns = metadata.file_metadata().schema_descr().num_columns();
    if columns > MAX_COLUMNS {
        return Err(io::Error::other(format!(
            "it has {columns} columns, and the limit is {MAX_COLUMNS}; write it with fewer columns"
        )));
    }
    let chunks = metadata.row_groups().iter().flat_map(|group| group.columns());
    for chunk in chunks.filter(|chunk| chunk.uncompressed_size().unsigned_abs() > max_page_bytes) {
        let bytes = decode(|| largest_page(file, chunk))?; // `decode` turns a panic on damage into an error.
        if bytes > max_page_bytes {
            return Err(io::Error::other(format!(
                "column {} has a page of {bytes} bytes, and the limit is {max_page_bytes}; write the file with smaller \
                 pages or row groups, or raise max_page_bytes",
                quoted(&chunk.column_path().string())
            )));
        }
    }
    Ok(())
}

/// The uncompressed size of the largest page, which may be the dictionary.
fn largest_page(file: &File, chunk: &ColumnChunkMetaData) -> Result<u64> {
    let headers = Arc::new(Headers { file: file.try_clone()?, largest: AtomicU64::new(0) });
    let mut pages = SerializedPageReader::new(headers.clone(), chunk, 0, None)?;
    while pages.peek_next_page()?.is_some() {
        pages.skip_next_page()?;
    }
    Ok(headers.largest.load(Relaxed))
}

/// Notes the size in each page header, which the page reader does not expose. Skipping pages reads only their headers.
struct Headers {
    file: File,
    largest: AtomicU64,
}

impl Length for Headers {
    fn len(&self) -> u64 {
        Length::len(&self.file)
    }
}

impl ChunkReader for Headers {
    type T = BufReader<File>;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        let mut reader = self.file.get_read(start)?;
        self.largest.fetch_max(page_bytes(reader.fill_buf()?), Relaxed);
        Ok(reader)
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        self.file.get_bytes(start, length)
    }
}

/// A header starts with the page's type and its uncompressed size, in Thrift's compact encoding. 0 for any other start.
fn page_bytes(header: &[u8]) -> u64 {
    const NEXT_I32_FIELD: u8 = 0x15;
    let [NEXT_I32_FIELD, _, NEXT_I32_FIELD, size @ ..] = header else { return 0 };
    let mut zigzag = 0;
    for (index, byte) in size.iter().take(5).enumerate() {
        zigzag |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            break;
        }
    }
    zigzag / 2
}

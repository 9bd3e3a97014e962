//! Chooses how many rows of a row group are decoded at once. Blocks.

use std::{fs::File, sync::Arc};

use parquet::{
    basic::{Encoding, Type as Physical},
    column::page::{Page, PageReader as _},
    errors::Result,
    file::{
        metadata::{ColumnChunkMetaData, RowGroupMetaData},
        serialized_reader::SerializedPageReader,
    },
};

const BATCH_BYTES: u64 = 512 * 1024;
/// A batch of many columns is larger, because each array has a fixed cost.
const COLUMN_BYTES: u64 = 1024;
const MAX_BATCH_ROWS: u64 = 8192;
/// A column that could decode to more than this in one batch is read without copying its values.
const MAX_COLUMN_BYTES: u64 = 4 << 20;

pub(super) fn batch_bytes(columns: usize) -> usize {
    BATCH_BYTES.max(COLUMN_BYTES * columns as u64) as usize
}

pub(super) struct Sizing {
    pub(super) rows: usize,
    /// For each column, whether its dictionary has values so long that repeating them could exhaust the memory.
    pub(super) needs_views: Vec<bool>,
    /// The metadata does not show the size of the values.
    pub(super) needs_probe: bool,
}

impl Sizing {
    pub(super) fn of(file: &File, group: &RowGroupMetaData) -> Result<Self> {
        let group_rows = group.num_rows().unsigned_abs().max(1);
        let bytes = group.columns().iter().map(decoded_bytes).fold(0, u64::saturating_add);
        let rows = (batch_bytes(group.num_columns()) as u64 / (bytes / group_rows).max(1)).clamp(1, MAX_BATCH_ROWS);
        let needs_views = |chunk: &ColumnChunkMetaData| {
            let values = chunk.num_values().unsigned_abs().div_ceil(group_rows).saturating_mul(rows.min(group_rows));
            // All columns share the limit.
            let limit = (MAX_COLUMN_BYTES / values.max(1))
                .min(16 * MAX_COLUMN_BYTES / group.num_columns() as u64 / values.max(1));
            let may_exceed =
                chunk.column_type() == Physical::BYTE_ARRAY && chunk.uncompressed_size().unsigned_abs() > limit;
            Ok(may_exceed && longest_in_dictionary(file, chunk, group_rows)? > limit)
        };
        let is_opaque = |chunk: &ColumnChunkMetaData| {
            chunk.unencoded_byte_array_data_bytes().is_none()
                && chunk.encodings().any(|used| used == Encoding::DELTA_BYTE_ARRAY)
        };
        Ok(Self {
            rows: rows as usize,
            needs_views: group.columns().iter().map(needs_views).collect::<Result<_>>()?,
            needs_probe: group.columns().iter().any(is_opaque),
        })
    }
}

/// Run-length and dictionary encodings hide the size of the values.
fn decoded_bytes(chunk: &ColumnChunkMetaData) -> u64 {
    let (width, text) = match chunk.column_type() {
        Physical::BOOLEAN => (1, 0),
        Physical::INT32 | Physical::FLOAT => (4, 0),
        Physical::INT64 | Physical::DOUBLE | Physical::INT96 => (8, 0),
        Physical::FIXED_LEN_BYTE_ARRAY => (chunk.column_descr().type_length().unsigned_abs().max(16).into(), 0),
        Physical::BYTE_ARRAY => (4, chunk.unencoded_byte_array_data_bytes().unwrap_or(chunk.uncompressed_size())),
    };
    chunk.num_values().unsigned_abs().saturating_mul(width).saturating_add(text.unsigned_abs())
}

fn longest_in_dictionary(file: &File, chunk: &ColumnChunkMetaData, rows: u64) -> Result<u64> {
    if !chunk.encodings().any(|used| matches!(used, Encoding::RLE_DICTIONARY | Encoding::PLAIN_DICTIONARY)) {
        return Ok(0);
    }
    let mut pages = SerializedPageReader::new(Arc::new(file.try_clone()?), chunk, rows as usize, None)?;
    let Some(Page::DictionaryPage { buf, .. }) = pages.get_next_page()? else { return Ok(0) };
    let mut rest = &buf[..];
    let mut longest = 0;
    while let Some((length, after)) = rest.split_first_chunk() {
        let length = u32::from_le_bytes(*length);
        longest = longest.max(length);
        rest = after.get(length as usize..).unwrap_or_default();
    }
    Ok(longest.into())
}

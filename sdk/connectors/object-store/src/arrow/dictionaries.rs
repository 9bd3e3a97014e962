//! Chooses the columns that get a dictionary, from the earlier row groups of the same format.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow_schema::Schema;
use parquet::{basic::Type, file::metadata::ColumnChunkMetaData};

/// After this many row groups without a dictionary, a column gets one again, in case its values have changed.
const PLAIN_GROUPS: u8 = 15;
/// A smaller dictionary is cheap, and says little about a full row group.
const MIN_DICTIONARY_BYTES: i64 = 128 * 1024;

/// The writer allocates 72 KiB for each dictionary before it has a value.
const MAX_DICTIONARIES: usize = 1000;

/// Whether there is memory for a dictionary in each column.
pub fn dictionaries_fit(schema: &Schema) -> bool {
    schema.flattened_fields().iter().filter(|field| !field.data_type().is_nested()).count() <= MAX_DICTIONARIES
}

/// For each leaf column, how many more row groups it is written without a dictionary.
#[derive(Clone, Default)]
pub(crate) struct Dictionaries(Arc<Mutex<Vec<u8>>>);

/// Whether the chunk has a large dictionary that saves less than a third of its uncompressed size.
fn has_useless_dictionary(chunk: &ColumnChunkMetaData) -> bool {
    let is_large = |start: i64| chunk.data_page_offset() - start >= MIN_DICTIONARY_BYTES;
    chunk.dictionary_page_offset().is_some_and(is_large)
        && plain_bytes(chunk).is_some_and(|plain| chunk.uncompressed_size() * 3 >= plain * 2)
}

fn plain_bytes(chunk: &ColumnChunkMetaData) -> Option<i64> {
    let values = chunk.num_values() - i64::try_from(chunk.statistics()?.null_count_opt()?).ok()?;
    match chunk.column_type() {
        Type::INT32 | Type::FLOAT => Some(4 * values),
        Type::INT64 | Type::DOUBLE => Some(8 * values),
        Type::FIXED_LEN_BYTE_ARRAY => Some(i64::from(chunk.column_descr().type_length()) * values),
        Type::BYTE_ARRAY => Some(4 * values + chunk.unencoded_byte_array_data_bytes()?),
        Type::BOOLEAN | Type::INT96 => None,
    }
}

impl Dictionaries {
    fn lock(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The leaf columns that the next row group writes without a dictionary.
    pub(super) fn next_group(&self) -> Vec<usize> {
        let mut left = self.lock();
        let plain = left.iter().enumerate().filter(|(_, left)| **left > 0).map(|(leaf, _)| leaf).collect();
        left.iter_mut().for_each(|left| *left = left.saturating_sub(1));
        plain
    }

    pub(super) fn observe(&self, chunks: &[ColumnChunkMetaData]) {
        let mut left = self.lock();
        left.resize(chunks.len(), 0);
        for (left, _) in left.iter_mut().zip(chunks).filter(|(_, chunk)| has_useless_dictionary(chunk)) {
            *left = PLAIN_GROUPS;
        }
    }
}

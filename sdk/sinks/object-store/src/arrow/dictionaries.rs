//! Chooses the columns that get a dictionary, from the earlier row groups of the same format.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use parquet::file::metadata::ColumnChunkMetaData;

/// After this many row groups without a dictionary, a column gets one again, in case its values have changed.
const PLAIN_GROUPS: u8 = 15;
/// A smaller dictionary is cheap, and says little about a full row group.
const MIN_WASTED_BYTES: i64 = 128 * 1024;

/// For each leaf column, how many more row groups it is written without a dictionary.
#[derive(Clone, Default)]
pub(crate) struct Dictionaries(Arc<Mutex<Vec<u8>>>);

/// The compressed sizes of a column chunk.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    dictionary: i64,
    total: i64,
    /// Whether the dictionary reached its limit, so that later pages did not use it.
    has_overflowed: bool,
}

impl Sizes {
    /// `None` for a chunk without a dictionary.
    pub(super) fn of(chunk: &ColumnChunkMetaData) -> Option<Self> {
        let dictionary = chunk.data_page_offset() - chunk.dictionary_page_offset()?;
        // The dictionary page, and the data pages of each encoding.
        let has_overflowed = chunk.page_encoding_stats().is_some_and(|kinds| kinds.len() > 2);
        Some(Self { dictionary, total: chunk.compressed_size(), has_overflowed })
    }

    const fn is_wasted(self) -> bool {
        self.dictionary >= MIN_WASTED_BYTES && (self.has_overflowed || self.dictionary * 2 >= self.total)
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

    pub(super) fn observe(&self, chunks: impl ExactSizeIterator<Item = Option<Sizes>>) {
        let mut left = self.lock();
        left.resize(chunks.len(), 0);
        for (left, _) in left.iter_mut().zip(chunks).filter(|(_, sizes)| sizes.is_some_and(Sizes::is_wasted)) {
            *left = PLAIN_GROUPS;
        }
    }
}

//! The number of keys to read at once, adapted to the size of their values.
//!
//! etcd limits a range read only by key count, but its HTTP/JSON gateway limits a response by size. See [`PAGE_BYTES`].

use bytes::Bytes;

use crate::limits::PAGE_BYTES;

/// An adaptive limit for paged reads. It starts at `max_keys`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct PageSize {
    key_count: usize,
    max_keys: usize,
}

impl PageSize {
    pub(crate) const fn new(max_keys: usize) -> Self {
        Self { key_count: max_keys, max_keys }
    }

    pub(crate) const fn key_count(self) -> usize {
        self.key_count
    }

    pub(crate) fn limit(self) -> u32 {
        u32::try_from(self.key_count).unwrap_or(u32::MAX)
    }

    /// Quarters the page after a response was too large. Returns `false` if the page is already a single key.
    pub(crate) fn shrink(&mut self) -> bool {
        let before = self.key_count;
        self.key_count = before.div_ceil(4);
        self.key_count < before
    }

    /// Sizes the next page from the last one. It at most doubles, because large values tend to be adjacent.
    pub(crate) fn adapt<'a>(&mut self, page: impl IntoIterator<Item = &'a (Bytes, Bytes)>) {
        let mut count = 0;
        let mut bytes = 0;
        for (key, value) in page {
            count += 1;
            bytes += key.len() + value.len();
        }
        // `keys_that_fit` is `PAGE_BYTES` divided by the average size of a pair, which is `bytes / count`. An empty
        // page has no average size, and leaves the limit unchanged.
        if let Some(keys_that_fit) = PAGE_BYTES.saturating_mul(count).checked_div(bytes) {
            self.key_count = keys_that_fit.clamp(1, self.max_keys.min(self.key_count * 2));
        }
    }
}

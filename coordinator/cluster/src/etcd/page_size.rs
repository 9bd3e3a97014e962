//! The number of keys to read at once, adapted to the size of their values.

use bytes::Bytes;

use crate::limits::PAGE_BYTES;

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

    /// Returns `false` if the page is a single key already.
    pub(crate) fn shrink(&mut self) -> bool {
        let before = self.key_count;
        self.key_count = before.div_ceil(4);
        self.key_count < before
    }

    /// Sizes the next page from the last one. It at most doubles, because large values tend to be adjacent.
    pub(crate) fn adapt<'a>(&mut self, page: impl IntoIterator<Item = &'a (Bytes, Bytes)>) {
        let (count, bytes) =
            page.into_iter().fold((0, 0), |(count, bytes), (key, value)| (count + 1, bytes + key.len() + value.len()));
        if let Some(fitting) = PAGE_BYTES.saturating_mul(count).checked_div(bytes) {
            self.key_count = fitting.clamp(1, self.max_keys.min(self.key_count * 2));
        }
    }
}

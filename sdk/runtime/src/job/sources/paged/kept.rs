//! The pages that are not committed yet, from which a restarted attempt reads.

use std::collections::VecDeque;

use super::PagedRecord;

/// More than a checkpoint with dead letters has by default. After a restart within a larger one, its pages are fetched
/// again.
const MAX_BYTES: usize = 32 << 20;

/// The new records of a page, or of several pages of a stream.
pub(super) struct Fetched<R, P> {
    pub(super) start: P,
    pub(super) end: P,
    pub(super) records: Vec<PagedRecord<R>>,
    pub(super) bytes: usize,
    pub(super) has_more: bool,
}

pub(super) struct PageCache<R, P> {
    pages: VecDeque<Fetched<R, P>>,
    /// How many of them have been read.
    read: usize,
    bytes: usize,
}

impl<R, P: PartialEq> PageCache<R, P> {
    pub(super) const fn new() -> Self {
        Self { pages: VecDeque::new(), read: 0, bytes: 0 }
    }

    pub(super) fn has_unread(&self) -> bool {
        self.read < self.pages.len()
    }

    pub(super) fn next(&mut self) -> Option<&Fetched<R, P>> {
        let page = self.pages.get(self.read)?;
        self.read += 1;
        Some(page)
    }

    pub(super) fn push(&mut self, page: Fetched<R, P>) {
        self.bytes += page.memory();
        while self.bytes > MAX_BYTES && self.read > 0 {
            self.forget(1);
        }
        self.pages.push_back(page);
    }

    pub(super) fn seek(&mut self, position: &P) {
        match self.pages.iter().position(|page| page.start == *position) {
            Some(index) => self.read = index,
            None => *self = Self::new(),
        }
    }

    pub(super) fn acknowledge(&mut self, position: &P) {
        if let Some(last) = self.pages.iter().take(self.read).position(|page| page.end == *position) {
            self.forget(last + 1);
        }
    }

    fn forget(&mut self, count: usize) {
        self.bytes -= self.pages.drain(..count).map(|page| page.memory()).sum::<usize>();
        self.read -= count;
    }
}

impl<R, P> Fetched<R, P> {
    fn memory(&self) -> usize {
        size_of::<Self>() + self.bytes + self.records.len() * (size_of::<R>() + size_of::<PagedRecord<R>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_kept_until_they_are_acknowledged_or_too_large() {
        let mut kept = PageCache::<(), u8>::new();
        for cursor in 0..10 {
            kept.push(Fetched { start: cursor, end: cursor + 1, records: Vec::new(), bytes: 10 << 20, has_more: true });
            kept.next().unwrap();
        }
        assert_eq!(kept.pages.len(), 3);
        kept.acknowledge(&8);
        kept.seek(&8);
        assert_eq!((kept.pages.len(), kept.next().map(|page| page.end)), (2, Some(9)));
        kept.seek(&7);
        assert!(!kept.has_unread() && kept.bytes == 0);
    }
}

//! The ids that [`PagedSource::skip_seen`](super::PagedSource::skip_seen) remembers. No I/O.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

/// Their hashes take under a third of a commit's 64 KiB.
pub(super) const MAX_IDS: usize = 2000;

/// Hashes of ids. The one that a page has listed most recently is last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Seen(Vec<u64>);

impl Seen {
    pub(super) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ids to remember after a page, and whether each of its records is new.
    pub(super) fn after(&self, page: &[u64]) -> (Self, Vec<bool>) {
        let mut known: HashSet<u64> = self.0.iter().copied().collect();
        let is_new = page.iter().map(|id| known.insert(*id)).collect();
        let newest_first = self.0.iter().chain(page).rev().copied().filter(|id| known.remove(id));
        let mut ids: Vec<u64> = newest_first.take(MAX_IDS).collect();
        ids.reverse();
        (Self(ids), is_new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_remembered_as_long_as_pages_list_it() {
        let (mut seen, is_new) = Seen::new().after(&[0, 1, 0]);
        assert_eq!(is_new, [true, true, false]);
        for first in [1000, 2000, 3000] {
            let (next, is_new) = seen.after(&Vec::from_iter([0].into_iter().chain(first..first + 1000)));
            assert!(!is_new[0] && is_new[1..].iter().all(|is_new| *is_new));
            seen = next;
        }
        assert_eq!((seen.0.len(), seen.after(&[1, 2001]).1), (MAX_IDS, vec![true, false]));
    }
}

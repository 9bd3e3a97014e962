//! The ids that [`PagedSource::skip_seen`](super::PagedSource::skip_seen) remembers. No I/O.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

/// Their hashes take about a third of a commit's 64 KiB.
pub(super) const MAX_IDS: usize = 2000;
const MAX_SAMPLES: usize = 200;

/// Hashes of ids. The one that a page has listed most recently is last.
///
/// Those before the last [`MAX_IDS`] are samples of forgotten ids: the newest that each page has pushed out. Samples
/// are at most a page apart, so an equally large page that goes back among the forgotten records lists one.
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

    /// The ids to remember after a page, and whether each of its records is new. `None` if the page reaches forgotten
    /// ids.
    pub(super) fn after(&self, page: &[u64]) -> Option<(Self, Vec<bool>)> {
        let (samples, remembered) = self.0.split_at(self.0.len().saturating_sub(MAX_IDS));
        let mut known: HashSet<u64> = remembered.iter().copied().collect();
        let is_new = page.iter().map(|id| known.insert(*id)).collect();
        if samples.iter().any(|sample| known.contains(sample)) {
            return None;
        }
        let newest_first = remembered.iter().chain(page).rev().filter(|id| known.remove(id));
        let with_samples = newest_first.take(MAX_IDS + 1).chain(samples.iter().rev());
        let mut ids: Vec<u64> = with_samples.take(MAX_IDS + MAX_SAMPLES).copied().collect();
        ids.reverse();
        Some((Self(ids), is_new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_remembered_as_long_as_pages_list_it() {
        let (mut seen, is_new) = Seen::new().after(&[0, 1, 0]).unwrap();
        assert_eq!(is_new, [true, true, false]);
        for first in [1000, 2000, 3000] {
            let (next, is_new) = seen.after(&Vec::from_iter([0].into_iter().chain(first..first + 1000))).unwrap();
            assert!(!is_new[0] && is_new[1..].iter().all(|is_new| *is_new));
            seen = next;
        }
        assert_eq!(seen.after(&[4000, 2001]).unwrap().1, [true, false]);
    }

    #[test]
    fn a_page_of_forgotten_ids_is_noticed_wherever_it_starts() {
        let page = |first: u64| Vec::from_iter(first..first + 100);
        let seen = (0..300).fold(Seen::new(), |seen, number| seen.after(&page(number * 100)).unwrap().0);
        assert_eq!(seen.0.len(), MAX_IDS + MAX_SAMPLES);
        for first in (8000..28_000).step_by(333).chain([27_999]) {
            assert_eq!(seen.after(&page(first)), None, "{first}");
        }
        assert_eq!(seen.after(&page(28_000)).unwrap().1, [false; 100]);
    }
}

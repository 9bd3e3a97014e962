//! Selects the newest transaction ids from a listing of any size.

use std::collections::BTreeSet;

use ratified_protocol::TxnId;

use crate::connector::MAX_VISIBLE;

/// Collects the newest [`MAX_VISIBLE`] distinct transaction ids in bounded memory.
#[derive(Debug, Default)]
pub struct Newest(BTreeSet<TxnId>);

impl Newest {
    /// Once the collection is full, the id below which further ids make no difference.
    pub fn floor(&self) -> Option<TxnId> {
        self.0.first().copied().filter(|_| self.0.len() == MAX_VISIBLE)
    }

    /// The ids in ascending order.
    pub fn into_ids(self) -> Vec<TxnId> {
        self.0.into_iter().collect()
    }
}

impl Extend<TxnId> for Newest {
    fn extend<T: IntoIterator<Item = TxnId>>(&mut self, ids: T) {
        for id in ids {
            self.0.insert(id);
            if self.0.len() > MAX_VISIBLE {
                self.0.pop_first();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_are_kept_up_to_the_bound() {
        let id = |number: usize| format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse::<TxnId>().unwrap();
        let mut newest = Newest::default();
        newest.extend((0..=MAX_VISIBLE).rev().map(id));
        newest.extend([id(MAX_VISIBLE), id(0)]);
        assert_eq!(newest.into_ids(), (1..=MAX_VISIBLE).map(id).collect::<Vec<_>>());
    }
}

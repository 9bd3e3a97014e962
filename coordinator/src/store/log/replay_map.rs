//! What is there, gathered while the log is replayed.
//!
//! To find the places of changes takes longer than to read them. So there are two halves, each with a thread of its own, and
//! every key belongs to one of them.

use std::{borrow::Borrow, cmp::Ordering, collections::BTreeSet, iter, mem, sync::mpsc, thread};

/// Changes that are handed over at once to be applied.
const PAGE_CHANGES: usize = 1024;
/// Pages that wait to be applied, of each half.
const PAGES_AHEAD: usize = 16;

/// A key and its new value, `None` where it is removed, in the bytes that were read.
type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// A key and its value, in one piece of memory.
#[derive(Debug)]
pub(super) struct MapEntry {
    bytes: Box<[u8]>,
    key_bytes: usize,
}

impl MapEntry {
    fn new(key: &[u8], value: &[u8]) -> Self {
        Self { bytes: [key, value].concat().into(), key_bytes: key.len() }
    }

    fn parts(&self) -> (&[u8], &[u8]) {
        self.bytes.split_at_checked(self.key_bytes).unwrap_or_default()
    }

    pub(super) fn key(&self) -> &[u8] {
        self.parts().0
    }

    pub(super) fn value(&self) -> &[u8] {
        self.parts().1
    }
}

// By the key alone: a new value takes the place of the old one.
impl Ord for MapEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for MapEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for MapEntry {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for MapEntry {}

impl Borrow<[u8]> for MapEntry {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

type Half = BTreeSet<MapEntry>;

/// An ordered map from keys to values.
#[derive(Debug, Default)]
pub(super) struct ReplayMap {
    even: Half,
    odd: Half,
}

/// Changes on their way to a half.
struct Queue<'a> {
    page: Vec<Change<'a>>,
    to_apply: mpsc::SyncSender<Vec<Change<'a>>>,
}

impl<'a> Queue<'a> {
    fn push(&mut self, change: Change<'a>) {
        self.page.push(change);
        if self.page.len() == PAGE_CHANGES {
            self.send();
        }
    }

    fn send(&mut self) {
        let page = mem::replace(&mut self.page, Vec::with_capacity(PAGE_CHANGES));
        // Whoever applies them ends only after this.
        let _ = self.to_apply.send(page);
    }
}

impl ReplayMap {
    /// Applies all changes that `read` gives out, in their order, while it goes on reading.
    pub(super) fn apply<'a, T>(&mut self, read: impl FnOnce(&mut dyn FnMut(&'a [u8], Option<&'a [u8]>)) -> T) -> T {
        let Self { even, odd } = self;
        thread::scope(move |scope| {
            let [mut to_even, mut to_odd] = [even, odd].map(|half| {
                let (to_apply, pages) = mpsc::sync_channel::<Vec<Change<'a>>>(PAGES_AHEAD);
                scope.spawn(move || pages.into_iter().flatten().for_each(|change| change_half(half, change)));
                Queue { page: Vec::with_capacity(PAGE_CHANGES), to_apply }
            });
            let result = read(&mut |key, value| {
                let queue = if is_even(key) { &mut to_even } else { &mut to_odd };
                queue.push((key, value));
            });
            to_even.send();
            to_odd.send();
            result
        })
    }

    /// Everything, in the order of keys.
    pub(super) fn into_entries(self) -> impl Iterator<Item = MapEntry> {
        let (mut even, mut odd) = (self.even.into_iter().peekable(), self.odd.into_iter().peekable());
        iter::from_fn(move || match (even.peek(), odd.peek()) {
            (Some(one), Some(other)) if one < other => even.next(),
            (_, Some(_)) => odd.next(),
            (_, None) => even.next(),
        })
    }
}

/// Where a key belongs. Names and ids differ in any of their bytes.
fn is_even(key: &[u8]) -> bool {
    key.iter().fold(0, |all, byte| all ^ byte) & 1 == 0
}

fn change_half(half: &mut Half, (key, value): Change<'_>) {
    match value {
        Some(value) => drop(half.replace(MapEntry::new(key, value))),
        None => drop(half.take(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(map: ReplayMap) -> Vec<(Vec<u8>, Vec<u8>)> {
        map.into_entries().map(|held| (held.key().to_vec(), held.value().to_vec())).collect()
    }

    #[test]
    fn the_last_change_of_each_key_counts_and_keys_of_both_halves_are_in_one_order() {
        let changes: [(&[u8], Option<&[u8]>); 9] = [
            (b"b", Some(b"1")),
            (b"a", Some(b"2")),
            (b"d", Some(b"")),
            (b"c", Some(b"4")),
            (b"", Some(b"5")),
            (b"a", None),
            (b"b", Some(b"longer than before")),
            (b"e", None),
            (b"aa", Some(b"6")),
        ];
        assert!(is_even(b"b") && !is_even(b"c"), "there are two halves");
        let mut map = ReplayMap::default();
        let (first, rest) = changes.split_at(4);
        for part in [first, rest] {
            map.apply(|apply| part.iter().for_each(|(key, value)| apply(key, *value)));
        }
        let expected = [("", "5"), ("aa", "6"), ("b", "longer than before"), ("c", "4"), ("d", "")];
        assert_eq!(entries(map), expected.map(|(key, value)| (key.as_bytes().to_vec(), value.as_bytes().to_vec())));
    }

    #[test]
    fn more_changes_than_wait_at_once_are_applied_in_their_order() {
        let values: Vec<_> =
            (0..u32::try_from(PAGE_CHANGES * (PAGES_AHEAD + 3)).unwrap()).map(u32::to_be_bytes).collect();
        let mut map = ReplayMap::default();
        map.apply(|apply| values.iter().for_each(|value| apply(&value[3..], Some(value))));
        let last = &values[values.len() - 256..];
        assert_eq!(entries(map), last.iter().map(|value| (value[3..].to_vec(), value.to_vec())).collect::<Vec<_>>());
    }
}

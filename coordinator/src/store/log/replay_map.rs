//! The sorted map of live records that recovery builds while it replays the log.
//!
//! Inserting a change into the map takes longer than reading it from a segment. The map is therefore split into two
//! shards, each updated by its own thread. A key always goes to the same shard, so its changes stay in order.

use std::{borrow::Borrow, cmp::Ordering, collections::BTreeSet, iter, mem, sync::mpsc, thread};

/// The number of changes that are sent to a shard's thread together, as one page.
const PAGE_CHANGES: usize = 1024;
/// The number of pages that may wait for each shard before the reader blocks.
const QUEUED_PAGES: usize = 16;

/// A key and its new value, or `None` for a deletion. Both borrow from the segment's bytes.
type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// A key and its value in a single allocation.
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

// Entries are compared by key only, so that a new value replaces the old one.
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

type Shard = BTreeSet<MapEntry>;

#[derive(Debug, Default)]
pub(super) struct ReplayMap {
    /// The keys for which `is_even` is true. `odd` has the others.
    even: Shard,
    odd: Shard,
}

struct ShardQueue<'a> {
    page: Vec<Change<'a>>,
    sender: mpsc::SyncSender<Vec<Change<'a>>>,
}

impl<'a> ShardQueue<'a> {
    /// Starts a thread that applies the queued changes to `shard`, until the queue is dropped.
    fn spawn<'scope>(scope: &'scope thread::Scope<'scope, '_>, shard: &'scope mut Shard) -> Self
    where
        'a: 'scope,
    {
        let (sender, pages) = mpsc::sync_channel::<Vec<Change<'a>>>(QUEUED_PAGES);
        scope.spawn(move || {
            for change in pages.into_iter().flatten() {
                apply_change(shard, change);
            }
        });
        Self { page: Vec::with_capacity(PAGE_CHANGES), sender }
    }

    fn push(&mut self, change: Change<'a>) {
        self.page.push(change);
        if self.page.len() == PAGE_CHANGES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let page = mem::replace(&mut self.page, Vec::with_capacity(PAGE_CHANGES));
        // The receiving thread runs until this sender is dropped.
        let _ = self.sender.send(page);
    }
}

impl ReplayMap {
    /// Calls `read` with a callback that takes changes, and applies them on two threads while `read` continues.
    /// Returns the result of `read` once all changes are applied.
    pub(super) fn apply<'a, T>(&mut self, read: impl FnOnce(&mut dyn FnMut(&'a [u8], Option<&'a [u8]>)) -> T) -> T {
        let Self { even, odd } = self;
        thread::scope(move |scope| {
            let mut even_queue = ShardQueue::spawn(scope, even);
            let mut odd_queue = ShardQueue::spawn(scope, odd);
            let result = read(&mut |key, value| {
                let queue = if is_even(key) { &mut even_queue } else { &mut odd_queue };
                queue.push((key, value));
            });
            even_queue.flush();
            odd_queue.flush();
            result
        })
    }

    /// Merges the two shards, and returns all entries in key order.
    pub(super) fn into_entries(self) -> impl Iterator<Item = MapEntry> {
        let mut even = self.even.into_iter().peekable();
        let mut odd = self.odd.into_iter().peekable();
        iter::from_fn(move || match (even.peek(), odd.peek()) {
            (Some(next_even), Some(next_odd)) if next_even < next_odd => even.next(),
            (_, Some(_)) => odd.next(),
            (_, None) => even.next(),
        })
    }
}

/// Chooses a key's shard by the lowest bit of the XOR of its bytes. All bytes contribute, because names and ids may
/// differ in any of them.
fn is_even(key: &[u8]) -> bool {
    key.iter().fold(0, |parity, byte| parity ^ byte) & 1 == 0
}

fn apply_change(shard: &mut Shard, (key, value): Change<'_>) {
    match value {
        Some(value) => drop(shard.replace(MapEntry::new(key, value))),
        None => drop(shard.take(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(map: ReplayMap) -> Vec<(Vec<u8>, Vec<u8>)> {
        map.into_entries().map(|entry| (entry.key().to_vec(), entry.value().to_vec())).collect()
    }

    #[test]
    fn last_change_wins_and_the_shards_merge_in_key_order() {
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
        assert!(is_even(b"b") && !is_even(b"c"), "the keys must cover both shards");
        let mut map = ReplayMap::default();
        let (first, rest) = changes.split_at(4);
        for part in [first, rest] {
            map.apply(|apply| part.iter().for_each(|(key, value)| apply(key, *value)));
        }
        let expected = [("", "5"), ("aa", "6"), ("b", "longer than before"), ("c", "4"), ("d", "")];
        assert_eq!(entries(map), expected.map(|(key, value)| (key.as_bytes().to_vec(), value.as_bytes().to_vec())));
    }

    #[test]
    fn changes_stay_in_order_when_they_exceed_the_queue_capacity() {
        let values: Vec<_> =
            (0..u32::try_from(PAGE_CHANGES * (QUEUED_PAGES + 3)).unwrap()).map(u32::to_be_bytes).collect();
        let mut map = ReplayMap::default();
        // Each value is a counter, and its key is the counter's lowest byte. So 256 keys are overwritten repeatedly,
        // and only the last 256 values must remain.
        map.apply(|apply| values.iter().for_each(|value| apply(&value[3..], Some(value))));
        let last = &values[values.len() - 256..];
        assert_eq!(entries(map), last.iter().map(|value| (value[3..].to_vec(), value.to_vec())).collect::<Vec<_>>());
    }
}

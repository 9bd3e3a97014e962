//! An ordered map from client names to values, with a lookup cache.
//!
//! Handling one request looks up the same client many times. The cache reduces that to at most one search of the tree.
//! A lookup tries the last name used, then a small hash table of recent names, and only then the tree.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, btree_map},
    ops::RangeBounds,
};

use ratified_protocol::ClientName;

/// Up to this many names, searching the tree is as fast as the hash table, so the table is not allocated.
const SMALL_MAP_LEN: usize = 16;
/// The number of slots in the hash table of recent names.
const CACHE_SLOTS: usize = 1024;

/// An ordered map by client name. Every lookup reads the cache, but only `get_mut` and `intern` fill it.
#[derive(Debug, Clone)]
pub(crate) struct ClientMap<T> {
    /// Each name's index in `values`. An index is stable until its name is removed, so it can be cached.
    indexes: BTreeMap<ClientName, usize>,
    values: Vec<Option<Box<T>>>,
    /// The indexes of removed values, for reuse.
    free_indexes: Vec<usize>,
    /// The name that was most recently passed to `get_mut` or `intern`.
    last_used: Option<CacheEntry>,
    /// Recently used names, each at its [`cache_slot`]. A collision replaces the older name. Empty in a small map.
    cache: Vec<Option<CacheEntry>>,
}

/// The map's own copy of a name, and its index in `values`.
type CacheEntry = (ClientName, usize);

/// Hashes a name to its slot in the cache. It reads only the last 8 bytes, because names mostly differ at the end.
fn cache_slot(name: &ClientName) -> usize {
    /// The multiplier of Fibonacci hashing, which spreads similar names over distant slots.
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let bytes = name.as_str().as_bytes();
    let last_bytes = bytes.iter().skip(bytes.len().saturating_sub(8));
    let suffix = last_bytes.fold(0, |suffix: u64, byte| suffix << 8 | u64::from(*byte));
    // The top 10 bits of the product select one of the 1024 slots.
    usize::try_from(suffix.wrapping_mul(MULTIPLIER) >> 54).unwrap_or_default() % CACHE_SLOTS
}

impl<T> ClientMap<T> {
    pub(crate) const fn new() -> Self {
        Self {
            indexes: BTreeMap::new(),
            values: Vec::new(),
            free_indexes: Vec::new(),
            last_used: None,
            cache: Vec::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.indexes.len()
    }

    pub(crate) fn get(&self, name: &ClientName) -> Option<&T> {
        let index = match &self.last_used {
            Some((last_name, index)) if last_name == name => *index,
            _ => match self.cached(name) {
                Some((_, index)) => *index,
                None => *self.indexes.get(name)?,
            },
        };
        self.values.get(index)?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, name: &ClientName) -> Option<&mut T> {
        let (_, index) = self.find_and_cache(name)?;
        self.values.get_mut(index)?.as_deref_mut()
    }

    /// Returns the map's own copy of `name`, if it is a key. Clones of that copy share its allocation, and compare
    /// equal by pointer.
    pub(crate) fn intern(&mut self, name: &ClientName) -> Option<&ClientName> {
        self.find_and_cache(name).map(|(name, _)| name)
    }

    fn find_and_cache(&mut self, name: &ClientName) -> Option<(&ClientName, usize)> {
        let is_last_used = self.last_used.as_ref().is_some_and(|(last_name, _)| last_name == name);
        if !is_last_used {
            let entry = match self.cached(name) {
                Some(entry) => entry.clone(),
                None => {
                    let (interned, index) = self.indexes.get_key_value(name)?;
                    let entry = (interned.clone(), *index);
                    self.add_to_cache(entry.clone());
                    entry
                }
            };
            self.last_used = Some(entry);
        }
        self.last_used.as_ref().map(|(name, index)| (name, *index))
    }

    fn cached(&self, name: &ClientName) -> Option<&CacheEntry> {
        if self.cache.is_empty() {
            return None;
        }
        self.cache.get(cache_slot(name))?.as_ref().filter(|(cached_name, _)| cached_name == name)
    }

    fn add_to_cache(&mut self, entry: CacheEntry) {
        if self.cache.is_empty() && self.indexes.len() > SMALL_MAP_LEN {
            self.cache.resize(CACHE_SLOTS, None);
        }
        if let Some(slot) = self.cache.get_mut(cache_slot(&entry.0)) {
            *slot = Some(entry);
        }
    }

    pub(crate) fn insert(&mut self, name: ClientName, value: T) -> Option<Box<T>> {
        let index = match self.indexes.entry(name) {
            btree_map::Entry::Occupied(existing) => *existing.get(),
            btree_map::Entry::Vacant(vacant) => {
                let unused_index = self.free_indexes.pop().unwrap_or(self.values.len());
                *vacant.insert(unused_index)
            }
        };
        if index == self.values.len() {
            self.values.push(None);
        }
        self.values.get_mut(index)?.replace(Box::new(value))
    }

    pub(crate) fn remove(&mut self, name: &ClientName) -> Option<Box<T>> {
        let index = self.indexes.remove(name)?;
        // Another name will reuse the index, so no cache may keep it.
        self.last_used = None;
        if let Some(slot) = self.cache.get_mut(cache_slot(name)) {
            *slot = None;
        }
        self.free_indexes.push(index);
        self.values.get_mut(index)?.take()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ClientName, &T)> {
        self.indexes.iter().filter_map(|(name, index)| Some((name, self.values.get(*index)?.as_deref()?)))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &ClientName> {
        self.indexes.keys()
    }

    /// Iterates over the names in `range`. Each comes with its internal index, not with its value.
    pub(crate) fn range<N, R>(&self, range: R) -> btree_map::Range<'_, ClientName, usize>
    where
        ClientName: Borrow<N>,
        N: Ord + ?Sized,
        R: RangeBounds<N>,
    {
        self.indexes.range(range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> ClientName {
        text.parse().unwrap()
    }

    #[test]
    fn removal_clears_the_last_used_name_and_frees_its_index() {
        let mut map = ClientMap::new();
        assert_eq!(map.insert(name("b"), 1), None);
        assert_eq!(map.insert(name("a"), 2), None);
        assert_eq!(map.get_mut(&name("b")), Some(&mut 1));
        assert_eq!(map.remove(&name("b")), Some(Box::new(1)));
        assert_eq!(map.get(&name("b")), None);
        assert_eq!(map.get_mut(&name("b")), None);
        assert_eq!(map.remove(&name("b")), None);
        assert_eq!(map.insert(name("c"), 3), None);
        assert_eq!(map.insert(name("c"), 4), Some(Box::new(3)));
        assert_eq!(map.insert(name("d"), 5), None);
        assert_eq!(map.values.len(), 3);
        assert!(map.iter().eq([(&name("a"), &2), (&name("c"), &4), (&name("d"), &5)]));
        assert!(map.range(name("b")..).map(|(name, _)| name).eq([&name("c"), &name("d")]));
        assert_eq!(map.len(), 3);
    }

    #[test]
    fn lookups_stay_correct_after_cache_collisions_and_removals() {
        let names: Vec<_> = (0..2 * CACHE_SLOTS).map(|n| name(&format!("sink.{n}"))).collect();
        // These two names have the same last 8 bytes.
        let colliding = [name("a.12345678"), name("b.12345678")];
        assert_eq!(cache_slot(&colliding[0]), cache_slot(&colliding[1]));
        let mut map = ClientMap::new();
        for (n, name) in names.iter().chain(&colliding).enumerate() {
            assert_eq!(map.insert(name.clone(), n), None);
        }
        // The first pass fills the cache, and the second reads from it.
        for _ in 0..2 {
            for (n, name) in names.iter().chain(&colliding).enumerate() {
                assert_eq!((map.get(name).copied(), map.get_mut(name).copied()), (Some(n), Some(n)), "{name}");
            }
        }
        assert!(map.cached(&names[2 * CACHE_SLOTS - 1]).is_some(), "a recently used name is cached");
        for (n, gone) in names.iter().enumerate() {
            assert_eq!(map.remove(gone), Some(Box::new(n)));
            assert_eq!(map.insert(name(&format!("new.{n}")), n + 1), None);
            assert!(map.get(gone).is_none() && map.get_mut(gone).is_none(), "{gone}");
        }
        assert_eq!(map.get(&colliding[0]), Some(&(2 * CACHE_SLOTS)));
    }
}

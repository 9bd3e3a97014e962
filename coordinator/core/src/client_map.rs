//! Things by the name of their client. What a step does is about one client mostly: that one is looked for once.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, btree_map},
    ops::RangeBounds,
};

use ratified_protocol::ClientName;

/// So few names are as soon looked for as remembered.
const FEW: usize = 16;
/// How many names are remembered at most.
const MAX_RECENT: usize = 1024;

/// An ordered map that remembers where it found what was changed of late.
#[derive(Debug, Clone)]
pub(crate) struct ClientMap<T> {
    places: BTreeMap<ClientName, usize>,
    things: Vec<Option<Box<T>>>,
    /// Places that were given up.
    free: Vec<usize>,
    last: Option<Found>,
    /// Those before it, each where [`slot`] says; empty while there are few names.
    recent: Vec<Option<Found>>,
}

/// A name as it is held, and its place.
type Found = (ClientName, usize);

/// Where a name is remembered. Names differ in their last characters mostly.
fn slot(name: &ClientName) -> usize {
    /// An odd number without a pattern: by it, texts that are alike come to lie apart.
    const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
    let text = name.as_str().as_bytes();
    let end = text.iter().skip(text.len().saturating_sub(8)).fold(0, |end: u64, byte| end << 8 | u64::from(*byte));
    usize::try_from(end.wrapping_mul(SPREAD) >> 54).unwrap_or_default() % MAX_RECENT
}

impl<T> ClientMap<T> {
    pub(crate) const fn new() -> Self {
        Self { places: BTreeMap::new(), things: Vec::new(), free: Vec::new(), last: None, recent: Vec::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.places.len()
    }

    pub(crate) fn get(&self, name: &ClientName) -> Option<&T> {
        let place = match &self.last {
            Some((last, place)) if last == name => *place,
            _ => match self.recent(name) {
                Some((_, place)) => *place,
                None => *self.places.get(name)?,
            },
        };
        self.things.get(place)?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, name: &ClientName) -> Option<&mut T> {
        let place = self.find_and_cache(name)?.1;
        self.things.get_mut(place)?.as_deref_mut()
    }

    /// The name as it is held here, so that its text is there once.
    pub(crate) fn intern(&mut self, name: &ClientName) -> Option<&ClientName> {
        self.find_and_cache(name).map(|(name, _)| name)
    }

    /// From here on this one is found at once, until another one is changed.
    fn find_and_cache(&mut self, name: &ClientName) -> Option<(&ClientName, usize)> {
        if self.last.as_ref().is_none_or(|(last, _)| last != name) {
            let found = match self.recent(name) {
                Some(found) => found.clone(),
                None => {
                    let (held, place) = self.places.get_key_value(name)?;
                    let found = (held.clone(), *place);
                    self.remember(found.clone());
                    found
                }
            };
            self.last = Some(found);
        }
        self.last.as_ref().map(|(name, place)| (name, *place))
    }

    fn recent(&self, name: &ClientName) -> Option<&Found> {
        if self.recent.is_empty() {
            return None;
        }
        self.recent.get(slot(name))?.as_ref().filter(|(recent, _)| recent == name)
    }

    fn remember(&mut self, found: Found) {
        if self.recent.is_empty() && self.places.len() > FEW {
            self.recent.resize(MAX_RECENT, None);
        }
        if let Some(place) = self.recent.get_mut(slot(&found.0)) {
            *place = Some(found);
        }
    }

    /// Puts a thing in its place, and gives what was there before.
    pub(crate) fn insert(&mut self, name: ClientName, thing: T) -> Option<Box<T>> {
        let next = self.free.last().copied().unwrap_or(self.things.len());
        let place = *self.places.entry(name).or_insert(next);
        if place == next {
            self.free.pop();
        }
        if place == self.things.len() {
            self.things.push(None);
        }
        self.things.get_mut(place)?.replace(Box::new(thing))
    }

    pub(crate) fn remove(&mut self, name: &ClientName) -> Option<Box<T>> {
        let place = self.places.remove(name)?;
        self.last = None;
        self.recent.get_mut(slot(name)).into_iter().for_each(|recent| *recent = None);
        self.free.push(place);
        self.things.get_mut(place)?.take()
    }

    /// In the order of names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ClientName, &T)> {
        self.places.iter().filter_map(|(name, place)| Some((name, self.things.get(*place)?.as_deref()?)))
    }

    /// All names, in their order.
    pub(crate) fn names(&self) -> impl Iterator<Item = &ClientName> {
        self.places.keys()
    }

    /// The names in a range, each with its place.
    pub(crate) fn range<N, R>(&self, range: R) -> btree_map::Range<'_, ClientName, usize>
    where
        ClientName: Borrow<N>,
        N: Ord + ?Sized,
        R: RangeBounds<N>,
    {
        self.places.range(range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> ClientName {
        text.parse().unwrap()
    }

    #[test]
    fn what_was_found_last_is_forgotten_with_it_and_its_place_is_used_again() {
        let mut things = ClientMap::new();
        assert_eq!(things.insert(name("b"), 1), None);
        assert_eq!(things.insert(name("a"), 2), None);
        assert_eq!(things.get_mut(&name("b")), Some(&mut 1));
        assert_eq!(things.remove(&name("b")), Some(Box::new(1)));
        assert_eq!(things.get(&name("b")), None);
        assert_eq!(things.get_mut(&name("b")), None);
        assert_eq!(things.remove(&name("b")), None);
        assert_eq!(things.insert(name("c"), 3), None);
        assert_eq!(things.insert(name("c"), 4), Some(Box::new(3)));
        assert_eq!(things.insert(name("d"), 5), None);
        assert_eq!(things.things.len(), 3);
        assert!(things.iter().eq([(&name("a"), &2), (&name("c"), &4), (&name("d"), &5)]));
        assert!(things.range(name("b")..).map(|(name, _)| name).eq([&name("c"), &name("d")]));
        assert_eq!(things.len(), 3);
    }

    #[test]
    fn each_of_many_is_found_again_and_none_that_is_gone() {
        let names: Vec<_> = (0..2 * MAX_RECENT).map(|n| name(&format!("sink.{n}"))).collect();
        let alike = [name("a.12345678"), name("b.12345678")];
        assert_eq!(slot(&alike[0]), slot(&alike[1]));
        let mut things = ClientMap::new();
        for (n, name) in names.iter().chain(&alike).enumerate() {
            assert_eq!(things.insert(name.clone(), n), None);
        }
        for _ in 0..2 {
            for (n, name) in names.iter().chain(&alike).enumerate() {
                assert_eq!((things.get(name).copied(), things.get_mut(name).copied()), (Some(n), Some(n)), "{name}");
            }
        }
        assert!(things.recent(&names[2 * MAX_RECENT - 1]).is_some(), "it is remembered");
        for (n, gone) in names.iter().enumerate() {
            assert_eq!(things.remove(gone), Some(Box::new(n)));
            assert_eq!(things.insert(name(&format!("new.{n}")), n + 1), None);
            assert!(things.get(gone).is_none() && things.get_mut(gone).is_none(), "{gone}");
        }
        assert_eq!(things.get(&alike[0]), Some(&(2 * MAX_RECENT)));
    }
}

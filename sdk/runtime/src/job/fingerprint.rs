//! Recognizes records when a source returns them a second time, by [`Source::record_id`](super::Source::record_id).

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

/// The hashed ids of the first records of a batch. They are never stored.
#[derive(Clone, Default)]
pub(super) struct Fingerprints(Arc<Vec<Option<u64>>>);

impl Fingerprints {
    pub(super) fn new(ids: &[Option<String>]) -> Self {
        Self(Arc::new(ids.iter().map(|id| id.as_deref().map(hash)).collect()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds those of the records from index `at` on.
    pub(super) fn append(&mut self, at: usize, more: &Self) {
        if more.is_empty() {
            return;
        }
        let own = Arc::make_mut(&mut self.0);
        own.resize(at, None);
        own.extend(more.0.iter());
    }

    /// Whether `again` holds the `count` records from index `first` on. A record that had no id matches any other.
    pub(super) fn matches(&self, first: usize, count: usize, again: &Self) -> bool {
        let mut known = self.0.iter().skip(first).take(count).enumerate();
        known.all(|(index, known)| known.is_none() || again.0.get(index) == Some(known))
    }
}

fn hash(id: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One id per character; `_` is a record without one.
    fn of(ids: &str) -> Fingerprints {
        Fingerprints::new(&Vec::from_iter(ids.chars().map(|id| (id != '_').then(|| id.to_string()))))
    }

    #[test]
    fn each_record_with_an_id_must_return_at_its_index() {
        let mut known = of("a");
        known.append(2, &of("cd"));
        assert!(known.matches(0, 4, &of("axcd")));
        assert!(known.matches(1, 2, &of("_c")));
        assert!(!known.matches(2, 2, &of("dc")));
        assert!(!known.matches(2, 2, &of("c")));
    }
}

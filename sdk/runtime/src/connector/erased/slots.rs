//! Lists of records that are taken out and returned by index, without their type.

use super::Batch;

/// Each slot holds the records of one input. There are as many slots as the highest index needs.
#[derive(Default)]
pub(crate) struct Slots(Option<Box<dyn Store>>);

/// Where the next records of a batch go.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Portion {
    /// `None` drops them.
    pub(crate) slot: Option<usize>,
    pub(crate) count: usize,
}

trait Store: Send {
    fn put(&mut self, portions: &mut dyn Iterator<Item = Portion>, batches: Vec<Batch>);
    fn take(&mut self, slots: &mut dyn Iterator<Item = usize>) -> Batch;
}

/// Most inputs have one output, which needs no allocation.
enum Slot<R> {
    One(R),
    Many(Vec<R>),
}

impl<R> Slot<R> {
    const EMPTY: Self = Self::Many(Vec::new());

    fn fill(records: &mut impl Iterator<Item = R>, count: usize) -> Self {
        if count == 1 {
            return records.next().map_or(Self::EMPTY, Self::One);
        }
        let mut many = Vec::with_capacity(count);
        many.extend(records.take(count));
        Self::Many(many)
    }
}

impl<R: Send + 'static> Store for Vec<Slot<R>> {
    fn put(&mut self, portions: &mut dyn Iterator<Item = Portion>, batches: Vec<Batch>) {
        self.reserve(portions.size_hint().0.saturating_sub(self.len()));
        let mut records = batches.into_iter().flat_map(Batch::into_vec::<R>);
        for Portion { slot, count } in portions {
            let filled = Slot::fill(&mut records, count);
            let Some(index) = slot else { continue };
            while self.len() < index {
                self.push(Slot::EMPTY);
            }
            match self.get_mut(index) {
                Some(slot) => *slot = filled,
                None => self.push(filled),
            }
        }
    }

    fn take(&mut self, slots: &mut dyn Iterator<Item = usize>) -> Batch {
        let mut records = Vec::with_capacity(slots.size_hint().0);
        for index in slots {
            match self.get_mut(index).map(|slot| std::mem::replace(slot, Slot::EMPTY)) {
                Some(Slot::One(record)) => records.push(record),
                Some(Slot::Many(mut many)) => records.append(&mut many),
                None => {}
            }
        }
        Batch::new(records)
    }
}

impl Slots {
    pub(super) fn of<R: Send + 'static>() -> Self {
        Self(Some(Box::new(Vec::<Slot<R>>::new())))
    }

    /// Distributes the records of the batches in order, and drops what their slots held.
    pub(crate) fn put(&mut self, portions: impl IntoIterator<Item = Portion>, batches: Vec<Batch>) {
        if self.0.is_none() {
            self.0 = batches.iter().find_map(|batch| batch.new_slots().0);
        }
        if let Some(store) = &mut self.0 {
            store.put(&mut portions.into_iter(), batches);
        }
    }

    /// Removes the records of these slots, in order.
    pub(crate) fn take(&mut self, slots: impl IntoIterator<Item = usize>) -> Batch {
        self.0.as_mut().map(|store| store.take(&mut slots.into_iter())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_taken_once_from_the_slots_where_they_were_put() {
        let portions = |list: &[_]| list.iter().map(|&(slot, count)| Portion { slot, count }).collect::<Vec<_>>();
        let mut slots = Slots::default();
        assert!(slots.take(0..2).is_empty());
        let batches = vec![Batch::default(), Batch::new(vec!['a']), Batch::new(vec!['b', 'c', 'd', 'e'])];
        slots.put(portions(&[(Some(4), 2), (None, 1), (Some(0), 1), (Some(2), 1)]), batches);
        slots.put(portions(&[(Some(2), 0)]), Vec::new());
        assert_eq!(slots.take([4, 0]).into_vec::<char>(), ['a', 'b', 'd']);
        assert!(slots.take(0..6).is_empty());
    }
}

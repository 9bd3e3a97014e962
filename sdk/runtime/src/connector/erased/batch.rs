//! A list of records without their type.

use std::{any::Any, mem};

use super::{Slots, matched, typed};
use crate::connector::EncodedBlock;

/// A `Vec` of one record type. The default is empty, and takes the type of its first records.
#[derive(Default)]
pub(crate) struct Batch(Option<Box<dyn Records>>);

trait Records: Any + Send {
    fn len(&self) -> usize;
    fn record_bytes(&self) -> usize;
    fn get(&self, index: usize) -> Option<&dyn Any>;
    fn truncate(&mut self, len: usize);
    fn split_off(&mut self, at: usize) -> Batch;
    fn append(&mut self, other: &mut Batch);
    fn shrink(&mut self);
    fn new_slots(&self) -> Slots;
}

impl<R: Send + 'static> Records for Vec<R> {
    fn len(&self) -> usize {
        Vec::len(self)
    }

    fn record_bytes(&self) -> usize {
        size_of::<R>()
    }

    fn get(&self, index: usize) -> Option<&dyn Any> {
        Some(self.as_slice().get(index)?)
    }

    fn truncate(&mut self, len: usize) {
        Vec::truncate(self, len);
    }

    fn split_off(&mut self, at: usize) -> Batch {
        Batch::new(Vec::split_off(self, at))
    }

    fn append(&mut self, other: &mut Batch) {
        Vec::append(self, other.as_vec());
    }

    fn shrink(&mut self) {
        if self.capacity() > Vec::len(self) + Vec::len(self) / 4 {
            self.shrink_to_fit();
        }
    }

    fn new_slots(&self) -> Slots {
        Slots::of::<R>()
    }
}

/// Records that only their sink can read. Any access to a single one is a bug, for which `matched(None)` panics.
struct Encoded(Vec<EncodedBlock>);

impl Records for Encoded {
    fn len(&self) -> usize {
        self.0.iter().map(EncodedBlock::records).sum()
    }

    fn record_bytes(&self) -> usize {
        0
    }

    fn get(&self, _: usize) -> Option<&dyn Any> {
        matched(None)
    }

    fn truncate(&mut self, _: usize) {
        matched(None)
    }

    fn split_off(&mut self, _: usize) -> Batch {
        matched(None)
    }

    fn append(&mut self, _: &mut Batch) {
        matched(None)
    }

    fn shrink(&mut self) {}

    fn new_slots(&self) -> Slots {
        matched(None)
    }
}

impl Batch {
    /// A batch that can only be counted and staged.
    pub(crate) fn of_blocks(mut blocks: Vec<EncodedBlock>) -> Self {
        blocks.retain(|block| block.records() > 0);
        if blocks.is_empty() { Self::default() } else { Self(Some(Box::new(Encoded(blocks)))) }
    }

    pub(crate) fn blocks(&self) -> Option<&[EncodedBlock]> {
        let records: &dyn Any = self.0.as_deref()?;
        records.downcast_ref::<Encoded>().map(|encoded| encoded.0.as_slice())
    }

    pub(crate) fn new<R: Send + 'static>(records: Vec<R>) -> Self {
        Self(Some(Box::new(records)))
    }

    pub(crate) fn as_slice<R: 'static>(&self) -> &[R] {
        match &self.0 {
            Some(records) => typed::<Vec<R>>(&**records),
            None => &[],
        }
    }

    pub(crate) fn as_vec<R: Send + 'static>(&mut self) -> &mut Vec<R> {
        let records: &mut dyn Any = &mut **self.0.get_or_insert_with(|| Box::new(Vec::<R>::new()));
        matched(records.downcast_mut())
    }

    pub(crate) fn into_vec<R: Send + 'static>(mut self) -> Vec<R> {
        mem::take(self.as_vec())
    }

    /// `None` if the records have another type.
    pub(crate) fn downcast<R: Send + 'static>(self) -> Option<Vec<R>> {
        let records: Box<dyn Any> = self.0?;
        records.downcast().ok().map(|records| *records)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |records| records.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn record_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |records| records.record_bytes())
    }

    pub(crate) fn shallow_bytes(&self) -> usize {
        self.len() * self.record_bytes()
    }

    pub(crate) fn get(&self, index: usize) -> Option<&dyn Any> {
        self.0.as_ref()?.get(index)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &dyn Any> {
        (0..).map_while(|index| self.get(index))
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        if let Some(records) = &mut self.0 {
            records.truncate(len);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.truncate(0);
    }

    /// Removes and returns the records from `at` on. There are none if `at` is past the end.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        let at = at.min(self.len());
        self.0.as_mut().map(|records| records.split_off(at)).unwrap_or_default()
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        match &mut self.0 {
            Some(records) if records.len() > 0 => records.append(&mut other),
            _ => *self = other,
        }
    }

    /// Removes as many batches of exactly `size` records as there are, in order. The remainder stays.
    pub(crate) fn take_chunks(&mut self, size: usize) -> Vec<Self> {
        let count = self.len() / size;
        if count == 0 {
            return Vec::new();
        }
        let remainder = self.split_off(count * size);
        let mut chunks: Vec<_> = (1..count).rev().map(|chunk| self.split_off(chunk * size)).collect();
        chunks.push(mem::replace(self, remainder));
        chunks.reverse();
        chunks
    }

    pub(crate) fn shrink(&mut self) {
        if let Some(records) = &mut self.0 {
            records.shrink();
        }
    }

    pub(super) fn new_slots(&self) -> Slots {
        self.0.as_ref().map(|records| records.new_slots()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_and_their_remainder_hold_every_record_in_order() {
        for len in 0..10_usize {
            for size in 1..5 {
                let all: Vec<_> = (0..len).collect();
                let mut batch = Batch::new(all.clone());
                let chunks: Vec<Vec<usize>> = batch.take_chunks(size).into_iter().map(Batch::into_vec).collect();
                assert_eq!(chunks, all.chunks_exact(size).collect::<Vec<_>>());
                assert_eq!(batch.as_slice::<usize>(), all.chunks_exact(size).remainder());
            }
        }
    }

    #[test]
    fn an_empty_batch_combines_with_any_type() {
        let mut batch = Batch::default();
        assert!(batch.split_off(3).is_empty());
        batch.append(Batch::new(vec!["a", "b"]));
        batch.append(Batch::default());
        assert!(batch.split_off(3).is_empty());
        assert_eq!(batch.into_vec::<&str>(), ["a", "b"]);
    }

    #[test]
    #[should_panic(expected = "a connector of another type")]
    fn records_of_another_type_are_not_dropped_silently() {
        Batch::new(vec![1_u8]).append(Batch::new(vec!["a"]));
    }
}

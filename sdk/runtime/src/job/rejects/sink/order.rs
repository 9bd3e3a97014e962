//! Keeps dead letters in the order of their inputs. No I/O.
//!
//! A sink may stage a batch without the records that it rejects. Their letters arrive first in the next batches, so
//! each gets a vacant place among the letters that its own batch already had.

use std::collections::VecDeque;

pub(super) struct InputOrder<L> {
    places: VecDeque<Option<L>>,
}

impl<L> Default for InputOrder<L> {
    fn default() -> Self {
        Self { places: VecDeque::new() }
    }
}

impl<L> InputOrder<L> {
    /// Adds a batch's letters, each with its index in the batch. `left_out` has those of its rejected records,
    /// ascending.
    pub(super) fn add(&mut self, mut letters: impl Iterator<Item = (usize, L)>, left_out: &[usize]) {
        for (place, (_, letter)) in self.places.iter_mut().filter(|place| place.is_none()).zip(&mut letters) {
            *place = Some(letter);
        }
        let mut left_out = left_out.iter().peekable();
        for (index, letter) in letters {
            while left_out.next_if(|rejected| **rejected < index).is_some() {
                self.places.push_back(None);
            }
            self.places.push_back(Some(letter));
        }
        self.places.extend(left_out.map(|_| None));
    }

    /// Removes the letters before the first vacant place.
    pub(super) fn take_ready(&mut self) -> Vec<L> {
        let ready = self.places.iter().take_while(|place| place.is_some()).count();
        self.places.drain(..ready).flatten().collect()
    }

    pub(super) fn take_all(&mut self) -> Vec<L> {
        self.places.drain(..).flatten().collect()
    }
}

/// Turns ascending indexes among a batch's outputs into indexes in the whole batch, which has letters at `letters`.
pub(super) fn to_batch_indexes<'a>(outputs: impl Iterator<Item = &'a mut usize>, letters: &[usize]) {
    let mut letters_before = 0;
    for index in outputs {
        while letters.get(letters_before).is_some_and(|letter| *letter <= index.saturating_add(letters_before)) {
            letters_before += 1;
        }
        *index = index.saturating_add(letters_before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_letters_of_left_out_records_take_their_places() {
        let mut order = InputOrder::default();
        order.add([(0, 'a'), (3, 'c'), (9, 'f')].into_iter(), &[1, 4, 5, 11]);
        assert_eq!(order.take_ready(), ['a']);
        order.add([(0, 'b'), (1, 'd')].into_iter(), &[]);
        assert_eq!(order.take_ready(), ['b', 'c', 'd']);
        order.add([(0, 'e'), (1, 'g'), (3, 'i')].into_iter(), &[2]);
        assert_eq!(order.take_ready(), ['e', 'f', 'g']);
        assert_eq!(order.take_all(), ['i']);
    }

    #[test]
    fn an_index_steps_over_the_letters_before_it() {
        let mut outputs = [0, 1, 2, 4];
        to_batch_indexes(outputs.iter_mut(), &[0, 2, 3, 7]);
        assert_eq!(outputs, [1, 4, 5, 8]);
    }
}

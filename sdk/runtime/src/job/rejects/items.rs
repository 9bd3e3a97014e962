//! Operations on a batch of [`Item`]s, each a value or its dead letter, for code that does not know the value's type.

use std::any::Any;

use crate::{
    connector::{
        erased::{Batch, typed},
        letter::{DeadLetter, Item},
    },
    job::step::EmittedBatch,
};

/// Returns the dead letters of a batch with their indexes, in order.
pub(in crate::job) type FindLetters = fn(&Batch) -> Vec<(usize, &DeadLetter)>;

#[derive(Clone, Copy)]
pub(in crate::job) struct ItemType {
    pub(in crate::job) find_letters: FindLetters,
    pub(in crate::job) from_letter: fn(DeadLetter) -> Batch,
    pub(super) letter_at: fn(&mut Batch, usize) -> Option<&mut DeadLetter>,
    pub(super) view: fn(&dyn Any) -> Result<&dyn Any, &DeadLetter>,
    pub(super) split: fn(&mut Batch, &mut Parts),
    pub(super) join: fn(&mut Parts, &mut Batch),
}

/// A batch of items while it is split. The buffers are reused.
#[derive(Default)]
pub(super) struct Parts {
    pub(super) outputs: Batch,
    pub(super) letters: Vec<DeadLetter>,
    /// The index of each letter in the whole batch.
    pub(super) indexes: Vec<usize>,
}

impl ItemType {
    pub(super) fn of<V: Send + 'static>() -> Self {
        Self {
            find_letters: find_letters::<V>,
            from_letter: |letter| Batch::new::<Item<V>>(vec![Err(Box::new(letter))]),
            letter_at: letter_at::<V>,
            view: |item| match typed::<Item<V>>(item) {
                Ok(value) => Ok(value),
                Err(letter) => Err(letter),
            },
            split: split::<V>,
            join: join::<V>,
        }
    }

    /// Drops the dead letters.
    pub(in crate::job) fn outputs(self, mut items: Batch) -> Batch {
        let mut parts = Parts::default();
        (self.split)(&mut items, &mut parts);
        parts.outputs
    }
}

fn find_letters<V: 'static>(items: &Batch) -> Vec<(usize, &DeadLetter)> {
    let mut letters = Vec::new();
    for (index, item) in items.as_slice::<Item<V>>().iter().enumerate() {
        if let Err(letter) = item {
            letters.push((index, &**letter));
        }
    }
    letters
}

fn letter_at<V: Send + 'static>(items: &mut Batch, index: usize) -> Option<&mut DeadLetter> {
    items.as_vec::<Item<V>>().get_mut(index)?.as_mut().err().map(|letter| &mut **letter)
}

fn split<V: Send + 'static>(items: &mut Batch, parts: &mut Parts) {
    let outputs = parts.outputs.as_vec::<V>();
    outputs.clear();
    parts.letters.clear();
    parts.indexes.clear();
    for (index, item) in items.as_vec::<Item<V>>().drain(..).enumerate() {
        match item {
            Ok(output) => outputs.push(output),
            Err(letter) => {
                parts.letters.push(*letter);
                parts.indexes.push(index);
            }
        }
    }
}

fn join<V: Send + 'static>(parts: &mut Parts, items: &mut Batch) {
    let items = items.as_vec::<Item<V>>();
    let mut outputs = parts.outputs.as_vec::<V>().drain(..).map(Ok);
    for (index, letter) in parts.indexes.iter().zip(parts.letters.drain(..)) {
        items.extend(outputs.by_ref().take(index - items.len()));
        items.push(Err(Box::new(letter)));
    }
    items.extend(outputs);
}

/// An input that is unreadable, or that a step has rejected.
pub(in crate::job) struct RejectedInput<'a> {
    pub(in crate::job) index: usize,
    pub(in crate::job) reason: String,
    /// The last dead letter among its outputs.
    pub(super) letter: Option<&'a DeadLetter>,
}

/// `emitted.counts` has the number of outputs of each input, and so maps each letter to its input.
pub(in crate::job) fn rejected_inputs(emitted: &EmittedBatch, find_letters: FindLetters) -> Vec<RejectedInput<'_>> {
    let mut letters = find_letters(&emitted.records).into_iter().peekable();
    let mut rejected = Vec::new();
    let mut end = 0;
    for (index, count) in emitted.counts.iter().enumerate() {
        end += count;
        let letter = std::iter::from_fn(|| letters.next_if(|(at, _)| *at < end)).last().map(|(_, letter)| letter);
        let reason = letter.map(|letter| letter.reason.clone());
        if let Some(reason) = reason.or_else(|| emitted.failures.get(&index).map(ToString::to_string)) {
            rejected.push(RejectedInput { index, reason, letter });
        }
    }
    rejected
}

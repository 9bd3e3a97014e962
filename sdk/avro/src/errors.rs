//! Counts the errors that a type raises while it is deserialized, including those that it then discards.

use std::cell::Cell;

use serde::de::Unexpected;

#[derive(Clone, Copy, Default)]
pub(super) struct Errors {
    pub(super) all: u32,
    /// Those for a value of the wrong type. They include the next two.
    pub(super) wrong_types: u32,
    pub(super) rejected_options: u32,
    pub(super) rejected_bytes: u32,
}

thread_local! {
    /// serde creates errors without access to the deserializer.
    static COUNTED: Cell<Errors> = Cell::default();
}

/// `found` is the value, if its type was wrong.
pub(super) fn count(found: Option<Unexpected<'_>>) {
    let mut errors = COUNTED.get();
    errors.all = errors.all.saturating_add(1);
    errors.wrong_types = errors.wrong_types.saturating_add(found.is_some().into());
    errors.rejected_options = errors.rejected_options.saturating_add((found == Some(Unexpected::Option)).into());
    errors.rejected_bytes = errors.rejected_bytes.saturating_add(matches!(found, Some(Unexpected::Bytes(_))).into());
    COUNTED.set(errors);
}

#[inline]
pub(super) fn counting<T>(deserialize: impl FnOnce() -> T) -> (T, Errors) {
    let outer = COUNTED.take();
    (deserialize(), COUNTED.replace(outer))
}

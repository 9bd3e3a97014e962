//! Counts the errors that a type raises while it is deserialized, including those that it then discards.

use std::cell::Cell;

use serde::de::Unexpected;

#[derive(Clone, Copy, Default)]
pub(super) struct Errors {
    pub(super) all: u32,
    /// Those for a value of the wrong type. They include the next two.
    pub(super) of_types: u32,
    pub(super) of_options: u32,
    pub(super) of_bytes: u32,
}

thread_local! {
    /// serde creates errors without access to the deserializer.
    static COUNTED: Cell<Errors> = Cell::default();
}

/// `found` is the value, if its type was wrong.
pub(super) fn count(found: Option<Unexpected<'_>>) {
    let Errors { all, of_types, of_options, of_bytes } = COUNTED.get();
    COUNTED.set(Errors {
        all: all.saturating_add(1),
        of_types: of_types.saturating_add(found.is_some().into()),
        of_options: of_options.saturating_add((found == Some(Unexpected::Option)).into()),
        of_bytes: of_bytes.saturating_add(matches!(found, Some(Unexpected::Bytes(_))).into()),
    });
}

#[inline]
pub(super) fn counting<T>(deserialize: impl FnOnce() -> T) -> (T, Errors) {
    let outer = COUNTED.take();
    (deserialize(), COUNTED.replace(outer))
}

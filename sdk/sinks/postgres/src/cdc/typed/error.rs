//! An error that shows whether a Rust string has met a probe, even if an untagged enum discards it.

use std::{cell::Cell, fmt::Display};

use serde::de::{Expected, Unexpected};

thread_local! {
    /// serde creates errors without access to the deserializer.
    static HAS_MET_STRING: Cell<bool> = const { Cell::new(false) };
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(in crate::cdc) struct Error(#[from] serde_json::Error);

impl serde::de::Error for Error {
    fn custom<T: Display>(why: T) -> Self {
        Self(serde_json::Error::custom(why))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        if found == Unexpected::Option && expected.to_string() == "a string" {
            HAS_MET_STRING.set(true);
        }
        Self(serde_json::Error::invalid_type(found, expected))
    }
}

/// Also returns whether a Rust string has rejected a `Some`.
pub(super) fn probing<T>(deserialize: impl FnOnce() -> T) -> (T, bool) {
    HAS_MET_STRING.set(false);
    (deserialize(), HAS_MET_STRING.get())
}

//! Finds out which numbers a type takes as text.
//!
//! serde buffers the fields of flattened structs and tagged enums before it knows their types. A decimal among them
//! needs text and a float needs a number, so only trying both reveals which is which.

use std::cell::Cell;

use serde::de::Error;

/// Each number takes one more attempt.
const MAX_NUMBERS: u32 = u64::BITS;

/// The presentation of a record's numbers that an `f64` would change, in the order of their appearance.
#[derive(Debug, Default)]
pub struct LongNumbers {
    /// One bit per number, set if it is passed as a number instead of as text.
    as_number: u64,
    seen: Cell<u32>,
}

impl LongNumbers {
    /// Whether to pass the next such number as text.
    pub fn next_is_text(&self) -> bool {
        let index = self.seen.replace(self.seen.get().saturating_add(1));
        self.as_number >> index.min(MAX_NUMBERS - 1) & 1 == 0
    }

    /// Whether the record has had such a number.
    pub fn has_any(&self) -> bool {
        self.seen.get() > 0
    }
}

/// Deserializes a record, with each of its long numbers as text unless the type needs a number there.
///
/// # Errors
/// The type accepts neither.
#[inline]
pub fn with_long_numbers<T, E: Error>(attempt: impl Fn(&LongNumbers) -> Result<T, E>) -> Result<T, E> {
    let as_text = LongNumbers::default();
    match attempt(&as_text) {
        Err(_) if as_text.has_any() => search_presentations(&attempt),
        result => result,
    }
}

#[cold]
/// Starts with all long numbers as numbers, and then changes each to text if the type still accepts the record.
fn search_presentations<T, E: Error>(attempt: &dyn Fn(&LongNumbers) -> Result<T, E>) -> Result<T, E> {
    let mut best = LongNumbers { as_number: u64::MAX, seen: Cell::new(0) };
    let mut value = attempt(&best)?;
    let count = best.seen.get();
    if count > MAX_NUMBERS {
        return Err(E::custom(format_args!(
            "more than {MAX_NUMBERS} long numbers are in flattened structs or tagged enums; move them to ordinary \
             fields"
        )));
    }
    for index in 0..count {
        let candidate = LongNumbers { as_number: best.as_number & !(1 << index), seen: Cell::new(0) };
        if let Ok(exact) = attempt(&candidate) {
            value = exact;
            best = candidate;
        }
    }
    Ok(value)
}

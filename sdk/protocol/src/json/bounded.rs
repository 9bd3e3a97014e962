//! Stops parsing at a limit. A parsed value can be a hundred times larger than its JSON, so a later check is too late.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{Error, SeqAccess, Visitor},
};

/// Starts the message of an error that is reported as too large rather than malformed. Serde's errors carry only text.
pub(crate) const TOO_LARGE: &str = "too large: ";

/// Deserializes an array, and fails with `error` at the first item beyond `max_items`.
pub(crate) fn bounded_vec<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
    max_items: usize,
    error: &dyn fmt::Display,
) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_seq(BoundedVisitor { max_items, error, item: PhantomData })
}

struct BoundedVisitor<'a, T> {
    max_items: usize,
    error: &'a dyn fmt::Display,
    item: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for BoundedVisitor<'_, T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = items.next_element()? {
            if values.len() == self.max_items {
                return Err(A::Error::custom(self.error));
            }
            values.push(value);
        }
        Ok(values)
    }
}

//! Finds the reading of a datum that its Rust type needs.
//!
//! serde hides the field types of flattened structs and of tagged or untagged enums. They show only in what the type accepts.

use serde::de::DeserializeOwned;

use super::{
    NodeSet, Problem, Schema,
    de::{Reading, read_with},
    input::{Documents, Fallbacks},
};

/// The value, and the nodes of the schema that it has used.
///
/// # Errors
/// The datum is damaged, or does not fit `T`.
#[inline]
pub fn read_datum<T: DeserializeOwned>(schema: &Schema, datum: &[u8]) -> Result<(T, NodeSet), Problem> {
    match read_with(schema, datum, Fallbacks::default()) {
        Ok(Reading { value, visited, doubtful: 0 }) => Ok((value, visited)),
        plain => search(plain, |fallbacks| read_with(schema, datum, fallbacks)).map(|read| (read.value, read.visited)),
    }
}

#[cold]
fn search<T>(
    plain: Result<Reading<T>, Problem>,
    read: impl Fn(Fallbacks) -> Result<Reading<T>, Problem>,
) -> Result<Reading<T>, Problem> {
    let retry = |choice: u8| {
        let texts = if choice & 2 == 0 { 0 } else { Documents::MAX };
        let fallbacks = Fallbacks { default_symbols: choice & 1 != 0, texts, stored_values: choice & 4 != 0, probe: 0 };
        Some((fallbacks, read(fallbacks).ok()?))
    };
    let (fallbacks, reading) = plain
        .map(|reading| (Fallbacks::default(), reading))
        .or_else(|problem| (1..8).find_map(retry).ok_or(problem))?;

    // Only a Rust string takes a document's text and rejects an object in its place.
    let mut texts = fallbacks.texts;
    for field in (0..Documents::BITS).map(|bit| 1 << bit).filter(|field| reading.doubtful & field != 0) {
        if read(Fallbacks { probe: field, ..fallbacks }).is_ok() {
            texts &= !field;
        } else if texts & field == 0 && read(Fallbacks { texts: fallbacks.texts | field, ..fallbacks }).is_ok() {
            texts |= field;
        }
    }
    if texts == fallbacks.texts { Ok(reading) } else { read(Fallbacks { texts, ..fallbacks }) }
}

//! Bounds the memory that a schema or a datum can need, and the text that an error can quote.

use ratified_protocol::{Escaped, shortened};

use super::Problem;

/// The schema of a table with 1,600 columns has about 20,000 JSON values. Each can take 600 bytes while it is parsed.
const MAX_SCHEMA_VALUES: usize = 200_000;
/// Each type has its own copy of its namespace.
pub(super) const MAX_NAME_BYTES: usize = 1000;

const BASE_BYTES: usize = 64 << 20;
const BYTES_PER_DATUM_BYTE: usize = 128;
const TOO_LARGE: &str =
    "the decoded value would exceed 64 MiB plus 128 times its size; read it into a struct, or split the record";

/// The estimated size of any value, of an entry in a map without its key, and of a map without its entries.
pub(super) const VALUE_BYTES: usize = 32;
pub(super) const ENTRY_BYTES: usize = 64;
pub(super) const MAP_BYTES: usize = 512;

const MAX_SHOWN_BYTES: usize = 1000;

/// How many more bytes a decoded value may take. A schema can turn a few bytes into any number of fields, names and
/// defaults.
#[derive(Clone, Copy)]
pub(super) struct Budget(usize);

impl Budget {
    pub(super) fn of(datum: &[u8]) -> Self {
        Self(datum.len().saturating_mul(BYTES_PER_DATUM_BYTE).saturating_add(BASE_BYTES))
    }

    #[inline]
    pub(super) fn spend(&mut self, bytes: usize) -> Result<(), Problem> {
        self.0 = self.0.checked_sub(bytes).ok_or_else(|| Problem::invalid(TOO_LARGE))?;
        Ok(())
    }
}

pub(super) fn is_too_large(problem: &Problem) -> bool {
    matches!(problem, Problem::Invalid(why) if why.ends_with(TOO_LARGE))
}

/// Rejects the JSON texts of a schema before they are parsed, if they have too many values.
pub(super) fn check_schema(texts: &[&str]) -> Result<(), String> {
    let count: usize = texts.iter().copied().map(count_values).sum();
    if count <= MAX_SCHEMA_VALUES {
        return Ok(());
    }
    Err(format!("it has {count} JSON values, and the limit is {MAX_SCHEMA_VALUES}; use a smaller schema"))
}

/// Each value but the outermost follows a bracket or a comma.
fn count_values(json: &str) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut bytes = json.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => {
                bytes.next();
            }
            b'"' => is_in_string = !is_in_string,
            b'[' | b'{' | b',' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Escapes a text, and omits the middle of a long one. An error's remedy is at its end.
pub(super) fn shown(text: &str) -> String {
    Escaped(&shortened(text, MAX_SHOWN_BYTES)).to_string()
}

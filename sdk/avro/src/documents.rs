//! Tells the text of a JSON document from a document that is a string.
//!
//! In a `serde_json::Value`, a string that holds an object or an array is written as that text. A document that is such a
//! string is read as the same `Value`, so a relay would change it. Once a sink of this process can write documents, the
//! reader rejects these. Until then it notes them, and the writer rejects them. If an earlier run has read one, the writer
//! rejects every string that could be one.

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use ratified_runtime::value::quoted;
use serde::de::IgnoredAny;

use super::{
    Problem, Schema,
    schema::{Node, Text},
};

const WORDS: usize = 1024;
const AMBIGUOUS: &str =
    "a serde_json::Value cannot tell a JSON string that holds JSON text from that text; use a String field";
/// This stops the job. The value may come from state, where no dead letter could recover it.
pub(super) const ALREADY_READ: &str = "a serde_json::Value is a string that holds JSON text, and the job has read a document \
                                       of that form; pass the document's text to the sink in a String field, from \
                                       Value::to_string";

static HAS_WRITER: AtomicBool = AtomicBool::new(false);

/// One bit for each string that was read. Strings may share a bit, which can only cause a needless rejection.
static READ: [AtomicU64; WORDS] = [const { AtomicU64::new(0) }; WORDS];

impl Schema {
    /// Tells the readers of this process that a sink writes with this schema. Call it when the sink opens.
    pub fn announce_writer(&self) {
        HAS_WRITER.fetch_or(self.has_documents(), Relaxed);
    }

    /// Whether it has a field of Debezium's `Json` type.
    pub fn has_documents(&self) -> bool {
        self.nodes.contains(&Node::String(Text::Json))
    }
}

/// Whether decoding this datum could change the [mark](quoted::mark). If so, decode it before a position passes it.
pub fn may_add_quoted_document(datum: &[u8]) -> bool {
    !HAS_WRITER.load(Relaxed) && !quoted::mark() && may_be_quoted(datum)
}

/// The first character of the string is a bracket, or an escape that may stand for one.
fn may_be_quoted(datum: &[u8]) -> bool {
    datum.windows(2).any(|pair| matches!(pair, [b'"', b'{' | b'[' | b'\\']))
}

fn bit_of(text: &str) -> Option<(&'static AtomicU64, u64)> {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(text);
    Some((READ.get((hash / 64) as usize % WORDS)?, 1 << (hash % 64)))
}

pub(super) fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn is_container(text: &str) -> bool {
    text.starts_with(['{', '[']) && is_json(text)
}

/// Call this for a document that is passed on as a value, and not as its text.
pub(super) fn check_read(document: &str) -> Result<(), Problem> {
    if document.trim_ascii_start().starts_with('"')
        && let Ok(content) = serde_json::from_str::<String>(document)
        && is_container(&content)
        && let Some((word, bit)) = bit_of(&content)
    {
        if HAS_WRITER.load(Relaxed) {
            return Err(Problem::invalid(AMBIGUOUS));
        }
        word.fetch_or(bit, Relaxed);
        quoted::note();
    }
    Ok(())
}

/// Whether a string in a `serde_json::Value` is the text of a document.
pub(super) fn is_document_text(text: &str) -> Result<bool, Problem> {
    if !is_container(text) {
        return Ok(false);
    }
    let is_noted = bit_of(text).is_some_and(|(word, bit)| word.load(Relaxed) & bit != 0);
    if is_noted || quoted::is_restored() { Err(Problem::Mismatch(ALREADY_READ.to_owned())) } else { Ok(true) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_quoted_document_is_found_without_decoding() {
        for document in [r#""{}""#, r#" "[1]""#, r#""\u007b}""#] {
            assert!(is_container(&serde_json::from_str::<String>(document).unwrap()));
            assert!(may_be_quoted(document.as_bytes()), "{document}");
        }
        assert!(!may_be_quoted(br#"{"a":{"b":["c"]}}"#));
    }
}

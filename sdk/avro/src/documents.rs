//! Tells the text of a JSON document from a quoted document, which is a JSON string whose content is JSON text.
//!
//! In a `serde_json::Value`, a string that holds an object or an array is written as that text. So is any JSON text from a
//! type that hides its `Value`. A relay would thus change a quoted document. Once a sink of this process can write
//! documents, the reader rejects the first kind. It notes all others, and the writer rejects them where it would change
//! them. If an earlier run has read one, the writer rejects every string that could be one.

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use ratified_runtime::value::quoted;
use serde::de::IgnoredAny;

use super::{
    Problem, Schema,
    schema::{Node, Text},
    tree::{JSON_STRING, OTHER_STRING},
};

const WORDS: usize = 1024;
const AMBIGUOUS: &str =
    "a serde_json::Value cannot tell a JSON string that holds JSON text from that text; use a String field";
/// This stops the job. The value may come from state, where no dead letter could recover it.
pub(super) const ALREADY_READ: &str = "the value may be a JSON string that holds JSON text, or that text; pass the document's \
                                       text to the sink in a String field, from Value::to_string. Skipping the input \
                                       would drop all its outputs";

static HAS_WRITER: AtomicBool = AtomicBool::new(false);

/// One bit for each string that was read. Strings may share a bit, which can only cause a needless rejection. Those
/// with an object or an array have the second half to themselves.
static READ: [AtomicU64; 2 * WORDS] = [const { AtomicU64::new(0) }; 2 * WORDS];

impl Schema {
    /// Tells the readers of this process that a sink writes with this schema. Call it when the sink opens.
    pub fn announce_writer(&self) {
        HAS_WRITER.fetch_or(self.nodes.contains(&Node::String(Text::Json)), Relaxed);
    }
}

fn bit_of(text: &str) -> Option<(&'static AtomicU64, u64)> {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(text);
    let half = WORDS * usize::from(is_container(text));
    Some((READ.get(half + (hash / 64) as usize % WORDS)?, 1 << (hash % 64)))
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn is_container(json: &str) -> bool {
    json.starts_with(['{', '['])
}

/// Call this for a document that is passed on as a value, and not as its text.
pub(super) fn check_read(document: &str) -> Result<(), Problem> {
    if document.trim_ascii_start().starts_with('"')
        && let Ok(content) = serde_json::from_str::<String>(document)
        && is_json(&content)
        && let Some((word, bit)) = bit_of(&content)
    {
        if is_container(&content) && HAS_WRITER.load(Relaxed) {
            return Err(Problem::invalid(AMBIGUOUS));
        }
        word.fetch_or(bit, Relaxed);
        quoted::note();
    }
    Ok(())
}

/// Whether a string with this innermost name is the text of a document.
pub(super) fn is_document_text(name: Option<&str>, text: &str) -> Result<bool, Problem> {
    if (name == Some(JSON_STRING) && !is_container(text)) || !is_json(text) {
        return Ok(false);
    }
    let is_noted = || bit_of(text).is_some_and(|(word, bit)| word.load(Relaxed) & bit != 0);
    if matches!(name, Some(JSON_STRING | OTHER_STRING)) && (quoted::is_restored() || is_noted()) {
        return Err(Problem::Mismatch(ALREADY_READ.to_owned()));
    }
    Ok(true)
}

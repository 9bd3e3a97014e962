//! The record that a dead-letter sink receives.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};

use crate::error::Cause;

const BASE64_PREFIX: &str = "base64:";

/// A value on its way to the sink, or the dead letter that replaces it.
pub(in crate::job) type Item<V> = Result<V, Box<DeadLetter>>;

/// An input that could not be read, or that the sink rejected. It serializes as three text fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeadLetter {
    /// Where the input is in the source.
    pub position: String,
    /// The original input. If that is not UTF-8, contains NUL or starts with `base64:`, this is `base64:` followed by
    /// its encoding.
    pub content: String,
    /// Why it was not written.
    pub reason: String,
    /// The line number, for an input from a file. Not serialized.
    #[serde(skip)]
    pub line: Option<u64>,
}

impl DeadLetter {
    /// Creates a dead letter. For an input that the sink rejected, the job replaces an empty position with the source's.
    pub fn new(position: impl Into<String>, content: impl AsRef<[u8]>, reason: impl Into<String>) -> Self {
        let content = match std::str::from_utf8(content.as_ref()) {
            Ok(text) if !text.contains('\0') && !text.starts_with(BASE64_PREFIX) => text.to_owned(),
            _ => format!("{BASE64_PREFIX}{}", STANDARD.encode(content)),
        };
        Self { position: escape_nul(&position.into()), content, reason: escape_nul(&reason.into()), line: None }
    }

    /// The original input, decoded if necessary.
    ///
    /// # Errors
    /// An [invalid record](Cause::invalid_record) if the text after `base64:` is not valid.
    pub fn bytes(&self) -> Result<Vec<u8>, Cause> {
        let Some(encoded) = self.content.strip_prefix(BASE64_PREFIX) else { return Ok(self.content.clone().into()) };
        STANDARD.decode(encoded).map_err(|error| Cause::invalid_record(format!("invalid base64 content: {error}")))
    }

    /// Sets the line number.
    #[must_use]
    pub fn with_line(mut self, line: u64) -> Self {
        self.line = Some(line);
        self
    }

    /// Sets the position, unless the source has.
    pub(in crate::job) fn or_position(mut self, position: &str) -> Self {
        if self.position.is_empty() {
            self.position = escape_nul(position);
        }
        self
    }
}

/// PostgreSQL cannot store NUL in text, and a rejected dead letter stops the job.
fn escape_nul(text: &str) -> String {
    text.replace('\0', "\\0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_content_is_kept_as_text_without_nul() {
        let contents: [&[u8]; 4] = [b"a,b", b"\xff", b"\0", b"base64:"];
        let stored = contents.map(|content| DeadLetter::new("", content, "").content);
        assert_eq!(stored, ["a,b", "base64:/w==", "base64:AA==", "base64:YmFzZTY0Og=="]);
        let json = serde_json::to_string(&DeadLetter::new("line 2", "x", "bad \0").with_line(2)).unwrap();
        assert_eq!(json, r#"{"position":"line 2","content":"x","reason":"bad \\0"}"#);
    }
}

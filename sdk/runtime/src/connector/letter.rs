//! The record that a dead-letter sink receives. A destination stores only three text fields, so the stored reason
//! also carries two optional JSON objects: `<cause> | letter: <details> | metadata: <metadata>`.

use std::{borrow::Cow, hash::Hasher as _};

use base64::{Engine, engine::general_purpose::STANDARD};
use ratified_protocol::{ClientName, Escaped, TxnId, beginning};
use serde::{Deserialize, Serialize, Serializer, de::IgnoredAny, ser::SerializeStruct as _};
use siphasher::sip::SipHasher13;

use crate::error::Cause;

const BASE64_PREFIX: &str = "base64:";
const METADATA_SEPARATOR: &str = " | metadata: ";
const DETAILS_SEPARATOR: &str = " | letter: ";
/// Ends the content of a letter that was shortened. It disappears when a user pastes the whole record.
const CUT_MARK: &str = " [shortened]";
/// Shortening stops at about this size.
const SHORTEST_BYTES: usize = 256;

/// A value on its way to the sink, or the dead letter that replaces it.
pub(crate) type Item<V> = Result<V, Box<DeadLetter>>;

/// Returns what [`JobSource::dead_letter`](crate::job::JobSource::dead_letter) would, with an empty reason, for the
/// record at an index of a batch. The job assumes that it occupies about as much memory as the batch has in the source.
pub type LetterMaker = Box<dyn Fn(usize) -> Option<DeadLetter> + Send + Sync>;

/// An input that could not be read, or that the sink rejected. It serializes as three text fields.
#[derive(Debug, Clone, Eq, Deserialize)]
#[non_exhaustive]
pub struct DeadLetter {
    /// Where the input is in the source.
    pub position: String,
    /// The original input. If that is not UTF-8, contains NUL or starts with `base64:`, this is `base64:` followed by
    /// its encoding.
    pub content: String,
    /// Why it was not written. For a dead-letter sink, any [metadata](Self::metadata) follows after ` | metadata: `.
    /// The serialized field is [`stored_reason`](Self::stored_reason).
    pub reason: String,
    /// The line number, for an input from a file. Not serialized.
    #[serde(skip)]
    pub line: Option<u64>,
    /// A JSON object that is not yet part of `reason`.
    #[serde(skip)]
    pub(crate) metadata: Option<String>,
    /// Empty in a letter that was read back, which has them in `reason`.
    #[serde(skip)]
    pub(crate) details: Box<Details>,
}

impl PartialEq for DeadLetter {
    fn eq(&self, other: &Self) -> bool {
        (&self.position, &self.content, &self.reason, self.line, &self.metadata)
            == (&other.position, &other.content, &other.reason, other.line, &other.metadata)
    }
}

impl Serialize for DeadLetter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("DeadLetter", 3)?;
        fields.serialize_field("position", &self.position)?;
        fields.serialize_field("content", &self.content)?;
        fields.serialize_field("reason", &self.stored_reason())?;
        fields.end()
    }
}

/// Makes a letter independent of its source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Details {
    /// A hash of the original input and its place. It survives edits, and an input that is read again has the same.
    pub(crate) id: String,
    /// The commit that wrote the letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) commit: Option<TxnId>,
    /// The job, for a sink that can otherwise tell it only from the commits that it has staged itself.
    #[serde(default, rename = "job", skip_serializing_if = "Option::is_none")]
    pub(crate) stored_job: Option<ClientName>,
    /// What the source needs to parse the content, such as a CSV header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) format: Option<serde_json::Value>,
    /// The content is incomplete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) shortened: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) without_metadata: bool,
    /// The job that writes the letter.
    #[serde(skip)]
    pub(crate) job: Option<ClientName>,
    /// Distinguishes the files that have had one name.
    #[serde(skip)]
    pub(crate) origin: u32,
    /// `skip` drops this output, because the job has no dead-letter sink.
    #[serde(skip)]
    pub(crate) is_dropped: bool,
    /// The program has marked the input with `never_reject`, so this letter stops the job.
    #[serde(skip)]
    pub(crate) is_forbidden: bool,
    /// The length of the reason without its metadata.
    #[serde(skip)]
    cause_bytes: usize,
}

impl DeadLetter {
    /// Creates a dead letter. The job replaces an empty position with the source's.
    pub fn new(position: impl Into<String>, content: impl AsRef<[u8]>, reason: impl Into<String>) -> Self {
        let content = match std::str::from_utf8(content.as_ref()) {
            Ok(text) if !text.contains('\0') && !text.starts_with(BASE64_PREFIX) => text.to_owned(),
            _ => format!("{BASE64_PREFIX}{}", STANDARD.encode(content)),
        };
        Self {
            position: escape_nul(&position.into()),
            content,
            reason: escape_nul(&reason.into()),
            line: None,
            metadata: None,
            details: Box::default(),
        }
    }

    /// The original input, decoded if necessary.
    ///
    /// # Errors
    /// An [invalid record](Cause::invalid_record) if the text after `base64:` is not valid.
    pub fn bytes(&self) -> Result<Vec<u8>, Cause> {
        let Some(encoded) = self.content.strip_prefix(BASE64_PREFIX) else { return Ok(self.content.clone().into()) };
        STANDARD.decode(encoded).map_err(|error| Cause::invalid_record(format!("invalid base64 content: {error}")))
    }

    /// Keeps the parts of an input other than its content, such as a message's key. They must serialize as a JSON
    /// object.
    #[must_use]
    pub fn with_metadata(mut self, metadata: &impl Serialize) -> Self {
        self.metadata = serde_json::to_string(metadata).ok().filter(|json| json.starts_with('{'));
        self
    }

    /// The metadata as a JSON object, also of a letter that was read back from a sink.
    pub fn metadata(&self) -> Option<&str> {
        self.metadata.as_deref().or_else(|| split_object(&self.reason, METADATA_SEPARATOR).1)
    }

    /// The reason with the details that `redrive` needs, as a JSON object after ` | letter: `. Store this if you
    /// convert letters to a record type of your own.
    pub fn stored_reason(&self) -> Cow<'_, str> {
        if self.details.commit.is_none() {
            return Cow::Borrowed(&self.reason);
        }
        let (cause, metadata) = self.reason.split_at_checked(self.details.cause_bytes).unwrap_or((&self.reason, ""));
        let details = serde_json::to_string(&self.details).unwrap_or_default();
        Cow::Owned([cause, DETAILS_SEPARATOR, &details, metadata].concat())
    }

    /// The name of the job that passes this letter to its sink. It is not serialized. If jobs share the sink, store it
    /// in a field `job`, so that `redrive` can tell their letters apart.
    pub fn job(&self) -> Option<&str> {
        self.details.job.as_ref().map(ClientName::as_str)
    }

    /// The reason without the details and the metadata that follow it in a dead-letter sink.
    pub fn cause(&self) -> &str {
        self.split_reason().0
    }

    pub(crate) fn why_forbidden(&self) -> String {
        const FORBIDDEN: &str = "was rejected, and never_reject forbids passing it";
        // The search for a failing input turns this error into a new letter, which must not be wrapped again.
        if self.reason.contains(FORBIDDEN) {
            return Escaped(&self.reason).to_string();
        }
        format!(
            "{} {FORBIDDEN}: {}. Correct the program or the destination, and run the job again",
            Escaped(&self.position),
            Escaped(&self.reason)
        )
    }

    fn split_reason(&self) -> (&str, Option<&str>) {
        split_object(split_object(&self.reason, METADATA_SEPARATOR).0, DETAILS_SEPARATOR)
    }

    /// The details of a letter that was read back from a sink. Letters of release 0.3.0 have none, and a conversion
    /// may have dropped them.
    pub(crate) fn stored_details(&self) -> Option<Details> {
        serde_json::from_str(self.split_reason().1?).ok()
    }

    /// Whether the letter was shortened, and has not been completed since.
    pub(crate) fn is_incomplete(&self) -> bool {
        let is_cut =
            |details: Details| details.without_metadata || (details.shortened && self.content.contains(CUT_MARK));
        self.stored_details().map_or_else(|| self.content.ends_with(CUT_MARK), is_cut)
    }

    fn ensure_id(&mut self) {
        if !self.details.id.is_empty() {
            return;
        }
        let mut hasher = SipHasher13::new();
        for part in [&self.position, &self.content].into_iter().chain(&self.metadata) {
            hasher.write(part.as_bytes());
            hasher.write(&[0]);
        }
        hasher.write(&self.details.origin.to_le_bytes());
        self.details.id = format!("{:016x}", hasher.finish());
    }

    /// Halves the largest part, for a sink that cannot hold the letter. Returns `false` if it is already short.
    pub(crate) fn shorten(&mut self) -> bool {
        let metadata = self.metadata.as_ref().map_or(0, String::len);
        let largest = self.content.len().max(self.reason.len()).max(metadata);
        if largest <= SHORTEST_BYTES {
            return false;
        }
        self.ensure_id();
        if largest == self.content.len() {
            self.content = beginning(&self.content, largest / 2).to_owned() + CUT_MARK;
            self.details.shortened = true;
        } else if largest == self.reason.len() {
            self.reason = beginning(&self.reason, largest / 2).to_owned();
        } else {
            self.metadata = None;
            self.details.without_metadata = true;
        }
        true
    }

    /// Sets the line number.
    #[must_use]
    pub fn with_line(mut self, line: u64) -> Self {
        self.line = Some(line);
        self
    }

    pub(crate) fn or_position(mut self, position: &str) -> Self {
        if self.position.is_empty() {
            self.position = escape_nul(position);
        }
        self
    }
}

/// Splits off a trailing JSON object. The text may quote the separator, but then more than one JSON value follows it.
fn split_object<'a>(text: &'a str, separator: &str) -> (&'a str, Option<&'a str>) {
    let is_object = |json: &str| json.starts_with('{') && serde_json::from_str::<IgnoredAny>(json).is_ok();
    let mut splits =
        text.match_indices(separator).filter_map(|(at, _)| text.get(..at).zip(text.get(at + separator.len()..)));
    splits.find(|(_, json)| is_object(json)).map_or((text, None), |(before, json)| (before, Some(json)))
}

/// PostgreSQL cannot store NUL in text, and a rejected dead letter stops the job.
fn escape_nul(text: &str) -> String {
    text.replace('\0', "\\0")
}

/// The format that a built-in source stores in its [`DeadLetter`]s.
pub trait DeadLetterExt: Sized {
    /// Keeps what the source needs to parse the content.
    #[must_use]
    fn with_format(self, format: Option<serde_json::Value>) -> Self;

    /// Distinguishes the files that have had one name, so that their letters get different ids.
    #[must_use]
    fn with_origin(self, origin: u32) -> Self;

    /// Declares that the source has cut the content.
    #[must_use]
    fn with_shortened(self, is_shortened: bool) -> Self;

    /// The letter as this commit writes it. Everything is in the three columns of existing destinations.
    #[must_use]
    fn stored(&self, commit: TxnId) -> Self;

    /// The format, also of a letter that was read back from a sink.
    fn format(&self) -> Option<serde_json::Value>;
}

impl DeadLetterExt for DeadLetter {
    fn with_format(mut self, format: Option<serde_json::Value>) -> Self {
        self.details.format = format;
        self
    }

    fn with_origin(mut self, origin: u32) -> Self {
        self.details.origin = origin;
        self
    }

    fn with_shortened(mut self, is_shortened: bool) -> Self {
        self.details.shortened = is_shortened;
        self
    }

    fn stored(&self, commit: TxnId) -> Self {
        let mut stored = self.clone();
        stored.ensure_id();
        stored.details.commit = Some(commit);
        stored.details.cause_bytes = stored.reason.len();
        if let Some(json) = stored.metadata.take() {
            stored.reason.extend([METADATA_SEPARATOR, &json]);
        }
        stored
    }

    fn format(&self) -> Option<serde_json::Value> {
        self.details.format.clone().or_else(|| self.stored_details()?.format)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_back(letter: &DeadLetter) -> DeadLetter {
        let stored = letter.stored("01920000-0000-7000-8000-000000000001".parse().unwrap());
        serde_json::from_value(serde_json::to_value(stored).unwrap()).unwrap()
    }

    #[test]
    fn details_and_metadata_survive_a_sink_with_three_fields() {
        let metadata = serde_json::json!({"key": "a\0 | metadata: {}"});
        let cause = r#"bad | letter: {"id":"x"} | metadata: {"key":1}"#;
        let read = read_back(&DeadLetter::new("", "", cause).with_metadata(&metadata));
        assert_eq!((read.cause(), read.metadata()), (cause, Some(metadata.to_string().as_str())));
        let plain = read_back(&DeadLetter::new("", "", cause));
        assert_eq!((plain.cause(), plain.metadata()), (cause, None));
        assert_ne!(read.stored_details().unwrap().id, plain.stored_details().unwrap().id);
        assert_eq!(DeadLetter::new("", "", "bad | metadata: 1").metadata(), None);
    }

    #[test]
    fn a_conversion_sees_the_letter_without_its_details() {
        let letter = DeadLetter::new("line 2", "x", "bad");
        assert_eq!(letter.stored("01920000-0000-7000-8000-000000000001".parse().unwrap()), letter);
    }

    #[test]
    fn the_stored_form_is_stable() {
        let reason = read_back(&DeadLetter::new("line 2", "x", "bad")).reason;
        assert_eq!(
            reason,
            r#"bad | letter: {"id":"4295b02b2243035d","commit":"01920000-0000-7000-8000-000000000001"}"#
        );
    }

    #[test]
    fn a_shortened_letter_keeps_its_id_and_is_incomplete_until_its_content_is_replaced() {
        let mut letter = DeadLetter::new("t-0@1", "é".repeat(5000), "r".repeat(900));
        let id = read_back(&letter).stored_details().unwrap().id;
        while letter.shorten() {}
        let mut read = read_back(&letter);
        assert!(read.content.len() <= SHORTEST_BYTES && read.cause().len() <= SHORTEST_BYTES && read.is_incomplete());
        assert_eq!(read.stored_details().unwrap().id, id);
        read.content = "whole".to_owned();
        assert!(!read.is_incomplete());

        let mut keyed = DeadLetter::new("", "", "").with_metadata(&serde_json::json!({"key": "k".repeat(900)}));
        assert!(keyed.shorten() && read_back(&keyed).is_incomplete());
    }

    #[test]
    fn any_content_is_kept_as_text_without_nul() {
        let contents: [&[u8]; 4] = [b"a,b", b"\xff", b"\0", b"base64:"];
        let stored = contents.map(|content| DeadLetter::new("", content, "").content);
        assert_eq!(stored, ["a,b", "base64:/w==", "base64:AA==", "base64:YmFzZTY0Og=="]);
        let json = serde_json::to_string(&DeadLetter::new("line 2", "x", "bad \0").with_line(2)).unwrap();
        assert_eq!(json, r#"{"position":"line 2","content":"x","reason":"bad \\0"}"#);
    }
}

//! Cursors as text, in both directions. No I/O.

use std::{fmt, hash::Hasher as _, sync::Arc};

use ratified_protocol::beginning;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use siphasher::sip::SipHasher13;

use crate::{
    error::{Cause, CauseExt as _},
    redact::masked_cursor,
};

const MAX_SHOWN_BYTES: usize = 120;
const SHORTENED_BYTES: usize = 40;
pub(super) const EXPIRED: &str =
    "To continue from another cursor, use `seek --to cursor:VALUE`. To read all records again, use `seek --to start`";

/// Each cursor is JSON, and is masked only when it is shown.
#[derive(Clone)]
pub(super) enum PageName {
    First,
    /// The cursor of the request.
    At(Arc<str>),
    /// The cursor after a page of a stream.
    With(Arc<str>),
    Letter,
}

impl fmt::Display for PageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::First => f.write_str("the first page"),
            Self::At(cursor) => write!(f, "the page at cursor {}", shown(cursor)),
            Self::With(cursor) => write!(f, "the page with cursor {}", shown(cursor)),
            Self::Letter => f.write_str("a dead letter"),
        }
    }
}

pub(super) fn json(cursor: &impl Serialize) -> String {
    serde_json::to_string(cursor).unwrap_or_default()
}

/// A cursor without credentials, and short. If that changes it, a hash keeps the names of two pages and their letters
/// distinct.
pub(super) fn shown(cursor: &str) -> String {
    let mut text = masked_cursor(cursor);
    if text.len() > MAX_SHOWN_BYTES {
        text = format!("{}...", beginning(&text, SHORTENED_BYTES));
    }
    with_hash_if_changed(text, cursor)
}

/// The text of a position with its whole cursor, which is still masked.
pub(super) fn unshortened(position: &impl fmt::Display, cursor: Option<&impl Serialize>) -> String {
    let cursor = json(&cursor);
    position.to_string().replace(&shown(&cursor), &with_hash_if_changed(masked_cursor(&cursor), &cursor))
}

fn with_hash_if_changed(text: String, cursor: &str) -> String {
    if text == cursor {
        return text;
    }
    let mut hasher = SipHasher13::new();
    hasher.write(cursor.as_bytes());
    format!("{text} (hash {:016x})", hasher.finish())
}

/// Explains an error of the user's function.
pub(super) fn explain(action: &str, error: Cause) -> Cause {
    if error.is_temporary() {
        return error;
    }
    let text = format!("cannot {action}: {error}");
    if error.is_lost() { Cause::lost(text).with_remedy(EXPIRED) } else { Cause::new(text) }
}

/// The prefix lets a cursor look like a time, or like a word such as `end`.
pub(super) fn parse_cursor<C: DeserializeOwned>(text: &str) -> Result<C, Cause> {
    let text = text.strip_prefix("cursor:").unwrap_or(text);
    if text.is_empty() {
        return Err(Cause::new("the cursor is empty; write `--to cursor:VALUE`"));
    }
    if text.contains(" (hash ") || text.contains("=***") {
        return Err(Cause::new(
            "this cursor is shortened or masked; pass its full value. `status` shows that, except for credentials",
        ));
    }
    // `status` shows a string in quotes.
    let parsed = serde_json::from_str(text).or_else(|error| C::deserialize(Value::from(text)).map_err(|_| error));
    parsed.map_err(|error| Cause::new(format!("{text:?} is not a cursor: {error}; write it as `status` shows it")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shown_cursor_is_short_and_distinct_and_has_no_token() {
        assert_eq!(shown(r#"[7,"a"]"#), r#"[7,"a"]"#);
        // The ids of letters depend on this form.
        assert!(
            shown(r#"{"token":"a","kind":"token::b"}"#).starts_with(r#"{"token":"***","kind":"token:***"} (hash "#)
        );
        for cursor in ["https://api.test/v1?access_token=s3cret&page=".to_owned(), "é".repeat(5000) + "s3cret"] {
            let [one, other] = [1, 2].map(|page| shown(&json(&format!("{cursor}{page}"))));
            assert!(one != other && one.len() < 150 && !one.contains("s3cret"), "{one}");
            assert!(parse_cursor::<String>(&one).is_err());
        }
    }

    #[test]
    fn a_cursor_is_text_or_json() {
        for (text, cursor) in [("c7", "c7"), ("12", "12"), ("cursor:end", "end"), ("\"a b\"", "a b")] {
            assert_eq!(parse_cursor::<String>(text).unwrap(), cursor);
        }
        assert_eq!(parse_cursor::<(u64, String)>(r#"cursor:[7,"a"]"#).unwrap(), (7, "a".to_owned()));
        assert!(parse_cursor::<u64>("c7").is_err() && parse_cursor::<String>("cursor:").is_err());
    }
}

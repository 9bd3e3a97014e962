//! Escapes and shortens users' text for errors and logs.

use std::fmt::Display;

use ratified_protocol::Escaped;

const MAX_QUOTED_CHARS: usize = 100;
const MAX_EXCERPT_CHARS: usize = 500;
const MAX_LISTED: usize = 50;

/// A name or a value, in quotes.
pub fn quoted(text: &str) -> String {
    let (start, gap) = cut(text, MAX_QUOTED_CHARS);
    format!("{start:?}{gap}")
}

/// The first names, each in quotes.
pub fn listed(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut names = names.into_iter();
    let mut shown: Vec<_> = names.by_ref().take(MAX_LISTED).map(|name| quoted(name.as_ref())).collect();
    let omitted = names.count();
    if omitted > 0 {
        shown.push(format!("and {omitted} more"));
    }
    format!("[{}]", shown.join(", "))
}

/// A type, or the message of a library, which may contain names and values.
pub fn excerpt(text: impl Display) -> String {
    let text = text.to_string();
    let (start, gap) = cut(&text, MAX_EXCERPT_CHARS);
    format!("{}{gap}", Escaped(start))
}

/// Keeps only the start. A cut in the middle could separate a secret from the name by which it is masked later.
fn cut(text: &str, max_chars: usize) -> (&str, &'static str) {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => (text.split_at(end).0, "..."),
        None => (text, ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_and_shortened() {
        assert_eq!(quoted("a\n\u{1b}"), r#""a\n\u{1b}""#);
        assert_eq!(quoted(&"é".repeat(101)), format!("\"{}\"...", "é".repeat(100)));
        assert_eq!(excerpt("\n".repeat(501)), r"\n".repeat(500) + "...");
        assert_eq!(listed(["a", "b"]), r#"["a", "b"]"#);
        assert!(listed(["a"; 60]).ends_with(r#""a", and 10 more]"#));
    }
}

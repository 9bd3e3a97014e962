//! Escapes and shortens users' text for errors and logs.

use std::fmt::Display;

use ratified_protocol::{Escaped, shortened};

const MAX_QUOTED_BYTES: usize = 100;
const MAX_EXCERPT_BYTES: usize = 1000;
const MAX_LISTED: usize = 50;

/// A name or a value, in quotes.
pub fn quoted(text: &str) -> String {
    format!("{:?}", shortened(text, MAX_QUOTED_BYTES))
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
    Escaped(&shortened(&text.to_string(), MAX_EXCERPT_BYTES)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_and_shortened() {
        assert_eq!(quoted("a\n\u{1b}"), r#""a\n\u{1b}""#);
        assert_eq!(quoted(&"é".repeat(51)), format!("\"{0} [...] {0}\"", "é".repeat(23)));
        assert_eq!(excerpt("\n".repeat(1001)), format!("{0} [...] {0}", r"\n".repeat(496)));
        assert_eq!(listed(["a", "b"]), r#"["a", "b"]"#);
        assert!(listed(["a"; 60]).ends_with(r#""a", and 10 more]"#));
    }
}

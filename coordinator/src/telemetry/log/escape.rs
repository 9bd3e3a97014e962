//! One event is one line, whatever callers wrote: nothing of theirs ends a line, begins a field, or steers a terminal.

use std::{borrow::Cow, fmt::Write};

use ratified_protocol::needs_escaping;

/// How lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogFormat {
    /// For people: `name=value` fields.
    Text,
    /// One JSON object a line.
    Json,
}

/// The line with its controls, bidirectional ones included, written out; the newline at its end stays.
pub(super) fn escape_line(text: &str, format: LogFormat) -> Cow<'_, str> {
    let body = text.strip_suffix('\n').unwrap_or(text);
    if is_printable(body) || !body.chars().any(needs_escaping) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for c in body.chars() {
        match format {
            _ if !needs_escaping(c) => escaped.push(c),
            LogFormat::Text => escaped.extend(c.escape_default()),
            LogFormat::Json => {
                let mut units = [0; 2];
                for unit in c.encode_utf16(&mut units) {
                    escaped.push_str(&format!("\\u{unit:04x}"));
                }
            }
        }
    }
    escaped.push_str(text.get(body.len()..).unwrap_or_default());
    Cow::Owned(escaped)
}

/// Appends a text in quotes, as `Debug` writes it.
pub(super) fn quote(line: &mut String, text: &str) {
    if is_printable(text) && !text.bytes().any(|b| b == b'"' || b == b'\\') {
        line.push('"');
        line.push_str(text);
        line.push('"');
    } else {
        // Writing to a string cannot fail.
        let _ = write!(line, "{text:?}");
    }
}

/// Puts the value that a line ends with in quotes, unless it is one word or a quoted text already, however it was recorded.
pub(super) fn quote_value_at(line: &mut String, at: usize) {
    let value = line.get(at..).unwrap_or_default();
    if !is_word(value) && !is_quoted(value) {
        let value = value.to_owned();
        line.truncate(at);
        quote(line, &value);
    }
}

/// Whether there is nothing but what ASCII can print. All of it is looked at, since that goes many bytes at a time.
fn is_printable(text: &str) -> bool {
    text.bytes().fold(0, |others, b| others | u8::from(!(b' '..0x7f).contains(&b))) == 0
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._:@~-/+[]".contains(&b))
}

fn is_quoted(text: &str) -> bool {
    let Some(inner) = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else { return false };
    let mut is_escaped = false;
    for c in inner.chars() {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => return false,
            _ => {}
        }
    }
    !is_escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_ends_once_and_steers_nothing() {
        for (given, text, json) in [
            ("plain, ä and \"quoted\" \\n\n", "plain, ä and \"quoted\" \\n\n", "plain, ä and \"quoted\" \\n\n"),
            ("a\nb\r\tc\n", "a\\nb\\r\\tc\n", "a\\u000ab\\u000d\\u0009c\n"),
            ("\u{1b}[31m\u{7f}\u{9b}\n", "\\u{1b}[31m\\u{7f}\\u{9b}\n", "\\u001b[31m\\u007f\\u009b\n"),
            (
                "\u{202e}x\u{2066}\u{200b}\u{2028}\n",
                "\\u{202e}x\\u{2066}\\u{200b}\\u{2028}\n",
                "\\u202ex\\u2066\\u200b\\u2028\n",
            ),
            ("\u{e0041}\n", "\\u{e0041}\n", "\\udb40\\udc41\n"),
            ("no end\u{85}", "no end\\u{85}", "no end\\u0085"),
        ] {
            assert_eq!(escape_line(given, LogFormat::Text), text);
            assert_eq!(escape_line(given, LogFormat::Json), json);
        }
    }

    #[test]
    fn a_value_is_a_word_or_in_quotes() {
        for (recorded, written) in [
            ("orders.0", "orders.0"),
            ("127.0.0.1:7117", "127.0.0.1:7117"),
            ("", "\"\""),
            ("two words", "\"two words\""),
            ("x to=COMMITTED", "\"x to=COMMITTED\""),
            ("\"quoted once\"", "\"quoted once\""),
            ("\"x\" to=\"COMMITTED\"", "\"\\\"x\\\" to=\\\"COMMITTED\\\"\""),
            ("\"x\\\"", "\"\\\"x\\\\\\\"\""),
            ("\"", "\"\\\"\""),
            ("a\nb", "\"a\\nb\""),
        ] {
            let mut line = format!("reason={recorded}");
            quote_value_at(&mut line, "reason=".len());
            assert_eq!(line, format!("reason={written}"));
        }
    }

    #[test]
    fn a_text_is_quoted_as_debug_does_it() {
        for text in ["", "plain text", "a \"quote\"", "back\\slash", "line\nline", "\u{7f}", "\u{e4}\u{202e}"] {
            let mut line = String::new();
            quote(&mut line, text);
            assert_eq!(line, format!("{text:?}"));
        }
    }
}

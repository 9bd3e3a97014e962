//! Escapes and quotes log output to prevent log injection.
//!
//! Log fields include text from callers. That text must not be able to end a line, forge a field or control a terminal.

use std::{borrow::Cow, fmt::Write};

use ratified_protocol::needs_escaping;

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogFormat {
    /// Human-readable lines with `name=value` fields.
    Text,
    /// One JSON object per line.
    Json,
}

/// Escapes the control characters in a line, including Unicode's bidirectional controls. A trailing newline is kept.
pub(super) fn escape_line(text: &str, format: LogFormat) -> Cow<'_, str> {
    let body = text.strip_suffix('\n').unwrap_or(text);
    if is_printable_ascii(body) || !body.chars().any(needs_escaping) {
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
    // Append the trailing newline, if there was one.
    escaped.push_str(text.get(body.len()..).unwrap_or_default());
    Cow::Owned(escaped)
}

/// Appends `text` in quotes, exactly as `Debug` formats a string.
pub(super) fn quote(line: &mut String, text: &str) {
    // The fast path, for text that needs no escapes.
    if is_printable_ascii(text) && !text.bytes().any(|b| b == b'"' || b == b'\\') {
        line.push('"');
        line.push_str(text);
        line.push('"');
    } else {
        let _ = write!(line, "{text:?}");
    }
}

/// Quotes the field value that spans from byte `start` to the end of `line`, unless it is one word or already quoted.
///
/// The value may come from any `Display` or `Debug` implementation, so the decision is based on its text alone.
pub(super) fn quote_value_at(line: &mut String, start: usize) {
    let value = line.get(start..).unwrap_or_default();
    if !is_word(value) && !is_quoted(value) {
        let value = value.to_owned();
        line.truncate(start);
        quote(line, &value);
    }
}

/// Returns whether `text` consists only of printable ASCII.
///
/// This deliberately scans all bytes without branching or stopping early, so that the compiler can vectorize it.
fn is_printable_ascii(text: &str) -> bool {
    text.bytes().fold(0, |unprintable, b| unprintable | u8::from(!(b' '..0x7f).contains(&b))) == 0
}

/// Returns whether `text` is unambiguous without quotes, as a name, a number or an address is.
fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._:@~-/+[]".contains(&b))
}

/// Returns whether `text` is exactly one quoted string: every inner quote is escaped, and the closing one is not.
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
    fn control_characters_are_escaped_except_the_final_newline() {
        // The cases: nothing to escape, white space, terminal controls, bidirectional and invisible characters, a
        // character that JSON writes as a surrogate pair, and a line without a final newline.
        for (input, text, json) in [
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
            assert_eq!(escape_line(input, LogFormat::Text), text);
            assert_eq!(escape_line(input, LogFormat::Json), json);
        }
    }

    #[test]
    fn value_is_quoted_unless_it_is_one_word_or_already_quoted() {
        for (recorded, written) in [
            ("orders.0", "orders.0"),
            ("127.0.0.1:7117", "127.0.0.1:7117"),
            ("", "\"\""),
            ("two words", "\"two words\""),
            ("x to=COMMITTED", "\"x to=COMMITTED\""),
            ("\"quoted once\"", "\"quoted once\""),
            // The next three start and end with a quote, but are not one quoted string: `"x" to="COMMITTED"`, `"x\"`
            // and a lone `"`.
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
    fn quoting_matches_debug_formatting() {
        for text in ["", "plain text", "a \"quote\"", "back\\slash", "line\nline", "\u{7f}", "\u{e4}\u{202e}"] {
            let mut line = String::new();
            quote(&mut line, text);
            assert_eq!(line, format!("{text:?}"));
        }
    }
}

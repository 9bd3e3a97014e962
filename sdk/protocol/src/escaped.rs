//! Escapes and shortens untrusted text, so that it cannot forge a log line, control a terminal or inflate an error.

use std::{
    borrow::Cow,
    fmt::{self, Write as _},
};

/// Displays untrusted text safely in logs, errors and terminals by escaping control, invisible and bidirectional
/// characters, for example as `\n` and `\u{1b}`.
#[derive(Debug, Clone, Copy)]
pub struct Escaped<'a>(pub &'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for c in self.0.chars() {
            if needs_escaping(c) {
                write!(f, "{}", c.escape_default())?;
            } else {
                f.write_char(c)?;
            }
        }
        Ok(())
    }
}

/// Returns whether `c` is a control, invisible or bidirectional formatting character.
pub fn needs_escaping(c: char) -> bool {
    // The other code points are zero-width characters, bidirectional controls, the line and paragraph separators, the
    // byte order mark, annotation marks and Unicode tag characters.
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{feff}')
        || matches!(c, '\u{2060}'..='\u{206f}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// Returns the longest prefix of `text` that fits in `max_bytes` and ends between two characters.
pub fn beginning(text: &str, max_bytes: usize) -> &str {
    (0..=max_bytes.min(text.len())).rev().find_map(|end| text.get(..end)).unwrap_or_default()
}

/// Replaces the middle of a text that exceeds `max_bytes` with ` [...] `. The end stays, because an error ends with its
/// remedy.
pub fn shortened(text: &str, max_bytes: usize) -> Cow<'_, str> {
    const GAP: &str = " [...] ";
    if text.len() <= max_bytes {
        return Cow::Borrowed(text);
    }
    let half = max_bytes.saturating_sub(GAP.len()) / 2;
    let end = (text.len() - half..).find_map(|start| text.get(start..)).unwrap_or_default();
    Cow::Owned(format!("{}{GAP}{end}", beginning(text, half)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_and_invisible_characters_are_escaped() {
        // After the harmless start come a forged log line, the terminal code that clears the screen, a right-to-left
        // override and an invisible tag character.
        let text = "host:7 \"ä\"\n2026-01-01 ERROR\u{1b}[2J\u{202e}\u{e0041}";
        assert_eq!(Escaped(text).to_string(), "host:7 \"ä\"\\n2026-01-01 ERROR\\u{1b}[2J\\u{202e}\\u{e0041}");
    }

    #[test]
    fn a_text_is_cut_between_two_characters() {
        assert_eq!(
            [0, 1, 2, 3, 4, 9].map(|max| beginning("a\u{e4}b", max)),
            ["", "a", "a", "a\u{e4}", "a\u{e4}b", "a\u{e4}b"]
        );
    }
}

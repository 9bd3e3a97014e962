//! The beginning of a text that may be long.

/// Returns the longest prefix of `text` that fits in `max_bytes` and ends between two characters.
pub fn beginning(text: &str, max_bytes: usize) -> &str {
    let end = (0..=max_bytes.min(text.len())).rev().find(|&at| text.is_char_boundary(at)).unwrap_or_default();
    text.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_cut_between_two_characters() {
        assert_eq!(
            [0, 1, 2, 3, 4, 9].map(|max| beginning("a\u{e4}b", max)),
            ["", "a", "a", "a\u{e4}", "a\u{e4}b", "a\u{e4}b"]
        );
    }
}

//! Remembers which JSON texts fit a derived schema. That depends only on their *shape*: the field names and the kinds
//! of values. Most messages therefore need no parsing.

use std::collections::HashSet;

const MAX_SHAPES: usize = 1024;
const MAX_SHAPE_BYTES: usize = 16 * 1024;
/// Every integer of this many digits is an `int`.
const INT_DIGITS: usize = 9;
/// Every integer of this many digits is a `long`.
const LONG_DIGITS: usize = 18;

#[derive(Default)]
pub(super) struct Shapes {
    fitting: HashSet<Vec<u8>>,
    shape: Vec<u8>,
}

impl Shapes {
    /// Calls `check` unless a text of the same shape has passed it.
    pub(super) fn fits(&mut self, json: &[u8], check: impl FnOnce() -> bool) -> bool {
        self.shape.clear();
        write_shape(json, &mut self.shape);
        if self.fitting.contains(&self.shape) {
            return true;
        }
        let fits = check();
        if fits && self.shape.len() <= MAX_SHAPE_BYTES {
            if self.fitting.len() >= MAX_SHAPES {
                self.fitting.clear();
            }
            self.fitting.insert(self.shape.clone());
        }
        fits
    }
}

/// Copies compact JSON without the content of its strings and numbers.
fn write_shape(mut json: &[u8], out: &mut Vec<u8>) {
    while let Some(first) = json.first() {
        let length = match first {
            b'"' => string_length(json),
            b'0'..=b'9' => json.iter().take_while(|byte| byte.is_ascii_digit()).count(),
            _ => 1,
        };
        let (token, rest) = json.split_at(length);
        out.extend_from_slice(match first {
            b'"' if !rest.starts_with(b":") => b"\"",
            b'0'..=b'9' if length <= INT_DIGITS => b"0",
            // An `int` ends among the numbers of ten digits.
            b'0'..=b'9' if length == INT_DIGITS + 1 && token <= b"2147483647".as_slice() => b"0",
            b'0'..=b'9' if length <= LONG_DIGITS => b"1",
            _ => token,
        });
        json = rest;
    }
}

/// The length of the string at the start, with its quotes.
fn string_length(json: &[u8]) -> usize {
    let mut at = 1;
    while let Some(byte) = json.get(at) {
        at += if *byte == b'\\' { 2 } else { 1 };
        if *byte == b'"' {
            break;
        }
    }
    at.min(json.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_text_with_other_names_or_kinds_is_checked_again() {
        let mut shapes = Shapes::default();
        assert!(shapes.fits(br#"{"id":7,"kind":"new"}"#, || true));
        assert!(shapes.fits(br#"{"id":2147483647,"kind":"a \":\\"}"#, || false));
        for other in [
            r#"{"id":7,"kind":{"moved":1}}"#,
            r#"{"id":7,"kind":null}"#,
            r#"{"id":7.5,"kind":"new"}"#,
            r#"{"id":2147483648,"kind":"new"}"#,
            r#"{"no":7,"kind":"new"}"#,
        ] {
            assert!(!shapes.fits(other.as_bytes(), || false), "{other}");
        }
    }
}

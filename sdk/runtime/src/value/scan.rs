//! Finds the words of a JSON text that may be numbers which an `f64` would change. This runs on every record, so most
//! bytes are tested eight or more at a time.

use std::ops::Range;

/// Every number that an `f64` would change has this many digits in a row, or an exponent of two digits.
pub(super) const LONG_RUN: usize = 16;
/// The bytes that one test for an exponent covers.
const WINDOW: usize = 32;

/// Whether `test` holds for a word with a long run of digits or a long exponent. Words inside strings count too.
#[inline]
pub(super) fn any_long_word(text: &str, test: impl Fn(&str) -> bool) -> bool {
    let bytes = text.as_bytes();
    let mut checked = 0..0;
    let mut test_at = |at: usize| {
        if checked.contains(&at) {
            return false;
        }
        checked = word_at(bytes, at);
        text.get(checked.clone()).is_some_and(&test)
    };
    let mut samples = (0..bytes.len()).step_by(LONG_RUN / 2);
    let mut windows = (0..bytes.len()).step_by(WINDOW);
    samples.any(|at| starts_within_long_run(bytes, at) && test_at(at))
        || windows.any(|start| may_have_exponent(bytes, start) && exponents(bytes, start).any(&mut test_at))
}

fn is_in_word(byte: &&u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'+' | b'-')
}

fn word_at(bytes: &[u8], at: usize) -> Range<usize> {
    let (before, after) = bytes.split_at(at);
    at - before.iter().rev().take_while(is_in_word).count()..at + after.iter().take_while(is_in_word).count()
}

/// A long run includes eight bytes that start at a multiple of eight.
#[inline]
fn starts_within_long_run(bytes: &[u8], at: usize) -> bool {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let (before, after) = bytes.split_at(at);
    let is_digit = |byte: &&u8| byte.is_ascii_digit() || **byte == b'.';
    // Digits and the point lie between 0x20 and 0x3f.
    after.first_chunk().is_some_and(|eight| u64::from_le_bytes(*eight) & (0xe0 * ONES) == 0x20 * ONES)
        && before.iter().rev().take(LONG_RUN).take_while(is_digit).count()
            + after.iter().take(LONG_RUN).take_while(is_digit).count()
            >= LONG_RUN
}

/// Whether the window has a digit that is followed by an `e`, any byte and another digit.
#[inline]
fn may_have_exponent(bytes: &[u8], start: usize) -> bool {
    let window = bytes.get(start..).and_then(<[u8]>::first_chunk::<{ WINDOW + 3 }>).or_else(|| bytes.last_chunk());
    let Some(window) = window else { return true };
    let shifted = |by: usize| window.get(by..).and_then(<[u8]>::first_chunk::<WINDOW>).copied().unwrap_or_default();
    let triples = shifted(0).into_iter().zip(shifted(1)).zip(shifted(3));
    // Without an early exit, the compiler vectorizes this loop.
    let mut marks = [0_u8; WINDOW];
    for (mark, ((before, letter), after)) in marks.iter_mut().zip(triples) {
        *mark = u8::from(before.is_ascii_digit() & (letter | 0x20 == b'e') & after.is_ascii_digit());
    }
    marks != [0; WINDOW]
}

/// The offsets of the digits in the window that an exponent of two or more digits follows, up to the end of its word.
fn exponents(bytes: &[u8], start: usize) -> impl Iterator<Item = usize> {
    let letters = bytes.get(start + 1..bytes.len().min(start + 1 + WINDOW)).unwrap_or_default();
    memchr::memchr2_iter(b'e', b'E', letters).map(move |offset| start + offset).filter(|at| {
        let Some([b'0'..=b'9', _, b'-' | b'+', exponent @ ..] | [b'0'..=b'9', _, exponent @ ..]) = bytes.get(*at..)
        else {
            return false;
        };
        let digits = exponent.iter().take_while(|byte| byte.is_ascii_digit()).count();
        digits >= 2 && exponent.get(digits).filter(is_in_word).is_none()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_word_is_found_at_every_offset_and_a_short_one_at_none() {
        let long = ["1234567890123456", "-1.23456789012345", "1e10", "2.5E-10", "1e+400"];
        let short = ["123456789012345", "1e1", "1e-1", "4e12f", "e10"];
        for (word, is_long) in long.map(|word| (word, true)).into_iter().chain(short.map(|word| (word, false))) {
            for (before, after) in (0..80).flat_map(|before| (0..40).map(move |after| (before, after))) {
                let text = format!("{}{word}{}", " ".repeat(before), ",".repeat(after));
                assert_eq!(any_long_word(&text, |found| found == word), is_long, "{text:?}");
            }
        }
    }
}

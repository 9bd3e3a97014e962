//! Recognizes a record in another export: with reformatted dates and numbers, or with other columns.

use serde::{Deserialize, Serialize};

const KEPT_WORDS: usize = 8;

/// A summary of the words and numbers of a line, whatever their order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LineSketch {
    count: usize,
    /// The wrapping sum of the hashes of all words.
    sum: u32,
    /// The low 16 bits of the hashes: the smallest `KEPT_WORDS` of them, ascending.
    words: Vec<u16>,
}

/// The hashes of the words, ascending. Case and the zeros that pad a number do not count.
fn word_hashes(line: &[u8]) -> Vec<u32> {
    let mut hashes = Vec::new();
    let mut start = 0;
    for word in line.split(|byte| byte.is_ascii() && !byte.is_ascii_alphanumeric()) {
        let is_fraction = matches!(line.get(..start), Some([.., b'0'..=b'9', b'.']));
        start += word.len() + 1;
        let mut word = word;
        while is_fraction && let [rest @ .., b'0'] = word {
            word = rest;
        }
        while let [b'0', rest @ ..] = word
            && !rest.is_empty()
        {
            word = rest;
        }
        if !word.is_empty() {
            // CRC-32 is linear, so the sums of similar words would collide.
            hashes.push(siphasher::sip::SipHasher13::new().hash(&word.to_ascii_lowercase()) as u32);
        }
    }
    hashes.sort_unstable_by_key(|hash| *hash as u16);
    hashes
}

impl LineSketch {
    pub(crate) fn of(line: &[u8]) -> Self {
        let hashes = word_hashes(line);
        Self {
            count: hashes.len(),
            sum: hashes.iter().copied().fold(0, u32::wrapping_add),
            words: hashes.iter().take(KEPT_WORDS).map(|hash| *hash as u16).collect(),
        }
    }

    /// Whether a line has the same words, or has only gained or only lost some. Words that the `others` have too, such
    /// as the names of JSON fields, are no evidence.
    pub(crate) fn resembles<'a>(&self, line: &[u8], others: impl Iterator<Item = &'a Self> + Clone) -> bool {
        let hashes = word_hashes(line);
        if hashes.len() == self.count {
            return Self::of(line).sum == self.sum;
        }
        // A long line keeps only its smallest hashes, so the other line is compared only up to the last of them.
        let limit = self.words.last().copied().filter(|_| self.count > KEPT_WORDS).unwrap_or(u16::MAX);
        let found: Vec<_> = hashes.iter().map(|hash| *hash as u16).filter(|word| *word <= limit).collect();
        let (shorter, longer) = if hashes.len() > self.count { (&self.words, &found) } else { (&found, &self.words) };
        let is_distinctive = |word: &u16| !others.clone().all(|other| other.words.contains(word));
        shorter.iter().all(|word| longer.contains(word)) && shorter.iter().any(is_distinctive)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_resembles_its_other_exports_and_no_other_record() {
        let sketch = LineSketch::of(b"7,Ann,2026-01-05,12.30,paid");
        let others = [LineSketch::of(b"8,Bob,2026-01-05,3.10,paid")];
        let resembles = |line: &str| sketch.resembles(line.as_bytes(), others.iter());
        let exports =
            ["7,ann,1/5/2026,12.3,PAID", "paid;12,3;Ann;7;05.01.2026", "7,Ann,2026-01-05,12.30,paid,EUR", "7,Ann"];
        assert_eq!(exports.map(resembles), [true; 4]);
        let records =
            ["7,Ann,2026-01-06,12.30,paid", "7,Ann,2026-01-06,12.30,paid,EUR", "2026-01-05,paid", "70,Ann", ""];
        assert_eq!(records.map(resembles), [false; 5]);
    }
}

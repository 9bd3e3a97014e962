//! Recognizes records when a custom source returns them a second time.
//!
//! Only their text is available, and a `HashMap` prints its entries in another order each time. The order of the
//! comma-separated parts between braces is therefore ignored. Fingerprints are never stored.

use std::{
    any::Any,
    fmt::{self, Debug, Write as _},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use crate::connector::erased::Batch;

/// The constants of FNV-1a.
const EMPTY: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0100_0000_01b3;

/// `None` if the source verifies its input itself.
pub(super) type FingerprintOf = fn(&dyn Any) -> Option<u64>;

/// The fingerprints of the first records of a batch.
#[derive(Clone, Default)]
pub(super) struct Fingerprints(Option<(FingerprintOf, Arc<Vec<u64>>)>);

impl Fingerprints {
    pub(super) fn new(records: &Batch, of: Option<FingerprintOf>) -> Self {
        Self(of.and_then(|of| Some((of, Arc::new(records.iter().map(of).collect::<Option<_>>()?)))))
    }

    /// Adds those of the records from index `at` on.
    pub(super) fn append(&mut self, at: usize, more: &Self) {
        if let (Some((_, own)), Some((_, more))) = (&mut self.0, &more.0)
            && own.len() == at
        {
            Arc::make_mut(own).extend(more.iter());
        }
    }

    /// Whether these are the records from index `first` on.
    pub(super) fn matches(&self, first: usize, records: &Batch) -> bool {
        let Some((of, known)) = &self.0 else { return true };
        records.iter().zip(known.iter().skip(first)).all(|(record, known)| of(record) == Some(*known))
    }
}

pub(super) fn of_debug<R: Debug + 'static>(record: &R) -> u64 {
    // The `Debug` format of bytes takes longer than parsing them.
    let any: &dyn Any = record;
    if let Some(bytes) = any.downcast_ref::<Vec<u8>>().map(Vec::as_slice).or(any.downcast_ref().map(String::as_bytes)) {
        return BuildHasherDefault::<DefaultHasher>::default().hash_one(bytes);
    }
    let mut digest = Digest::default();
    let _ = write!(digest, "{record:?}");
    digest.finish()
}

pub(super) fn of_text(text: &str) -> u64 {
    let mut digest = Digest::default();
    text.bytes().for_each(|byte| digest.push(byte));
    digest.finish()
}

/// The text between a pair of braces, or all of it.
#[derive(Default)]
struct Group {
    /// The sum of the hashes of the complete parts.
    parts: u64,
    /// The hash of the present part; `None` before its first byte.
    part: Option<u64>,
    /// The open brackets and parentheses, within which order counts.
    depth: u32,
}

impl Group {
    fn add(&mut self, value: u64) {
        self.part = Some((self.part.unwrap_or(EMPTY) ^ value).wrapping_mul(PRIME));
    }

    fn end_part(&mut self) -> u64 {
        // Without mixing, the sums of two parts with swapped last bytes could be equal.
        let part = self.part.take().unwrap_or(0);
        self.parts = self.parts.wrapping_add((part ^ (part >> 32)).wrapping_mul(EMPTY).rotate_left(29));
        self.parts
    }
}

#[derive(Default)]
struct Digest {
    group: Group,
    enclosing: Vec<Group>,
    is_in_string: bool,
    is_escaped: bool,
}

impl Digest {
    fn push(&mut self, byte: u8) {
        if self.is_in_string {
            self.is_in_string = self.is_escaped || byte != b'"';
            self.is_escaped = !self.is_escaped && byte == b'\\';
            return self.group.add(byte.into());
        }
        match byte {
            b' ' if self.group.part.is_none() => {}
            b'{' => self.enclosing.push(std::mem::take(&mut self.group)),
            b'}' if !self.enclosing.is_empty() => self.close(),
            b',' if !self.enclosing.is_empty() && self.group.depth == 0 => _ = self.group.end_part(),
            _ => {
                self.is_in_string = byte == b'"';
                let depth = self.group.depth + u32::from(matches!(byte, b'[' | b'('));
                self.group.depth = depth.saturating_sub(matches!(byte, b']' | b')').into());
                self.group.add(byte.into());
            }
        }
    }

    fn close(&mut self) {
        let sum = self.group.end_part();
        self.group = self.enclosing.pop().unwrap_or_default();
        self.group.add(sum);
    }

    fn finish(mut self) -> u64 {
        while !self.enclosing.is_empty() {
            self.close();
        }
        self.group.end_part()
    }
}

impl fmt::Write for Digest {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.bytes().for_each(|byte| self.push(byte));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, HashMap};

    use super::*;

    #[test]
    fn equal_maps_have_one_fingerprint() {
        let map = || {
            HashMap::<_, _>::from_iter(
                (0..50).map(|key| (format!("{key}, \"}}"), HashMap::from([(key, [1, 2]), (99, [3, 4])]))),
            )
        };
        assert_eq!(of_debug(&map()), of_debug(&map()));
    }

    #[test]
    fn any_other_difference_counts() {
        let texts = [
            "{a: 1, b: 2}",
            "{a: 2, b: 1}",
            "{a: [1, 2]}",
            "{a: [2, 1]}",
            "{a: \"1, 2\"}",
            "{a: \"2, 1\"}",
            "[{a}, {b}]",
            "[{b}, {a}]",
            "12, 3",
            "21, 3",
            "3, 12",
            "{a: {b: 1}, c: {b: 2}}",
            "{a: {b: 2}, c: {b: 1}}",
            "x {1",
            "y {1",
        ];
        assert_eq!(BTreeSet::from(texts.map(of_text)).len(), texts.len());
        assert_ne!(of_debug(&b"12".to_vec()), of_debug(&b"21".to_vec()));
    }
}

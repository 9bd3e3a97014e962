//! A few lines of the file that a job reads. They show whether a file that replaces it is new or edited.

use serde::{Deserialize, Serialize};

use super::line_sketch::LineSketch;

/// Bounds the size of each commit.
const MAX_LINES: usize = 10;
const MAX_SKETCHES: usize = 4;
const MAX_EARLIER_FILES: usize = 31;

/// A sample of a file's lines. It is stored beside the file's position, which is too small for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineSample {
    /// Line numbers with the checksums of their text, ascending: the first record, the first and the latest powers of
    /// two, and the last record.
    pub lines: Vec<(u64, u32)>,
    /// The first of those lines in more detail.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sketches: Vec<(u64, LineSketch)>,
    /// The checksum of the CSV columns that were read last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<u32>,
    /// Whether earlier files under this name had other columns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_other_headers: bool,
    /// The length of the file's text when it was last read, without blank lines at its end.
    pub length: u64,
    /// The lines are those of a new file, of which nothing is committed yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unread: bool,
    /// Whether other files were read under this name before they were replaced or rotated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_earlier_files: bool,
    /// The length and the checksum of the part that was read of each of the latest replaced files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    earlier_reads: Vec<(u64, u32)>,
    /// The last seek has returned to a half-written line, whose dead letter is now outdated.
    #[serde(skip)]
    pub repeats_letter: bool,
}

impl LineSample {
    /// Ignores quotes, spaces and the kind of separator, which may differ in another export of the same records.
    pub fn checksum(line: &[u8]) -> u32 {
        let normal = line.iter().filter_map(|byte| match byte {
            b'"' | b' ' | b'\r' | b'\n' => None,
            b';' | b'\t' | b'|' => Some(b','),
            other => Some(*other),
        });
        let text: Vec<u8> = normal.collect();
        let end = text.iter().rposition(|byte| *byte != b',').map_or(0, |last| last + 1);
        crc32fast::hash(text.get(..end).unwrap_or_default())
    }

    /// Notes how far the sampled file was read, after another has taken its place.
    pub fn note_replaced(&mut self, length: u64, checksum: u32) {
        if !self.is_unread && length > 0 && !self.lines.is_empty() && !self.is_earlier(length, checksum) {
            self.earlier_reads.push((length, checksum));
            self.earlier_reads.drain(..self.earlier_reads.len().saturating_sub(MAX_EARLIER_FILES));
        }
    }

    /// Whether this start of a file was read from a file that has since been replaced.
    pub fn is_earlier(&self, length: u64, checksum: u32) -> bool {
        self.earlier_reads.contains(&(length, checksum))
    }

    /// Forgets the lines, to start over.
    pub fn leave(&mut self) {
        self.truncate(0);
        self.length = 0;
        self.is_unread = false;
    }

    /// Notes the checksum of the CSV columns that were read last.
    pub fn note_header(&mut self, checksum: u32) {
        self.has_other_headers |= self.header.replace(checksum).is_some_and(|earlier| earlier != checksum);
    }

    /// Whether all records that were read under this name had these columns, as far as is known.
    pub fn is_only_header(&self, checksum: u32) -> bool {
        !self.has_other_headers && self.header.is_none_or(|known| known == checksum)
    }

    /// Whether this line of another file may be the sampled line of the same number in another export.
    pub fn resembles(&self, number: u64, text: &[u8]) -> bool {
        let others = self.sketches.iter().filter(move |(other, _)| *other != number).map(|(_, sketch)| sketch);
        self.sketches.iter().any(|(own, sketch)| *own == number && sketch.resembles(text, others.clone()))
    }

    /// Whether this many similar lines make a file another export: at least two, and three quarters of the sketches.
    pub fn is_export(&self, similar: usize) -> bool {
        similar >= 2 && 4 * similar >= 3 * self.sketches.len()
    }

    /// Adds the line that was read last. A lower number than the previous one means a rewind or a rotation.
    pub fn push(&mut self, number: u64, text: &[u8]) {
        self.truncate(number.saturating_sub(1));
        if self.lines.len() > 1 {
            self.lines.pop_if(|(last, _)| !last.is_power_of_two());
        }
        if self.lines.len() >= MAX_LINES {
            // The first two stay, so this drops the oldest of the other powers of two.
            self.lines.remove(2);
        }
        self.lines.push((number, Self::checksum(text)));
        if self.sketches.len() < MAX_SKETCHES {
            self.sketches.push((number, LineSketch::of(text)));
        }
    }

    /// Forgets the lines after this one.
    pub fn truncate(&mut self, last: u64) {
        self.lines.retain(|(number, _)| *number <= last);
        self.sketches.retain(|(number, _)| *number <= last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(sample: &LineSample) -> Vec<u64> {
        sample.lines.iter().map(|(number, _)| *number).collect()
    }

    #[test]
    fn another_export_of_a_line_has_the_same_checksum() {
        let is_same = |line: &str| LineSample::checksum(line.as_bytes()) == LineSample::checksum(b"1,23,a b");
        assert_eq!(
            ["1;23;a b;\r\n", "1\t23\t\"a b\"", "12,3,a b", "23,1,a b"].map(is_same),
            [true, true, false, false]
        );
    }

    #[test]
    fn a_sample_keeps_the_first_lines_the_last_one_and_the_latest_powers_of_two() {
        let mut sample = LineSample::default();
        (3..=3000).for_each(|number| sample.push(number, b"x"));
        assert_eq!(numbers(&sample), [3, 4, 32, 64, 128, 256, 512, 1024, 2048, 3000]);
        sample.push(40, b"x");
        assert_eq!(numbers(&sample), [3, 4, 32, 40]);
    }
}

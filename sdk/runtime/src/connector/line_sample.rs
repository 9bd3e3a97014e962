//! A few lines of the file that a job reads. They show whether a file that replaces it is new or edited.

use serde::{Deserialize, Serialize};

/// Bounds the size of each commit.
const MAX_LINES: usize = 8;

/// Stored beside a file's position, which has no room for it.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineSample {
    /// Line numbers with the checksums of their text, ascending: the first record, some powers of two, and the last one.
    pub(crate) lines: Vec<(u64, u32)>,
    /// The length of the file's text when it was last read, without blank lines at its end.
    pub(crate) length: u64,
    /// The files that were read under this name before.
    #[serde(default)]
    pub(crate) earlier_files: u64,
}

impl LineSample {
    pub(crate) fn checksum(line: &[u8]) -> u32 {
        crc32fast::hash(line.trim_ascii())
    }

    /// Adds the line that was read last. A lower number than the previous one means a rewind or a rotation.
    pub(crate) fn push(&mut self, number: u64, text: &[u8]) {
        self.truncate(number.saturating_sub(1));
        if self.lines.len() > 1 {
            self.lines.pop_if(|(last, _)| !last.is_power_of_two());
        }
        if self.lines.len() >= MAX_LINES {
            self.lines.remove(1);
        }
        self.lines.push((number, Self::checksum(text)));
    }

    /// Forgets the lines after this one.
    pub(crate) fn truncate(&mut self, last: u64) {
        self.lines.retain(|(number, _)| *number <= last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(sample: &LineSample) -> Vec<u64> {
        sample.lines.iter().map(|(number, _)| *number).collect()
    }

    #[test]
    fn a_sample_keeps_the_first_line_the_last_one_and_the_latest_powers_of_two() {
        let mut sample = LineSample::default();
        (3..=1000).for_each(|number| sample.push(number, b"x"));
        assert_eq!(numbers(&sample), [3, 16, 32, 64, 128, 256, 512, 1000]);
        sample.push(40, b"x");
        assert_eq!(numbers(&sample), [3, 16, 32, 40]);
    }
}

//! Recognizes the records of a finished file in another file. Blocks.

use ratified_runtime::spi::LineSample;
use serde::{Deserialize, Serialize};

use super::Result;
use crate::{bytes::input::Input, rotation::sampling::LINE_BYTES};

/// The records that are sampled, from 0. The first one may be the same in every delivery.
const SAMPLED: [usize; 3] = [1, 4, 15];
const MAX_SEARCHED_BYTES: usize = 256 * 1024;

/// The checksums of some early records of a file. Each is 0 if the file was too short, or an earlier release has read
/// it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Sample([u32; 3]);

impl Sample {
    /// The input must be before its first record.
    pub(super) fn of(input: &mut Input) -> Self {
        if input.options.binary.is_some() {
            return Self([input.first_line().unwrap_or_default(), 0, 0]);
        }
        let has_objects = input.options.json_limit.is_some();
        let text = input.ahead_up_to(MAX_SEARCHED_BYTES);
        // The last piece may be incomplete, and a line of an indented object is no record.
        let mut pieces = text.split(|byte| matches!(byte, b'\n' | b'\r'));
        pieces.next_back();
        let is_record = |line: &&[u8]| !line.trim_ascii().is_empty() && (!has_objects || is_object(line));
        let lines: Vec<_> = pieces.filter(is_record).take(SAMPLED[2] + 1).collect();
        Self(SAMPLED.map(|index| lines.get(index).map_or(0, |line| checksum(line))))
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the rest of this input has at least half of the sampled records, in any place.
    pub(super) fn is_in(self, input: &mut Input) -> Result<bool> {
        let mut missing: Vec<_> = self.0.into_iter().filter(|checksum| *checksum != 0).collect();
        missing.sort_unstable();
        missing.dedup();
        let allowed = missing.len() / 2;
        if missing.is_empty() || input.options.binary.is_some() {
            return Ok(false);
        }
        while let Some(line) = input.take_line(LINE_BYTES)? {
            let found = checksum(&line.text);
            missing.retain(|checksum| *checksum != found);
            if missing.len() <= allowed {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn checksum(line: &[u8]) -> u32 {
    LineSample::checksum(line.get(..LINE_BYTES).unwrap_or(line))
}

fn is_object(line: &[u8]) -> bool {
    line.starts_with(b"{") && line.trim_ascii_end().len() > 1
}

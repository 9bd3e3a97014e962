//! Tells a log that was rotated from a file that was edited and has a backup beside it. Blocks.

use std::{collections::HashSet, path::Path, time::Duration};

use ratified_runtime::spi::LineSample;

use super::{names as rotated, sampling::LINE_BYTES};
use crate::bytes::{input::Input, read_options::ReadOptions};

const COMPARED_LINES: usize = 256;

impl ReadOptions {
    /// Whether the file is declared to grow, or is named like a log.
    pub(crate) fn is_log(self, path: &Path) -> bool {
        self.follow || self.require_line_end || rotated::has_log_extension(&path.to_string_lossy())
    }

    /// Whether a file is an edited version of its backup, rather than a log that was rotated: most of its first lines
    /// are in both. A file that is declared to grow is taken for a log.
    pub(crate) fn is_edit(self, path: &Path, backup: &Path) -> bool {
        if self.follow || self.require_line_end {
            return false;
        }
        let Ok(mut file) = Input::open(path, self) else { return false };
        let Ok(mut backup) = Input::open(backup, self) else { return false };
        if self.binary.is_some() {
            return file.first_line().is_some_and(|row| Some(row) == backup.first_line());
        }
        let old: HashSet<_> = first_lines(&backup).collect();
        let shared = first_lines(&file).filter(|line| old.contains(line)).count();
        2 * shared > first_lines(&file).count() || (!self.is_log(path) && is_export(&mut file, &mut backup))
    }
}

/// The checksums of the buffered lines after the first, which may be a header.
fn first_lines(input: &Input) -> impl Iterator<Item = u32> {
    input.ahead().split(|byte| *byte == b'\n').skip(1).filter(|line| !line.is_empty()).map(crc32fast::hash)
}

/// The numbered lines after the first, which may be a header.
fn records(input: &mut Input) -> impl Iterator<Item = (u64, Vec<u8>)> {
    input.options.settle = Duration::ZERO;
    let lines = std::iter::from_fn(|| Some(input.take_line(LINE_BYTES).ok()??.text));
    (1..).zip(lines).skip(1).filter(|(_, line)| !line.is_empty())
}

/// Whether the file starts with records of the backup in another order or format.
fn is_export(file: &mut Input, backup: &mut Input) -> bool {
    let mut sample = LineSample::default();
    let mut unmatched = HashSet::new();
    for (number, line) in records(file).take(COMPARED_LINES) {
        sample.push(number, &line);
        unmatched.insert(LineSample::checksum(&line));
    }
    let distinct = unmatched.len();
    let mut similar = 0;
    for (number, line) in records(backup) {
        if sample.resembles(number, &line) {
            similar += 1;
        }
        unmatched.remove(&LineSample::checksum(&line));
    }
    sample.is_export(similar) || 2 * unmatched.len() < distinct
}

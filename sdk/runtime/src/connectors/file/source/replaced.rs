//! Samples the lines that are read, and compares a file that replaces theirs with them.

use std::path::Path;

use super::{
    FilePosition, FileRecord, FileSourceError,
    input::{Input, Tail},
};
use crate::connector::{LineSample, Replacement};

/// Only this much of a line is compared.
const LINE_BYTES: usize = 4096;

fn push(sample: &mut LineSample, number: u64, line: &[u8]) {
    sample.push(number, line.get(..LINE_BYTES).unwrap_or(line));
}

/// Adds a line, if this record starts with it or is a batch that has it.
fn push_from<T>(sample: &mut LineSample, record: &FileRecord<T>, number: u64) {
    let Some(index) = number.checked_sub(record.line()).filter(|index| *index < record.rows()) else { return };
    let mut lines = record.content().split(|byte| matches!(byte, b'\n' | b'\r')).filter(|line| !line.is_empty());
    let line = if index > 0 && index + 1 == record.rows() { lines.next_back() } else { lines.nth(index as usize) };
    line.into_iter().for_each(|line| push(sample, number, line));
}

/// Samples a batch without visiting each of its records.
pub(super) fn sample_records<T>(sample: &mut LineSample, records: &[FileRecord<T>]) {
    let Some((first, last)) = records.first().zip(records.last()) else { return };
    if sample.lines.first().is_none_or(|(number, _)| *number >= first.line()) {
        push_from(sample, first, first.line());
    }
    let end = last.line() + last.rows() - 1;
    let powers = std::iter::successors(Some(first.line().next_power_of_two()), |power| power.checked_mul(2));
    for number in powers.take_while(|power| *power < end) {
        let before = records.partition_point(|record| record.line() <= number).saturating_sub(1);
        records.get(before).into_iter().for_each(|record| push_from(sample, record, number));
    }
    push_from(sample, last, end);
}

/// Replaces the sample with one of the lines between the input's position and `end`.
pub(super) fn sample_file(
    sample: &mut LineSample,
    input: &mut Input,
    end: &FilePosition,
) -> Result<(), FileSourceError> {
    sample.lines.clear();
    while input.position().lines < end.lines
        && let Some(line) = input.take_line(LINE_BYTES)?
    {
        if !line.text.trim_ascii().is_empty() {
            push(sample, input.position().lines, &line.text);
        }
    }
    sample.length = input.text_length(end);
    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Comparison {
    pub(super) replacement: Replacement,
    /// The lines of the new file that correspond to those that were read, unless it is new.
    pub(super) lines: u64,
}

/// Searches a file for the sampled lines of the one that was read up to `at`.
pub(super) fn compare(
    path: &Path,
    tail: Tail,
    sample: &LineSample,
    at: &FilePosition,
) -> Result<Comparison, FileSourceError> {
    let known: Vec<_> = sample.lines.iter().copied().filter(|(number, _)| *number <= at.lines).collect();
    let mut found: Vec<(u64, Option<u64>)> = known.iter().map(|(number, _)| (*number, None)).collect();
    let mut input = Input::open(path, tail)?;
    let mut last_line = 0;
    while !known.is_empty()
        && let Some(line) = input.take_line(LINE_BYTES)?
    {
        if line.text.trim_ascii().is_empty() {
            continue;
        }
        last_line = input.position().lines;
        let checksum = LineSample::checksum(&line.text);
        for (_, (old, new)) in known.iter().zip(&mut found).filter(|((_, known), _)| *known == checksum) {
            if new.is_none_or(|new| last_line.abs_diff(*old) < new.abs_diff(*old)) {
                *new = Some(last_line);
            }
        }
    }
    Ok(classify(&found, last_line, at.lines, sample.length > at.offset))
}

/// `found` has each sampled line's number in the old file and in the new one.
fn classify(found: &[(u64, Option<u64>)], last_line: u64, lines_read: u64, had_more: bool) -> Comparison {
    // Deliveries may share a fixed first line and a fixed last one.
    let is_frame = |index: usize, (old, new): (u64, u64)| {
        found.len() > 2 && ((index == 0 && old == new) || (index + 1 == found.len() && new == last_line))
    };
    let matches = found.iter().enumerate().filter_map(|(index, (old, new))| Some((index, (*old, (*new)?))));
    let replacement = match matches.clone().any(|(index, lines)| !is_frame(index, lines)) {
        _ if found.is_empty() => Replacement::Unknown,
        true => Replacement::Overlapping,
        false if had_more => Replacement::Premature,
        false => Replacement::New,
    };
    let lines = matches.clone().next_back().map_or(lines_read, |(_, (old, new))| lines_read - old + new);
    Comparison { replacement, lines }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_new_unless_it_has_a_sampled_line_other_than_its_frame() {
        use Replacement::{New, Overlapping, Premature, Unknown};
        let compared = |new: [Option<u64>; 4], had_more| {
            let Comparison { replacement, lines } =
                classify(&Vec::from_iter([2, 4, 8, 10].into_iter().zip(new)), 12, 10, had_more);
            (replacement, (replacement == Overlapping).then_some(lines))
        };
        assert_eq!(compared([None; 4], false), (New, None));
        assert_eq!(compared([Some(2), None, None, Some(12)], false), (New, None));
        assert_eq!(compared([None; 4], true), (Premature, None));
        assert_eq!(
            compared([Some(2), Some(4), Some(8), None], false),
            (Overlapping, Some(10)),
            "the last row was edited"
        );
        assert_eq!(compared([Some(2), None, Some(7), Some(9)], true), (Overlapping, Some(9)), "a row was removed");
        assert_eq!(compared([None, None, None, Some(3)], false), (Overlapping, Some(3)), "a sliding window");
        assert_eq!(classify(&[], 0, 10, false), Comparison { replacement: Unknown, lines: 10 });
    }
}

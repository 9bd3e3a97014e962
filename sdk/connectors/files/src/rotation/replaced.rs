//! Samples the lines that a job reads. If another file replaces that one, the sample shows whether it has new records
//! or repeats old ones. A sample with `is_unread` is of a new file, of which nothing is committed yet.

use std::path::Path;

use ratified_runtime::spi::{LineSample, Replacement};

use crate::{
    bytes::{input::Input, read_options::ReadOptions},
    error::FileSourceError,
    position::FilePosition,
    records::record::FileRecord,
};

/// Only this much of a line is compared.
pub(crate) const LINE_BYTES: usize = 4096;
/// A file that is still unread is recognized by this many lines.
pub(crate) const UNREAD_LINES: u64 = 4096;

fn push(sample: &mut LineSample, number: u64, line: &[u8]) {
    sample.push(number, line.get(..LINE_BYTES).unwrap_or(line));
}

/// Adds a line, if this record starts with it or is a batch that has it.
fn push_from<T>(sample: &mut LineSample, record: &FileRecord<T>, number: u64) {
    let Some(index) = number.checked_sub(record.line()).filter(|index| *index < record.rows()) else { return };
    let mut lines = record.content().split(|byte| matches!(byte, b'\n' | b'\r')).filter(|line| !line.is_empty());
    let line = if index > 0 && index + 1 == record.rows() { lines.next_back() } else { lines.nth(index as usize) };
    if let Some(line) = line {
        push(sample, number, line);
    }
}

/// Samples the first line, the last line, and the lines between whose numbers are powers of two.
pub(crate) fn sample_records<T>(sample: &mut LineSample, records: &[FileRecord<T>]) {
    let Some((first, last)) = records.first().zip(records.last()) else { return };
    if let Some(checksum) = last.header_checksum() {
        sample.note_header(checksum);
    }
    if sample.lines.first().is_none_or(|(number, _)| *number >= first.line()) {
        push_from(sample, first, first.line());
    }
    let end = last.line() + last.rows() - 1;
    let powers = std::iter::successors(Some(first.line().next_power_of_two()), |power| power.checked_mul(2));
    for number in powers.take_while(|power| *power < end) {
        let before = records.partition_point(|record| record.line() <= number).saturating_sub(1);
        if let Some(record) = records.get(before) {
            push_from(sample, record, number);
        }
    }
    push_from(sample, last, end);
}

/// Replaces the sample with one of the lines after the input's position, up to this one.
pub(crate) fn sample_file(sample: &mut LineSample, input: &mut Input, last: u64) -> Result<(), FileSourceError> {
    sample.truncate(0);
    while input.position().lines < last
        && let Some(line) = input.take_line(LINE_BYTES)?
    {
        if !line.text.trim_ascii().is_empty() {
            push(sample, input.position().lines, &line.text);
        }
    }
    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Comparison {
    pub(crate) replacement: Replacement,
    /// The lines of the new file that may have records which were read.
    pub(crate) lines: u64,
    /// The line at which those records seem to end. `None` if they have another order.
    pub(crate) end: Option<u64>,
    /// Its first `lines` were read from an earlier file of this name.
    pub(crate) is_earlier: bool,
}

/// Searches a file for the sampled lines of the one that was read up to `at`.
pub(crate) fn compare(
    path: &Path,
    options: ReadOptions,
    sample: &LineSample,
    at: &FilePosition,
) -> Result<Comparison, FileSourceError> {
    let sampled = if sample.is_unread { UNREAD_LINES } else { at.lines };
    let known: Vec<_> = sample.lines.iter().copied().filter(|(number, _)| *number <= sampled).collect();
    let mut found: Vec<(u64, Option<u64>)> = known.iter().map(|(number, _)| (*number, None)).collect();
    let mut input = Input::open(path, options)?;
    let mut end = FilePosition::default();
    let mut similar = 0;
    let mut earlier = None;
    // An unread file needs no reading beyond its sampled lines.
    while found.iter().any(|(_, new)| new.is_none() || !sample.is_unread)
        && let Some(line) = input.take_line(LINE_BYTES)?
    {
        let reached = input.position();
        if sample.is_earlier(reached.offset, reached.crc32) {
            earlier = Some(reached.lines);
        }
        if line.text.trim_ascii().is_empty() {
            continue;
        }
        end = reached;
        if sample.resembles(end.lines, &line.text) {
            similar += 1;
        }
        let checksum = LineSample::checksum(&line.text);
        // Of several equal lines, the one nearest to the old place counts.
        for (_, (old, new)) in known.iter().zip(&mut found).filter(|((_, known), _)| *known == checksum) {
            if new.is_none_or(|new| end.lines.abs_diff(*old) < new.abs_diff(*old)) {
                *new = Some(end.lines);
            }
        }
    }
    let mut compared = classify(&found, end.lines, at.lines, sample.is_unread || sample.length > at.offset);
    if sample.is_export(similar) && matches!(compared.replacement, Replacement::New | Replacement::Premature) {
        let lines = at.lines.min(end.lines);
        compared = Comparison { replacement: Replacement::Overlapping, lines, end: Some(lines), is_earlier: false };
    }
    let Some(lines) = earlier else { return Ok(compared) };
    let replacement = match compared.replacement {
        Replacement::New => Replacement::Overlapping,
        Replacement::Premature => Replacement::Premature,
        // The file that was read last may itself start with an earlier one.
        _ if lines < end.lines && lines <= compared.lines => return Ok(compared),
        other => other,
    };
    Ok(Comparison { replacement, lines, end: Some(lines), is_earlier: true })
}

/// The new file is `Shortened` if it is only a start of the old one, and `Overlapping` if it shares other lines.
/// Otherwise it is `New`, or `Premature` if the old one had unread lines (`had_more`). `found` has each sampled line's
/// number in the old file and in the new one.
fn classify(found: &[(u64, Option<u64>)], last_line: u64, lines_read: u64, had_more: bool) -> Comparison {
    // Deliveries may share a fixed first line and a fixed last one.
    let is_frame = |index: usize, old: u64, new: u64| {
        found.len() > 2 && ((index == 0 && old == new) || (index + 1 == found.len() && new == last_line))
    };
    // A copy may end in the middle of a line.
    let is_copied = |index: usize, old: u64, new: Option<u64>| {
        new == Some(old) || (new.is_none() && (old > last_line || (old == last_line && index > 0)))
    };
    let lines = || found.iter().enumerate().map(|(index, (old, new))| (index, *old, *new));
    let replacement = match found.last() {
        None => Replacement::Unknown,
        Some((last, _)) if last_line < *last && lines().all(|(index, old, new)| is_copied(index, old, new)) => {
            Replacement::Shortened
        }
        _ if lines().any(|(index, old, new)| new.is_some_and(|new| !is_frame(index, old, new))) => {
            Replacement::Overlapping
        }
        _ if had_more => Replacement::Premature,
        _ => Replacement::New,
    };
    // Where each match puts the last line that was read.
    let ends = Vec::from_iter(found.iter().filter_map(|(old, new)| Some((lines_read + (*new)?).saturating_sub(*old))));
    let is_ordered = found.iter().filter_map(|(_, new)| *new).is_sorted();
    let end = ends.last().copied().unwrap_or(lines_read);
    let has_lost_only_its_start =
        matches!(found, [(_, None), .., (_, Some(_))]) && ends.iter().all(|other| *other == end);
    // A line that is missing before the end may have moved after it.
    let lines = match () {
        () if !is_ordered => last_line,
        () if has_lost_only_its_start => end,
        () => ends.into_iter().fold(lines_read, u64::max),
    };
    let lines = if found.is_empty() { lines } else { lines.min(last_line) };
    Comparison { replacement, lines, end: is_ordered.then_some(end.min(lines)), is_earlier: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_new_unless_it_has_a_sampled_line_other_than_its_frame() {
        use Replacement::{New, Overlapping, Premature, Shortened, Unknown};
        let compared = |new: [Option<u64>; 4], had_more| {
            let Comparison { replacement, lines, .. } =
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
        assert_eq!(compared([Some(2), None, Some(7), Some(9)], true), (Overlapping, Some(10)), "a row was removed");
        assert_eq!(compared([Some(3), Some(5), Some(9), Some(2)], false), (Overlapping, Some(12)), "another order");
        assert_eq!(compared([None, None, None, Some(3)], false), (Overlapping, Some(3)), "a sliding window");
        assert_eq!(
            classify(&[], 0, 10, false),
            Comparison { replacement: Unknown, lines: 10, end: Some(10), is_earlier: false }
        );
        let short = |first, last_line| classify(&[(2, first), (4, None), (10, None)], last_line, 10, false).replacement;
        assert_eq!([short(None, 0), short(None, 1), short(Some(2), 3), short(Some(2), 4)], [Shortened; 4]);
        assert_eq!([short(None, 2), short(Some(2), 5)], [New; 2]);
    }
}

//! Compares a file with the one that it has replaced, to find out whether it has new records or repeats old ones. The
//! result selects the remedy in a `FileSource`'s error, and the line at which `skip` continues. Blocks.
//!
//! The old file is gone, so its *sample* stands for it: the numbers and checksums of a few of its lines, including the
//! first and the last that were read. If the sample `is_unread`, nothing of the old file was committed.

use std::path::Path;

use ratified_runtime::spi::{LineSample, Replacement};

use super::sampling::{LINE_BYTES, UNREAD_LINES};
use crate::{
    bytes::{input::Input, read_options::ReadOptions},
    error::Result,
    position::FilePosition,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Comparison {
    pub(crate) replacement: Replacement,
    /// Records that were read may be in this many lines at the start of the new file.
    pub(crate) lines: u64,
    /// The line at which those records seem to end, which is at most `lines`. `None` if they have another order.
    pub(crate) end: Option<u64>,
    /// Those `lines` were not read from the old file, but from one that had the name before it.
    pub(crate) is_earlier: bool,
}

/// A sampled line's number in the old file, and in the new one if that has the line.
#[derive(Clone, Copy)]
struct Place {
    old: u64,
    new: Option<u64>,
}

/// Searches a file for the sampled lines of the one that was read up to `at`.
pub(crate) fn compare(path: &Path, options: ReadOptions, sample: &LineSample, at: &FilePosition) -> Result<Comparison> {
    let last_sampled = if sample.is_unread { UNREAD_LINES } else { at.lines };
    let sampled = sample.lines.iter().filter(|(number, _)| *number <= last_sampled);
    let (mut places, checksums): (Vec<_>, Vec<_>) = sampled.map(|&(old, sum)| (Place { old, new: None }, sum)).unzip();
    let mut input = Input::open(path, options)?;
    let mut last_line = 0;
    let mut similar_lines = 0;
    let mut end_of_earlier_file = None;
    // If the old file is unread, the search ends once all sampled lines are found.
    while places.iter().any(|place| place.new.is_none() || !sample.is_unread)
        && let Some(line) = input.take_line(LINE_BYTES)?
    {
        let reached = input.position();
        if sample.is_earlier(reached.offset, reached.crc32) {
            end_of_earlier_file = Some(reached.lines);
        }
        if line.text.trim_ascii().is_empty() {
            continue;
        }
        last_line = reached.lines;
        if sample.resembles(last_line, &line.text) {
            similar_lines += 1;
        }
        let checksum = LineSample::checksum(&line.text);
        // Of several equal lines, the one nearest to the old place counts.
        for (Place { old, new }, _) in places.iter_mut().zip(&checksums).filter(|(_, sum)| **sum == checksum) {
            if new.is_none_or(|new| last_line.abs_diff(*old) < new.abs_diff(*old)) {
                *new = Some(last_line);
            }
        }
    }

    let had_unread_lines = sample.is_unread || sample.length > at.offset;
    let mut compared = classify(&places, last_line, at.lines, had_unread_lines);
    // If most sampled lines have similar words in the same places, the file has the same records in another format.
    if sample.is_export(similar_lines) && matches!(compared.replacement, Replacement::New | Replacement::Premature) {
        let lines = at.lines.min(last_line);
        compared = Comparison { replacement: Replacement::Overlapping, lines, end: Some(lines), is_earlier: false };
    }
    // The file may start with all that was read of a file before the old one. It is then not new.
    let Some(lines) = end_of_earlier_file else { return Ok(compared) };
    let replacement = match compared.replacement {
        Replacement::New => Replacement::Overlapping,
        Replacement::Premature => Replacement::Premature,
        // The old file may itself start with the earlier one, and its overlap then covers those lines.
        _ if lines < last_line && lines <= compared.lines => return Ok(compared),
        other => other,
    };
    Ok(Comparison { replacement, lines, end: Some(lines), is_earlier: true })
}

/// `last_line` is the new file's last line that is not blank. `lines_read` and `had_unread_lines` describe the old one.
/// `Premature` means that the file is new, but has replaced the old one before that was read to its end.
fn classify(places: &[Place], last_line: u64, lines_read: u64, had_unread_lines: bool) -> Comparison {
    if places.is_empty() {
        let lines = lines_read;
        return Comparison { replacement: Replacement::Unknown, lines, end: Some(lines), is_earlier: false };
    }
    let replacement = if is_start_of_old_file(places, last_line) {
        Replacement::Shortened
    } else if shares_records(places, last_line) {
        Replacement::Overlapping
    } else if had_unread_lines {
        Replacement::Premature
    } else {
        Replacement::New
    };
    // If a sampled line has moved by some lines, the last line that was read has probably moved by as many.
    let implied_end = |place: &Place| Some((lines_read + place.new?).saturating_sub(place.old));
    let ends: Vec<_> = places.iter().filter_map(implied_end).collect();
    let end = ends.last().copied().unwrap_or(lines_read);
    let is_ordered = places.iter().filter_map(|place| place.new).is_sorted();
    let has_lost_only_its_start = matches!(places, [Place { new: None, .. }, .., Place { new: Some(_), .. }])
        && ends.iter().all(|other| *other == end);
    let lines = if !is_ordered {
        last_line
    } else if has_lost_only_its_start {
        end.min(last_line)
    } else {
        // A line that is missing before the end may have moved after it.
        ends.into_iter().fold(lines_read, u64::max).min(last_line)
    };
    Comparison { replacement, lines, end: is_ordered.then_some(end.min(lines)), is_earlier: false }
}

/// Whether the new file ends before the last sampled line, and has those before its end in their old places.
fn is_start_of_old_file(places: &[Place], last_line: u64) -> bool {
    let fits = |(index, place): (usize, &Place)| match place.new {
        Some(new) => new == place.old,
        // A copy may end in the middle of a line.
        None => place.old > last_line || (place.old == last_line && index > 0),
    };
    places.last().is_some_and(|last| last_line < last.old) && places.iter().enumerate().all(fits)
}

/// Whether the new file has a sampled line, apart from a first and a last line that every delivery may have.
fn shares_records(places: &[Place], last_line: u64) -> bool {
    match places {
        [first, between @ .., last] if !between.is_empty() => {
            first.new.is_some_and(|new| new != first.old)
                || between.iter().any(|place| place.new.is_some())
                || last.new.is_some_and(|new| new != last_line)
        }
        _ => places.iter().any(|place| place.new.is_some()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_new_unless_it_has_a_sampled_line_other_than_its_frame() {
        use Replacement::{New, Overlapping, Premature, Shortened, Unknown};
        let places = |old: &[u64], new: &[Option<u64>]| -> Vec<Place> {
            old.iter().zip(new).map(|(&old, &new)| Place { old, new }).collect()
        };
        let compared = |new: [Option<u64>; 4], had_more| {
            let Comparison { replacement, lines, .. } = classify(&places(&[2, 4, 8, 10], &new), 12, 10, had_more);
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
        let short = |first, last| classify(&places(&[2, 4, 10], &[first, None, None]), last, 10, false).replacement;
        assert_eq!([short(None, 0), short(None, 1), short(Some(2), 3), short(Some(2), 4)], [Shortened; 4]);
        assert_eq!([short(None, 2), short(Some(2), 5)], [New; 2]);
    }
}

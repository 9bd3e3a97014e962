//! Samples the lines that a `FileSource` reads. The sample is committed with the position, and `replaced.rs` compares
//! it with a file that replaces this one.

use ratified_runtime::spi::LineSample;

use crate::{bytes::input::Input, error::FileSourceError, records::record::FileRecord};

/// Only this much of a line is compared.
pub(crate) const LINE_BYTES: usize = 4096;
/// A file that is still unread is recognized by this many lines.
pub(crate) const UNREAD_LINES: u64 = 4096;

fn push(sample: &mut LineSample, number: u64, line: &[u8]) {
    sample.push(number, line.get(..LINE_BYTES).unwrap_or(line));
}

/// Adds the line with this number, if the record starts with it or is a batch that has it.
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

/// Replaces the sample with one of the lines after the input's position, up to line `last`.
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

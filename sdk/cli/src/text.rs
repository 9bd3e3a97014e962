//! Building blocks of the text output: durations, timestamps, tables and sparklines.

use std::fmt::{self, Display, Write as _};

use ratified_protocol::{Escaped, WallTime};

/// Formats a duration in its largest unit and the next smaller one, such as `1h 2m`. A zero in the latter is omitted.
pub(crate) fn format_duration(ms: u64) -> String {
    let seconds = ms / 1000;
    let units = [(seconds / 86_400, "d"), (seconds / 3600 % 24, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s")];
    let largest_two = units.into_iter().skip_while(|(count, _)| *count == 0).take(2);
    let parts: Vec<_> =
        largest_two.filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}")).collect();
    if parts.is_empty() { "0s".to_owned() } else { parts.join(" ") }
}

/// Formats a timestamp without its fraction of a second, such as `2026-01-01T00:00:00Z`.
pub(crate) fn format_time(time: WallTime) -> String {
    let text = time.to_string();
    match text.split_once('.') {
        Some((whole_seconds, _fraction)) => format!("{whole_seconds}Z"),
        None => text,
    }
}

pub(crate) fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Rows of text in left-aligned columns.
///
/// Cells can hold text from other users, such as owners and labels. Control characters in every cell are escaped, so
/// that such text cannot break the layout or send commands to the terminal.
#[derive(Debug, Default)]
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with a header row. `Table::default()` has none.
    pub(crate) fn new<const N: usize>(headers: [&str; N]) -> Self {
        Self::default().with_row(headers)
    }

    #[must_use]
    pub(crate) fn with_row<const N: usize>(mut self, cells: [impl Display; N]) -> Self {
        self.push(cells);
        self
    }

    pub(crate) fn push<const N: usize>(&mut self, cells: [impl Display; N]) {
        self.rows.push(cells.into_iter().map(|cell| Escaped(&cell.to_string()).to_string()).collect());
    }

    fn column_width(&self, column: usize) -> usize {
        let cells = self.rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or_default()
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or_default();
        let widths: Vec<_> = (0..columns).map(|column| self.column_width(column)).collect();
        for row in &self.rows {
            let mut line = String::new();
            for (cell, width) in row.iter().zip(&widths) {
                write!(line, "{cell:width$}  ")?;
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

/// Draws a series as at most `max_width` bars. A longer series is split into buckets, and a bar shows a bucket's peak.
pub(crate) fn sparkline(values: &[u64], max_width: usize) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let highest = values.iter().copied().max().unwrap_or_default().max(1);
    let bucket_size = values.len().div_ceil(max_width.max(1)).max(1);
    let bar_of_bucket = |bucket: &[u64]| {
        let peak = bucket.iter().copied().max().unwrap_or_default();
        // Round up, so that a small value is drawn higher than zero.
        let level = (peak * 7).div_ceil(highest);
        BARS.get(usize::try_from(level).ok()?)
    };
    values.chunks(bucket_size).filter_map(bar_of_bucket).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_formatted_in_at_most_two_units() {
        // 3,605 s is 1h 0m 5s: the zero minutes are omitted, and seconds would be a third unit.
        let cases =
            [(0, "0s"), (999, "0s"), (61_000, "1m 1s"), (3_600_000, "1h"), (3_605_000, "1h"), (90_061_000, "1d 1h")];
        for (ms, text) in cases {
            assert_eq!(format_duration(ms), text, "{ms}");
        }
    }

    #[test]
    fn table_escapes_control_characters_and_stays_aligned() {
        // The first owner has a newline, a "clear screen" sequence and a right-to-left override. The column is as wide
        // as their escaped form. `ä` has two bytes, but counts as one character.
        let table = Table::new(["OWNER", "N"]).with_row(["a\nb\u{1b}[2J\u{202e}", "1"]).with_row(["ä", "22"]);
        assert_eq!(
            table.to_string(),
            "OWNER                  N\na\\nb\\u{1b}[2J\\u{202e}  1\nä                      22\n"
        );
    }

    #[test]
    fn sparkline_shows_the_peak_of_each_bucket_and_rounds_up() {
        // The three buckets of two values have the peaks 1, 1000 and 500. On the bars' scale of 0 to 7, they round up
        // to 1, 7 and 4.
        assert_eq!(sparkline(&[0, 1, 1000, 0, 500, 0], 3), "▂█▅");
        assert_eq!((sparkline(&[], 10), sparkline(&[0, 0], 10)), (String::new(), "▁▁".to_owned()));
    }
}

//! Answers as people read them.

use std::fmt::{self, Display, Write as _};

use ratified_runtime::protocol::{Escaped, WallTime};

/// A duration in its two greatest units.
pub(crate) fn age(ms: u64) -> String {
    let seconds = ms / 1000;
    let parts = [(seconds / 86_400, "d"), (seconds / 3600 % 24, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s")];
    let begun = parts.into_iter().skip_while(|(count, _)| *count == 0).take(2).filter(|(count, _)| *count > 0);
    let text = begun.map(|(count, unit)| format!("{count}{unit}")).collect::<Vec<_>>().join(" ");
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// An instant, to the second.
pub(crate) fn instant(time: WallTime) -> String {
    let text = time.to_string();
    text.split_once('.').map_or_else(|| text.clone(), |(seconds, _)| format!("{seconds}Z"))
}

/// What there may be, or a dash.
pub(crate) fn or_dash(text: Option<impl Display>) -> String {
    text.map_or_else(|| "-".to_owned(), |text| text.to_string())
}

/// Cells below each other. What others wrote cannot steer a terminal from here: every cell is escaped.
#[derive(Debug, Default)]
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// With these names above the columns.
    pub(crate) fn new<const N: usize>(names: [&str; N]) -> Self {
        Self::default().row(names)
    }

    /// The same table with one more row.
    #[must_use]
    pub(crate) fn row<const N: usize>(mut self, cells: [impl Display; N]) -> Self {
        self.push(cells);
        self
    }

    pub(crate) fn push<const N: usize>(&mut self, cells: [impl Display; N]) {
        self.rows.push(cells.into_iter().map(|cell| Escaped(&cell.to_string()).to_string()).collect());
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or_default();
        let width =
            |column| self.rows.iter().filter_map(|row| row.get(column)).map(|cell: &String| cell.chars().count()).max();
        let widths: Vec<_> = (0..columns).map(|column| width(column).unwrap_or_default()).collect();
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

/// Numbers as a line of so many bars at most: each is the greatest of its part.
pub(crate) fn bars(numbers: &[u64], most: usize) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let highest = numbers.iter().copied().max().unwrap_or_default().max(1);
    let parts = numbers.chunks(numbers.len().div_ceil(most.max(1)).max(1));
    let heights = parts.map(|part| part.iter().copied().max().unwrap_or_default());
    // Rounded up, so that little is not nothing.
    let bar = |height: u64| (height * 7).div_ceil(highest);
    heights.filter_map(|height| BARS.get(usize::try_from(bar(height)).ok()?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_told_in_two_units() {
        let told =
            [(0, "0s"), (999, "0s"), (61_000, "1m 1s"), (3_600_000, "1h"), (3_605_000, "1h"), (90_061_000, "1d 1h")];
        for (ms, text) in told {
            assert_eq!(age(ms), text, "{ms}");
        }
    }

    #[test]
    fn no_text_of_others_breaks_a_table_or_steers_a_terminal() {
        let table = Table::new(["OWNER", "N"]).row(["a\nb\u{1b}[2J\u{202e}", "1"]).row(["ä", "22"]);
        assert_eq!(
            table.to_string(),
            "OWNER                  N\na\\nb\\u{1b}[2J\\u{202e}  1\nä                      22\n"
        );
    }

    #[test]
    fn bars_show_the_greatest_of_each_part_and_little_is_not_nothing() {
        assert_eq!(bars(&[0, 1, 1000, 0, 500, 0], 3), "▂█▅");
        assert_eq!((bars(&[], 10), bars(&[0, 0], 10)), (String::new(), "▁▁".to_owned()));
    }
}

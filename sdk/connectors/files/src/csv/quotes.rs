//! Decides whether the quotes in a tab-separated file are ordinary characters.

use memchr::{memchr, memchr_iter, memmem};

/// Weighs the lines below a header.
pub(super) struct QuoteEvidence {
    tabs: usize,
    /// Whole rows that only make sense without quoting.
    plain: u64,
    /// Parts of rows that have quotes, and rows with escaped quotes.
    quoted: u64,
    /// The last line has a field that opens a quote and does not close it.
    is_open: bool,
}

impl QuoteEvidence {
    pub(super) const fn new(columns: usize) -> Self {
        Self { tabs: columns.saturating_sub(1), plain: 0, quoted: 0, is_open: false }
    }

    pub(super) fn add(&mut self, line: &[u8]) {
        let was_open = std::mem::take(&mut self.is_open);
        if !was_open && memchr(b'"', line).is_none() {
            return;
        }
        if memchr_iter(b'\t', line).count() != self.tabs || memmem::find(line, b"\\\"").is_some() {
            self.quoted += 1;
            return;
        }
        self.plain += u64::from(was_open);
        for inside in line.split(|byte| *byte == b'\t').filter_map(|field| field.strip_prefix(b"\"")) {
            match after_closing_quote(inside) {
                None => self.is_open = true,
                Some(rest) => self.plain += u64::from(!rest.trim_ascii().is_empty()),
            }
        }
    }

    pub(super) fn is_plain(&self) -> bool {
        self.plain + u64::from(self.is_open) > self.quoted
    }
}

fn after_closing_quote(mut inside: &[u8]) -> Option<&[u8]> {
    loop {
        match inside.get(memchr(b'"', inside)? + 1..)? {
            [b'"', rest @ ..] => inside = rest,
            rest => return Some(rest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_are_plain_only_if_quoting_fails_and_the_rows_are_whole() {
        for (rows, is_plain) in [
            ("1\t\"Go\" and more\n2\t\"Whole\"", true),
            ("1\t\"Go and more\n2\tb", true),
            ("1\tb\n2\t\"Go", true),
            ("1\t\"Whole\"\n2\t\"a \"\"b\"\"\"", false),
            ("1\t5\" disk", false),
            ("1\t\"two\nlines\"\n2\t\"a\ttab\"\n3\t\"bad\" row", false),
            ("1\t\"a \\\"b\\\" c\"", false),
        ] {
            let mut evidence = QuoteEvidence::new(2);
            rows.lines().for_each(|line| evidence.add(line.as_bytes()));
            assert_eq!(evidence.is_plain(), is_plain, "{rows:?}");
        }
    }
}

//! Adds malformed lines to the test's input, a CSV catalogue of earthquakes. The job must reject these lines, and store
//! them with a reason as *dead letters*.

use ratified_drill::SeededRng;

/// The maximum number of original lines between two malformed ones.
const MAX_GAP: u64 = 20;

/// Returns the catalogue with malformed lines inserted at random. The header stays first, and no original line changes.
pub(crate) fn insert_malformed_lines(catalogue: &[u8], seed: u64) -> Vec<u8> {
    let mut rng = SeededRng::new(seed);
    let mut output = Vec::with_capacity(catalogue.len() * 2);
    // The number of original lines to copy before the next malformed one.
    let mut until_next = 1 + rng.below(MAX_GAP);
    for (index, line) in catalogue.split_inclusive(|byte| *byte == b'\n').enumerate() {
        output.extend_from_slice(line);
        until_next -= 1;
        // A malformed line is derived from a complete data line, so the header and an unterminated line get none.
        if index > 0 && until_next == 0 && line.ends_with(b"\n") {
            output.extend(corrupt_line(line, rng.below(7)));
        }
        if until_next == 0 {
            until_next = 1 + rng.below(MAX_GAP);
        }
    }
    output
}

/// Derives a malformed line from a valid one, which it will directly follow. `kind` selects one of seven defects that
/// real files have.
fn corrupt_line(line: &[u8], kind: u64) -> Vec<u8> {
    let text = String::from_utf8_lossy(line);
    // The first six columns are `time_ms,id,mag,magType,lon,lat`. The rest stays in one piece.
    let mut fields: Vec<&str> = text.splitn(7, ',').collect();
    let mut set = |index: usize, value: &'static str| {
        if let Some(field) = fields.get_mut(index) {
            *field = value;
        }
    };
    match kind {
        // The same line again: a duplicate id.
        0 => return line.to_vec(),
        // An empty line.
        1 => return b"\r\n".to_vec(),
        // Invalid UTF-8.
        2 => return [b"\xff\xfe", line].concat(),
        // An unbalanced quote.
        3 => return text.replacen('"', "", 1).into_bytes(),
        // A magnitude that is not a number.
        4 => set(2, "strong"),
        // A latitude that is out of range.
        5 => set(5, "91.5"),
        _ => {
            // An event out of order: its time is in 2001, before that of the previous event. It gets another id, so
            // that it is not rejected as a duplicate.
            set(0, "1000000000000");
            set(1, "late0001");
        }
    }
    fields.join(",").into_bytes()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use earthquakes::{Catalogue, Row};

    use super::*;

    #[test]
    fn damaged_lines_are_rejected_and_original_lines_are_unaffected() {
        let original = include_bytes!("../../../../../../examples/data/earthquakes.csv");
        // Read two damaged copies with the job's own parser, and collect the reasons for which it rejects lines.
        let mut kinds = BTreeSet::new();
        for seed in 0..2 {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), insert_malformed_lines(original, seed)).unwrap();
            let mut catalogue = Catalogue::open(file.path()).unwrap();
            while let Some(row) = catalogue.next_row().unwrap() {
                if let Row::Rejected(reject) = row {
                    kinds.insert(reject.fault.kind());
                }
            }
            let tally = catalogue.position().tally;
            // The original file has 1,707 events. The parser keeps 996, and filters out 711 for their low magnitude.
            // The malformed lines must change neither count. On average, one follows every 10.5 lines, so about 160 are
            // rejected.
            assert_eq!((tally.kept, tally.filtered), (996, 711));
            assert!((120..=240).contains(&tally.rejected), "{tally:?}");
        }
        // Each of the seven defects must occur, with a reason of its own. The empty line gives `column-count`.
        let expected = [
            "column-count",
            "duplicate-id",
            "not-a-number",
            "not-utf8",
            "open-quote",
            "out-of-range",
            "time-goes-back",
        ];
        assert_eq!(kinds, BTreeSet::from(expected));
    }
}

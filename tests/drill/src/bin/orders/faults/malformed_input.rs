//! Adds bad rows to the CSV file of purchases, so that the test also covers rejected rows.
//!
//! Each row is a purchased item, and consecutive rows with the same `basket_id` form a shopping *basket*. There are two
//! kinds of bad row. The job itself rejects the malformed rows. PostgreSQL rejects the well-formed baskets with an
//! impossible week, which the job then stores as dead letters instead of failing.
//!
//! The columns that this file uses are 0 (household), 2 (basket id), 3 (product), 4 (quantity), 5 (sales amount), 9
//! (week) and 10 (timestamp).

use std::collections::BTreeSet;

use ratified_drill::SeededRng;

/// The maximum number of original rows between two malformed ones.
const MAX_GAP: u64 = 20;
/// The number of different defects that [`corrupt_row`] can produce.
const DEFECT_KINDS: u64 = 9;
/// A basket that PostgreSQL rejects is inserted once per this many original baskets.
const REJECTED_BASKET_INTERVAL: u64 = 15;

/// The input file with the bad rows added.
pub(crate) struct MalformedInput {
    pub(crate) bytes: Vec<u8>,
    /// The line numbers of the bad rows. The header is line 1.
    pub(crate) malformed_lines: BTreeSet<u64>,
}

/// Returns the file with bad rows inserted. The header stays first, and no original row changes.
pub(crate) fn insert_malformed_rows(file: &[u8], seed: u64) -> MalformedInput {
    let mut rng = SeededRng::new(seed);
    let mut output =
        MalformedInput { bytes: Vec::with_capacity(file.len() + file.len() / 8), malformed_lines: BTreeSet::new() };
    let mut line_number = 0;
    // The number of original rows to copy before the next malformed one.
    let mut until_next = 1 + rng.below(MAX_GAP);
    let mut current_basket = None;
    let mut baskets = 0;
    for row in file.split_inclusive(|byte| *byte == b'\n') {
        // A new basket id starts a new basket. Before every 15th one, insert a basket that PostgreSQL rejects.
        let basket_id = row.split(|byte| *byte == b',').nth(2);
        if current_basket != Some(basket_id) {
            current_basket = Some(basket_id);
            baskets += 1;
            if baskets % REJECTED_BASKET_INTERVAL == 0 {
                output.bytes.extend(impossible_basket(row));
                line_number += 1;
                output.malformed_lines.insert(line_number);
            }
        }
        // Copy the row. After a random number of rows, add a malformed one.
        output.bytes.extend_from_slice(row);
        line_number += 1;
        until_next -= 1;
        // A malformed row is derived from a complete data row, so the header and an unterminated row get none.
        if line_number > 1 && until_next == 0 && row.ends_with(b"\n") {
            output.bytes.extend(corrupt_row(row, rng.below(DEFECT_KINDS)));
            line_number += 1;
            output.malformed_lines.insert(line_number);
        }
        if until_next == 0 {
            until_next = 1 + rng.below(MAX_GAP);
        }
    }
    output
}

/// Derives a well-formed basket of one row, with id -1 and week 99. A constraint in PostgreSQL rejects that week.
fn impossible_basket(row: &[u8]) -> Vec<u8> {
    let fields = row.trim_ascii_end().split(|byte| *byte == b',').enumerate();
    let fields = fields.map(|(index, field)| match index {
        2 => b"-1",
        9 => b"99",
        _ => field,
    });
    let mut basket = fields.collect::<Vec<_>>().join(&b',');
    basket.push(b'\n');
    basket
}

/// Derives a malformed row from a valid one. `kind` selects a defect that real files have.
fn corrupt_row(row: &[u8], kind: u64) -> Vec<u8> {
    let mut fields: Vec<&[u8]> = row.trim_ascii_end().split(|byte| *byte == b',').collect();
    let mut set = |index: usize, value: &'static [u8]| {
        if let Some(field) = fields.get_mut(index) {
            *field = value;
        }
    };
    match kind {
        // Too few columns, and too many.
        0 => fields.truncate(2),
        1 => fields.push(b"more"),
        // An amount that is not a number.
        2 => set(5, b"five"),
        // An amount with three decimals, which a floating-point parser would accept and might round.
        3 => set(5, b"1.005"),
        // A date that does not exist.
        4 => set(10, b"2017-02-30T12:00:00"),
        // Invalid UTF-8.
        5 => set(3, b"\xff\xfe"),
        // A negative quantity.
        6 => set(4, b"-1"),
        // A NUL byte.
        7 => set(3, b"1\0"),
        // A row of the current basket, but with another household.
        _ => set(0, b"4294967295"),
    }
    let mut corrupted = fields.join(&b","[..]);
    corrupted.push(b'\n');
    corrupted
}

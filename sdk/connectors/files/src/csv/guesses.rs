//! Corrects the guessed types of cells. No I/O.
//!
//! serde buffers the fields of flattened structs and of enums before it knows their types. A cell that looks like a
//! number may then be needed as text, and an empty cell as `None`. Only further attempts can find that out.

use std::{
    borrow::Cow,
    collections::{BTreeSet, VecDeque},
};

use super::values::RowError;

/// Bounds the cost of a row that is invalid in every reading.
const MAX_ATTEMPTS: usize = 256;
pub(super) const NO_VARIANT: &str = "data did not match any variant";

/// Searches for the cells that need their other reading. `attempt` takes their indexes, and has returned `error` for
/// none.
#[cold]
pub(super) fn correct<T>(
    cells: &[Cow<'_, str>],
    mut error: RowError,
    attempt: &dyn Fn(&[usize]) -> Result<T, RowError>,
) -> Result<T, RowError> {
    let mut queue = VecDeque::from(next_attempts(cells, &[], &error));
    let mut tried = BTreeSet::new();
    while let Some(changed) = queue.pop_front() {
        if !tried.insert(changed.clone()) {
            continue;
        }
        if tried.len() > MAX_ATTEMPTS {
            break;
        }
        match attempt(&changed) {
            Ok(value) => return Ok(with_fewest_changes(value, changed, attempt)),
            // One of the empty cells is needed as text.
            Err(RowError::Value(why)) if why.starts_with("invalid type: unit") => {
                queue.extend(changed.iter().map(|index| without(&changed, *index)));
            }
            Err(found) => {
                queue.extend(next_attempts(cells, &changed, &found));
                let why = found.to_string();
                let mut texts = changed.iter().filter_map(|index| cells.get(*index));
                // An error about a changed cell says nothing about the row.
                if !texts.any(|text| why.contains(&format!("string {text:?}"))) {
                    error = found;
                }
            }
        }
    }
    Err(error)
}

/// Changes all the cells that an error may be about, and then each by itself.
fn next_attempts(cells: &[Cow<'_, str>], changed: &[usize], error: &RowError) -> Vec<Vec<usize>> {
    let RowError::Value(why) = error else { return Vec::new() };
    let suspects = cells.iter().enumerate().filter(|(index, cell)| !changed.contains(index) && may_cause(cell, why));
    let suspects: Vec<_> = suspects.map(|(index, _)| index).collect();
    if suspects.is_empty() {
        return Vec::new();
    }
    let extended = |more: &[usize]| {
        let mut all = [changed, more].concat();
        all.sort_unstable();
        all
    };
    std::iter::once(suspects.as_slice()).chain(suspects.chunks(1)).map(extended).collect()
}

fn may_cause(cell: &str, why: &str) -> bool {
    let number = cell.trim().replace(',', ".").parse::<f64>().ok();
    if why.starts_with(NO_VARIANT) {
        return cell.is_empty() || number.is_some() || cell.parse::<bool>().is_ok();
    }
    match why.strip_prefix("invalid type: ").and_then(|found| found.split('`').nth(1)) {
        Some(value) => value == cell || (number.is_some() && value.parse().ok() == number),
        // A type such as a date has its own words for empty text.
        None => cell.is_empty() && (why.contains("string \"\"") || !why.starts_with("invalid type")),
    }
}

/// Keeps the reading of a cell independent of the other cells in its row.
fn with_fewest_changes<T>(
    mut value: T,
    mut changed: Vec<usize>,
    attempt: &dyn Fn(&[usize]) -> Result<T, RowError>,
) -> T {
    for index in changed.clone() {
        let fewer = without(&changed, index);
        if let Ok(found) = attempt(&fewer) {
            value = found;
            changed = fewer;
        }
    }
    value
}

fn without(indexes: &[usize], removed: usize) -> Vec<usize> {
    indexes.iter().copied().filter(|index| *index != removed).collect()
}

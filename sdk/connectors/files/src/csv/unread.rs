//! Checks that an enum or a flattened struct reads every cell that has a value. No I/O.
//!
//! serde does not list the fields of such a type, and drops a column that none of them reads. An optional field whose
//! column is spelt differently would then be `None` in every row.
//!
//! A type reads a column if it rejects the row once that cell is *spoiled*, which replaces it with invalid UTF-8. The
//! check never changes a row's value, and runs once for each [pattern](CheckedRows::pattern) of row.

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashSet},
    hash::{DefaultHasher, Hash, Hasher},
    mem::discriminant,
    sync::{PoisonError, RwLock},
};

use serde::de::DeserializeOwned;

use super::{
    cells::{Cells, Untyped, is_buffered_number},
    columns::{Column, Mismatch, quote},
    error::RowError,
};
use crate::records::text_columns::Spelling;

/// Rows of further patterns are checked every time.
const MAX_PATTERNS: usize = 65_536;
/// Bounds the search for tags in a very wide row.
const MAX_TAG_COLUMN: usize = 256;

/// The rows of one file that have passed the check.
#[derive(Debug, Default)]
pub(super) struct CheckedRows {
    patterns: HashSet<u64>,
    /// The columns that name a variant of an enum.
    tags: BTreeSet<usize>,
}

impl CheckedRows {
    /// A hash of all that selects the fields which read a row: its variant, its tags and the kind of each cell.
    fn pattern<T>(&self, value: &T, cells: &[Cow<'_, str>], decimal_comma: bool) -> u64 {
        let mut hasher = DefaultHasher::new();
        discriminant(value).hash(&mut hasher);
        for (index, cell) in cells.iter().enumerate() {
            match &**cell {
                tag if self.tags.contains(&index) => tag.hash(&mut hasher),
                "" => hasher.write_u8(0),
                "true" | "false" => hasher.write_u8(1),
                number if is_buffered_number(number, decimal_comma) => hasher.write_u8(2),
                _ => hasher.write_u8(3),
            }
        }
        hasher.finish()
    }
}

/// Fails if `value`, which was read from `cells`, lacks one of them.
pub(super) fn check<T: DeserializeOwned>(
    checked: &RwLock<CheckedRows>,
    value: &T,
    columns: &[Column],
    cells: &[Cow<'_, str>],
    decimal_comma: bool,
) -> Result<(), RowError> {
    let known = checked.read().unwrap_or_else(PoisonError::into_inner);
    if known.patterns.contains(&known.pattern(value, cells, decimal_comma)) {
        return Ok(());
    }
    let is_first = known.patterns.is_empty();
    drop(known);

    let mut tags = Vec::new();
    let mut is_read = |columns: &[Column], index: usize| {
        let mut row = Cells::new(columns, cells, decimal_comma, Untyped::Buffered);
        row.is_at_row = true;
        row.spoiled = Some(index);
        match T::deserialize(&mut row) {
            // An untagged enum falls back to a later variant.
            Ok(other) => discriminant(&other) != discriminant(value),
            Err(RowError::UnknownVariant(_)) => {
                tags.push(index);
                true
            }
            Err(_) => true,
        }
    };
    // A flattened map takes every column, even one with this name. That saves a check of each cell.
    let unknown = Column { name: String::new(), field: Some("\0".into()), is_listed: false, spelling: Spelling::Kept };
    let takes_all = is_read(&[columns, &[unknown]].concat(), columns.len());
    let count = match (takes_all, is_first) {
        (false, _) => columns.len(),
        // Another variant may have no such map, so the tags are still needed.
        (true, true) => MAX_TAG_COLUMN,
        (true, false) => 0,
    };
    for (index, (column, cell)) in columns.iter().zip(cells).enumerate().take(count) {
        // An ignored column has no `field`. One that the type or `require_columns` lists may stay unread.
        if column.field.is_some() && !cell.is_empty() && !is_read(columns, index) && !column.is_listed {
            return Err(unread(column, cell));
        }
    }

    let mut known = checked.write().unwrap_or_else(PoisonError::into_inner);
    known.tags.extend(tags);
    if known.patterns.len() < MAX_PATTERNS {
        let pattern = known.pattern(value, cells, decimal_comma);
        known.patterns.insert(pattern);
    }
    Ok(())
}

fn unread(column: &Column, cell: &str) -> RowError {
    RowError::Header(Mismatch::Ambiguous(format!(
        "the value {} in column {name} would be lost, because no field of the row's struct or variant reads it. Enums \
         and flattened structs need exact names: set rename_column({name}, FIELD), or ignore_column({name}). If only \
         some variants read the column, list it in require_columns. An untagged enum also skips a variant that rejects \
         a cell",
        quote(cell),
        name = quote(&column.name)
    )))
}

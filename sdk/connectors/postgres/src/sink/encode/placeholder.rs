//! Debezium sends a placeholder for a large value that an update has not changed. An upsert keeps the stored value.

use ratified_runtime::spi::document::{PLACEHOLDER, QUOTED_PLACEHOLDER};

use crate::sink::{
    table::{Mode, Table},
    text,
};

const COPY_TEXT_FORMS: [&str; 10] = [
    PLACEHOLDER,
    QUOTED_PLACEHOLDER,
    // `bytea`, and its Base64 from Kafka Connect's JSON converter.
    r"\\x5f5f646562657a69756d5f756e617661696c61626c655f76616c7565",
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    // Arrays of text, JSON, `bytea`, integers and UUIDs.
    r#"{"__debezium_unavailable_value"}"#,
    r#"{"\\"__debezium_unavailable_value\\""}"#,
    r"{\\\\x5f5f646562657a69756d5f756e617661696c61626c655f76616c7565}",
    "{95,95,100,101,98,101,122,105,117,109,95,117,110,97,118,97,105,108,97,98,108,101,95,118,97,108,117,101}",
    r#"{"b68a35a7-17ad-35b3-af2a-ae46edb4545a"}"#,
    // `hstore`, which Debezium sends as JSON.
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#,
];

#[inline]
fn is_placeholder(cell: &[u8]) -> bool {
    cell.len() >= PLACEHOLDER.len() && COPY_TEXT_FORMS.iter().any(|form| form.as_bytes() == cell)
}

/// Returns the target for a row of `target`. If that is an upsert with placeholders, they become NULL, and the row gets
/// a target that keeps those columns. A new one is added to `tables`.
#[inline]
pub(super) fn keep_unchanged(row: &mut Vec<u8>, target: usize, tables: &mut Vec<Table>) -> usize {
    let Some(table) = tables.get(target).filter(|table| table.mode == Mode::Upsert) else { return target };
    if !text::cells(row).any(is_placeholder) {
        return target;
    }
    let key_and_version = table.delete_columns();
    let mut keeping = table.clone();
    let mut cells = Vec::new();
    for (column, cell) in table.columns.iter().zip(text::cells(row)) {
        if is_placeholder(cell) && !key_and_version.contains(column) {
            keeping.kept.push(column.clone());
            cells.push(text::NULL);
        } else {
            cells.push(cell);
        }
    }
    if keeping.kept.is_empty() {
        return target;
    }
    *row = text::join(cells);
    tables.iter().position(|known| *known == keeping).unwrap_or_else(|| {
        tables.push(keeping);
        tables.len() - 1
    })
}

//! Counts the rows of a keyed statement that a BEFORE trigger skipped.
//!
//! A statement may rightly change fewer rows than it was given: a key exists, is absent, or has a newer version.
//! A query with the same rows, run directly after the statement, tells these cases from skipped rows.

use super::sql::{SharedSql, key_first};
use crate::{
    database::identifier,
    sink::{catalog::Behaviour, columns::list, table::Mode},
};

#[derive(Debug, Clone)]
pub(in crate::sink) enum Audit {
    /// Every row must be written.
    AllWritten,
    /// The query returns the rows that a newer version supersedes. The others must be written.
    Superseded(String),
    /// The query returns the rows whose effect is missing.
    Missing(String),
    /// This statement replaces the upsert, and returns the rows that were neither written nor redundant.
    Instead(String),
}

/// Runs the upsert, and selects the rows that it skipped. The query sees the table as it was before the upsert.
fn upsert_and_list_skipped(parts: &SharedSql<'_>, statement: &str) -> String {
    let SharedSql { table, name, rows, same_key, filled, version, is_deleted } = parts;
    let key = list(table.key.iter().map(|column| format!("t.{}", identifier(column))));
    let key_first = key_first(table);
    let sent = list((0..filled.len()).map(|at| format!("c{at} AS v{at}")));
    let mut equalities = Vec::new();
    for (at, column) in filled.iter().enumerate() {
        if !table.key.contains(&column.name) && !table.kept.contains(&column.name) {
            // Values are compared as text, because some types have no equality operator.
            let stored = format!("t.{}::{}::text COLLATE \"C\"", column.quoted(), column.base_type);
            equalities.push(format!("{stored} IS NOT DISTINCT FROM u.v{at}::text"));
        }
    }
    let is_redundant = equalities.join(" AND ");
    let is_superseded = version.map(|column| format!(" OR t.{} > u.c{}", column.quoted(), table.key.len()));
    format!(
        "WITH written AS ({statement} RETURNING {key}) SELECT FROM (SELECT {key_first}, {sent} FROM {rows}) u \
         WHERE NOT EXISTS (SELECT FROM written t WHERE {same_key}) AND NOT {is_deleted} \
         AND NOT EXISTS (SELECT FROM {name} t WHERE {same_key} AND ({is_redundant}{}))",
        is_superseded.unwrap_or_default()
    )
}

impl Audit {
    /// Plans the audit of a statement on a table whose triggers can skip a change.
    pub(super) fn plan(parts: &SharedSql<'_>, statement: &str, behaviour: &Behaviour) -> Self {
        let table = parts.table;
        let only_inserts =
            table.mode == Mode::InsertOrIgnore || table.columns.len() == table.key.len() + table.kept.len();
        if table.mode == Mode::Delete {
            Self::Missing(parts.select("EXISTS", &parts.and_stored_version("<=")))
        } else if only_inserts {
            Self::Missing(parts.select("NOT EXISTS", ""))
        } else if behaviour.skips_redundant_updates {
            Self::Instead(upsert_and_list_skipped(parts, statement))
        } else if parts.version.is_some() {
            let has_newer_row = parts.select("EXISTS", &parts.and_stored_version(">"));
            Self::Superseded(format!("{has_newer_row} OR {}", parts.is_deleted))
        } else {
            Self::AllWritten
        }
    }

    pub(in crate::sink) fn query(&self) -> Option<&str> {
        match self {
            Self::AllWritten | Self::Instead(_) => None,
            Self::Superseded(query) | Self::Missing(query) => Some(query),
        }
    }

    /// The statement was given `sent` rows, and changed or returned `changed`. The query returned `found`.
    pub(in crate::sink) fn skipped(&self, sent: u64, changed: u64, found: u64) -> u64 {
        let unchanged = sent.saturating_sub(changed);
        match self {
            Self::AllWritten => unchanged,
            Self::Superseded(_) => unchanged.saturating_sub(found),
            Self::Missing(_) => unchanged.min(found),
            Self::Instead(_) => changed,
        }
    }
}

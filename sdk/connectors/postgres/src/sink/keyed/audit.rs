//! Counts the rows of a keyed statement that a BEFORE trigger skipped.
//!
//! A statement may rightly change fewer rows than it was given: a key exists, is absent, or has a newer version.
//! A query with the same rows, run directly after the statement, tells these cases from skipped rows.

use crate::{
    database::identifier,
    sink::{
        catalog::Behaviour,
        columns::{Column, list},
        table::{Mode, Table},
    },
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

/// The SQL that a keyed statement and its audit share.
pub(super) struct Parts<'a> {
    /// The table's qualified name.
    pub(super) name: &'a str,
    pub(super) statement: &'a str,
    /// The parameters, as the relation `u`.
    pub(super) rows: &'a str,
    /// Compares the key of `t` with the first columns of `u`.
    pub(super) same_key: &'a str,
    pub(super) filled: &'a [&'a Column],
    pub(super) version: Option<&'a Column>,
    /// Whether a newer delete supersedes the row `u`.
    pub(super) is_deleted: &'a str,
}

impl Parts<'_> {
    /// The query sees the table as it was before the upsert.
    fn upsert_and_list_skipped(&self, table: &Table, key_first: &str) -> String {
        let Self { name, statement, rows, same_key, filled, version, is_deleted } = self;
        let key = list(table.key.iter().map(|column| format!("t.{}", identifier(column))));
        let sent = list((0..filled.len()).map(|at| format!("c{at} AS v{at}")));
        // Values are compared as text, because some types have no equality operator.
        let is_equal = |(at, column): (usize, &&Column)| {
            let stored = format!("t.{}::{}::text COLLATE \"C\"", column.quoted(), column.base_type);
            let is_written = !table.key.contains(&column.name) && !table.kept.contains(&column.name);
            is_written.then(|| format!("{stored} IS NOT DISTINCT FROM u.v{at}::text"))
        };
        let is_redundant = filled.iter().enumerate().filter_map(is_equal).collect::<Vec<_>>().join(" AND ");
        let is_superseded = version.map(|column| format!(" OR t.{} > u.c{}", column.quoted(), table.key.len()));
        format!(
            "WITH written AS ({statement} RETURNING {key}) SELECT FROM (SELECT {key_first}, {sent} FROM {rows}) u \
             WHERE NOT EXISTS (SELECT FROM written t WHERE {same_key}) AND NOT {is_deleted} \
             AND NOT EXISTS (SELECT FROM {name} t WHERE {same_key} AND ({is_redundant}{}))",
            is_superseded.unwrap_or_default()
        )
    }
}

impl Audit {
    /// Returns `None` if no trigger of the table can skip a change.
    pub(super) fn plan(table: &Table, behaviour: &Behaviour, parts: &Parts<'_>) -> Option<Self> {
        if !behaviour.may_skip {
            return None;
        }
        let Parts { name, rows, same_key, version, .. } = parts;
        let key_first = super::sql::key_first(table);
        let select = |test: &str, operator: Option<&str>| {
            let versions = version.zip(operator);
            let condition = versions
                .map(|(column, operator)| format!(" AND t.{} {operator} u.c{}", column.quoted(), table.key.len()));
            format!(
                "SELECT FROM (SELECT {key_first} FROM {rows}) u WHERE {test} (SELECT FROM {name} t WHERE {same_key}{})",
                condition.unwrap_or_default()
            )
        };
        let only_inserts =
            table.mode == Mode::InsertOrIgnore || table.columns.len() == table.key.len() + table.kept.len();
        Some(if table.mode == Mode::Delete {
            Self::Missing(select("EXISTS", Some("<=")))
        } else if only_inserts {
            Self::Missing(select("NOT EXISTS", None))
        } else if behaviour.skips_redundant_updates {
            Self::Instead(parts.upsert_and_list_skipped(table, &key_first))
        } else if version.is_some() {
            Self::Superseded(format!("{} OR {}", select("EXISTS", Some(">")), parts.is_deleted))
        } else {
            Self::AllWritten
        })
    }

    /// The statement to run for this one.
    pub(in crate::sink) fn statement<'a>(&'a self, planned: &'a str) -> &'a str {
        if let Self::Instead(statement) = self { statement } else { planned }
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

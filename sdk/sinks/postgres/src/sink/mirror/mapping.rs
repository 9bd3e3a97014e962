//! Matches one version of a source table's columns to the target's.

use crate::{
    cdc::{self, TableSchema},
    database::{identifier, qualified},
    sink::columns::Column,
};

#[derive(Debug, Clone, Default)]
pub(super) struct Policy {
    pub(super) adds_columns: bool,
    pub(super) extra_columns: Vec<String>,
}

/// The target column that receives a source column. The target may have been altered ahead of the stream.
pub(super) fn counterpart<'a>(column: &cdc::Column, target: &'a [Column]) -> Option<&'a Column> {
    [&column.name].into_iter().chain(&column.renamed_to).find_map(|name| target.iter().find(|own| own.name == *name))
}

impl Policy {
    /// Returns the statements that add missing columns, or the differences that an operator must resolve. `latest` has
    /// the source's present columns, which explain a target that was altered early.
    pub(super) fn compare(
        &self,
        version: &TableSchema,
        latest: &[cdc::Column],
        target: &[Column],
    ) -> Result<Vec<String>, String> {
        let alter = format!("ALTER TABLE {}", qualified(Some(&version.schema), &version.name));
        let now = |own: &Column| latest.iter().find(|column| column.name == own.name);
        let filled: Vec<_> =
            version.columns.iter().filter_map(|column| Some(&counterpart(column, target)?.name)).collect();
        let is_unexplained = |own: &&Column| {
            !(filled.contains(&&own.name)
                || own.is_generated
                || self.extra_columns.contains(&own.name)
                || now(own).is_some())
        };
        let extra: Vec<_> = target.iter().filter(is_unexplained).map(Column::quoted).collect();
        let (mut additions, mut differences) = (Vec::new(), Vec::new());
        for column in &version.columns {
            let (name, kind) = (identifier(&column.name), &column.type_name);
            let add = format!("{alter} ADD COLUMN {name} {kind}");
            let is_widened = |own: &Column| {
                now(own).is_some_and(|now| now.type_name == own.type_name) && widens(kind, &own.type_name)
            };
            differences.push(match (counterpart(column, target), extra.first()) {
                (Some(own), _) if own.is_generated => {
                    format!("column {name} is generated only in the target; run {alter} ALTER COLUMN {name} DROP EXPRESSION")
                }
                (Some(own), _) if own.type_name == *kind || is_widened(own) => continue,
                (Some(own), _) => format!(
                    "column {name} has type {kind} in the source, but {} in the target; with the source's USING clause and time \
                     zone, run {alter} ALTER COLUMN {} TYPE {kind}",
                    own.type_name,
                    own.quoted()
                ),
                (None, _) if column.is_dropped => continue,
                (None, Some(old)) => format!(
                    "the target has no column {name}; if it was renamed, run {alter} RENAME COLUMN {old} TO {name}, and otherwise {add}"
                ),
                (None, None) if column.was_null && self.adds_columns => {
                    additions.push(add);
                    continue;
                }
                (None, None) if column.was_null => format!("the target has no column {name}; set add_columns(true), or run {add}"),
                (None, None) => format!("the target has no column {name}; run {add} with the source's default"),
            });
        }
        differences.extend(extra.iter().map(|name| {
            format!("the source has no column {name}; list it in extra_columns, or run {alter} DROP COLUMN {name}")
        }));
        if differences.is_empty() {
            return Ok(additions);
        }
        Err(format!("table {version} differs between source and target: {}", differences.join(". Also, ")))
    }
}

/// Whether the second type holds every value of the first.
fn widens(from: &str, to: &str) -> bool {
    fn parse(kind: &str) -> (&str, Vec<i32>) {
        match kind.strip_suffix(')').and_then(|kind| kind.split_once('(')) {
            Some((name, limits)) => (name, limits.split(',').filter_map(|limit| limit.parse().ok()).collect()),
            None => (kind, Vec::new()),
        }
    }
    let ((from, old), (to, new)) = (parse(from), parse(to));
    match (from, old.as_slice(), to, new.as_slice()) {
        ("smallint" | "integer", _, "integer" | "bigint", _)
        | ("smallint" | "integer" | "bigint" | "numeric", _, "numeric", [])
        | ("character varying" | "text", _, "character varying" | "text", []) => true,
        ("character varying", [old], "character varying", [new]) => new >= old,
        ("numeric", [digits, scale], "numeric", [new_digits, new_scale]) => {
            new_scale >= scale && new_digits - new_scale >= digits - scale
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_widens_only_if_no_value_can_change() {
        for (narrow, wide) in [
            ("integer", "bigint"),
            ("character varying(9)", "character varying(10)"),
            ("character varying(9)", "text"),
            ("numeric(10,2)", "numeric(12,4)"),
        ] {
            assert!(widens(narrow, wide) && !widens(wide, narrow), "{narrow}, {wide}");
        }
        assert!(!widens("numeric(10,2)", "numeric(11,4)") && !widens("real", "double precision"));
    }
}

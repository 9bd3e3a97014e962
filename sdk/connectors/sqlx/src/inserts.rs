//! Tells a required column that the handler omits from a record with a NULL. No I/O.
//!
//! PostgreSQL reports both with the same error, but an omitted column rejects every record. The session's prepared
//! statements show the difference. A statement that is not understood counts as filling the column.

use crate::identity::Name;

/// A NOT NULL column that has neither a default nor a trigger.
pub(crate) struct Required<'a> {
    pub(crate) table: &'a str,
    pub(crate) column: &'a str,
    /// From 1.
    pub(crate) number: usize,
}

impl Required<'_> {
    /// Whether these statements insert into the table, and none of those inserts has a value for the column.
    pub(crate) fn is_omitted_by(&self, statements: &[String]) -> bool {
        let mut verdicts = Vec::new();
        for statement in statements {
            let plain = Vec::from_iter(statement.split_whitespace()).join(" ").to_lowercase();
            verdicts.extend(plain.split("insert into ").skip(1).filter_map(|insert| self.is_omitted_in(insert)));
        }
        !verdicts.is_empty() && !verdicts.contains(&false)
    }

    /// `insert` starts with the name of its table. `None` if that is another one.
    fn is_omitted_in(&self, insert: &str) -> Option<bool> {
        let is_named = |spelling: &str, name: &str| Name::parse(spelling, '"').table == name.to_lowercase();
        let (head, list) = insert.split_once('(').unwrap_or((insert, ""));
        let words: Vec<_> = head.split_whitespace().collect();
        let (table, words) = words.split_first()?;
        if !is_named(table, self.table) {
            return None;
        }
        let Some(items) = items_of(list) else { return Some(false) };
        Some(match words {
            [] | ["as", _] => {
                let is_plain = |item: &&str| !item.contains([' ', '.', '[']);
                items.iter().all(is_plain) && !items.iter().any(|item| is_named(item, self.column))
            }
            ["values"] | ["as", _, "values"] => items.len() < self.number && !list.contains(".*"),
            _ => false,
        })
    }
}

/// The items of a list up to its closing parenthesis. `None` if it has a comment or a string with escapes.
fn items_of(list: &str) -> Option<Vec<&str>> {
    let mut items = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    let mut is_quoted = false;
    for (at, next) in list.char_indices() {
        match next {
            '\'' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '(' | '[' => depth += 1,
            ')' | ']' if depth > 0 => depth -= 1,
            ',' | ')' if depth == 0 => {
                let item = list.get(start..at)?.trim();
                if ["--", "/*", "\\", "$$"].iter().any(|mark| item.contains(mark)) {
                    return None;
                }
                items.push(item);
                if next == ')' {
                    return Some(items);
                }
                start = at + 1;
            }
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_is_omitted_only_if_every_insert_clearly_lacks_it() {
        let required = Required { table: "ledger", column: "Unit", number: 3 };
        for (statements, is_omitted) in [
            ("INSERT INTO ledger (id, unit_price) VALUES ($1, $2)", true),
            (
                "with a as (insert\n into shop.\"ledger\" AS l(id) select 1) select 1; INSERT INTO other VALUES (1, 2, \
                 3)",
                true,
            ),
            ("INSERT INTO ledger VALUES (f($1, ','), ARRAY[1, 2]) ON CONFLICT (id) DO NOTHING", true),
            ("INSERT INTO ledger VALUES (')', $2, $3)", false),
            ("INSERT INTO ledger (id) VALUES ($1); INSERT INTO ledger (id, \"Unit\") VALUES ($1, $2)", false),
            ("INSERT INTO ledger (id, -- 1) the unit\n \"Unit\") VALUES ($1, $2)", false),
            ("INSERT INTO ledger SELECT * FROM unnest($1)", false),
            ("INSERT INTO ledger (SELECT * FROM staged)", false),
            ("INSERT INTO ledger VALUES (($1::ledger).*)", false),
            ("UPDATE ledger SET \"Unit\" = $1", false),
        ] {
            let statements: Vec<_> = statements.split(';').map(str::to_owned).collect();
            assert_eq!(required.is_omitted_by(&statements), is_omitted, "{statements:?}");
        }
    }
}

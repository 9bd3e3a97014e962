//! The extensions, collations and functions that a new table or column uses.

use super::{Need, Reconciler, Step};
use crate::{cdc::catalog::Table, database::literal};

impl Reconciler<'_> {
    /// Adds the steps that must precede the creation of these columns. Zero stands for the table itself.
    pub(super) fn create_prerequisites(&mut self, need: Need, table: &Table, columns: &[u16]) {
        for needed in table.prerequisites.iter().filter(|needed| columns.contains(&needed.column)) {
            if !self.model.prerequisites.insert(needed.name.clone()) {
                continue;
            }
            if !needed.schema.starts_with("pg_") {
                self.create_schema(need, &needed.schema);
            }
            let reason = format!("the target has no {}, which table {table} uses", needed.name);
            if !needed.is_function {
                self.push_separate(need, needed.statement.clone(), reason);
                continue;
            }
            // A function is code that would run with the job's privileges, so an operator must see it first.
            let is_left_out = need == Need::Optional && !self.policy.follows_schema;
            let need = if is_left_out { need } else { Need::Operator };
            self.changes.steps.push(Step::new(need, on_one_line(&needed.statement), reason));
        }
    }
}

/// An error message has no line breaks.
fn on_one_line(statement: &str) -> String {
    let block = format!("BEGIN SET LOCAL check_function_bodies = off; EXECUTE {}; END", literal(statement));
    let escaped = |c: char| match c {
        '\'' | '\\' => format!("{c}{c}"),
        _ if c.is_control() => format!("\\u{:04x}", u32::from(c)),
        _ => c.to_string(),
    };
    format!("DO E'{}'", block.chars().map(escaped).collect::<String>())
}
